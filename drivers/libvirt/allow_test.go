package libvirt

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/host/virt"
	"github.com/forestall/forestall/internal/net/netallow"
)

// forbid is an allow list that rejects every path or domain XML that contains the given
// string.
type forbid string

func (f forbid) PermitDomain(field, xml string) error { return f.PermitFile(field, xml) }

func (f forbid) PermitFile(field, path string) error {
	if strings.Contains(path, string(f)) {
		return errors.New(field)
	}
	return nil
}

func TestNewVMUsesOnlyAllowedPaths(t *testing.T) {
	for path, want := range map[forbid]string{"/other": "<nil>", "/kernels": "libvirt.template", "/pool": "libvirt.pool"} {
		v := vm{allow: path}
		if got := fmt.Sprint(v.permit("<kernel>/kernels/a</kernel>", []string{"/pool/root", "/pool/seed"})); got != want {
			t.Errorf("with %s forbidden: got %s, want %s", path, got, want)
		}
	}
}

func TestMigrationConnectsOnlyToAllowedAddresses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx := netallow.With(t.Context(), netallow.Policy{Connect: netallow.List{}})
	for _, scheme := range []string{"qemu", "qemu+tcp", "qemu+tls", "qemu+ssh"} {
		if _, err := virt.Dial(ctx, scheme+"://"+l.Addr().String()+"/system"); !errors.Is(err, netallow.ErrForbidden) {
			t.Errorf("%s: %v", scheme, err)
		}
	}
}
