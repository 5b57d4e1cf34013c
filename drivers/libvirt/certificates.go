package libvirt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/lazyregexp"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// QEMU reads its certificates at the start of each migration, from one directory for the whole host. The driver
// writes them there, unless the operator has provided some.

const caFile = "ca-cert.pem"

var (
	qemuSetting  = lazyregexp.New(`(?m)^[ \t]*(\w+)[ \t]*=[ \t]*["']([^"'\n]*)["']`)
	certificates sync.Mutex // guards that directory
)

// certificateDir returns the directory of QEMU's migration certificates on the system at root, or why the driver must not write there.
func certificateDir(root string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, "etc/libvirt/qemu.conf"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	settings := map[string]string{}
	for _, m := range qemuSetting.FindAllStringSubmatch(string(text), -1) {
		settings[m[1]] = m[2]
	}
	conventional := "/etc/pki/libvirt-migrate"
	if _, err := os.Stat(filepath.Join(root, conventional)); err != nil {
		conventional = ""
	}
	dir := filepath.Join(root, cmp.Or(settings["migrate_tls_x509_cert_dir"], conventional, settings["default_tls_x509_cert_dir"], "/etc/pki/qemu"))
	if settings["migrate_tls_x509_secret_uuid"]+settings["default_tls_x509_secret_uuid"] != "" {
		return "", errors.New("qemu.conf expects an encrypted key")
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*.pem"))
	if cas, _ := os.ReadFile(filepath.Join(dir, caFile)); len(files) > 0 && !tlsx.IsMigrationCA(cas) {
		return "", fmt.Errorf("%s has certificates that Forestall has not issued", dir)
	}
	return dir, nil
}

// issuedDir is like certificateDir for the libvirt daemon of a spec.
func issuedDir(spec forestall.LibvirtSpec) (string, error) {
	switch {
	case spec.Migration.TLSDestination != "":
		return "", errors.New("libvirt.migration.tls_destination is set")
	case os.Geteuid() != 0 || strings.Contains(spec.URI, "/session"):
		return "", errors.New("the agent or libvirt does not run as root")
	}
	return certificateDir("/")
}

// CheckIssuedTLS returns why a stored group on this node cannot get libvirt.migration.tls by default.
func (*Driver) CheckIssuedTLS(_ context.Context, _ forestall.NodeID, _ string, spec forestall.GroupSpec, _ []int) error {
	if _, err := os.Stat("/etc/libvirt"); err != nil {
		return nil // not a hypervisor
	}
	_, err := issuedDir(*spec.Libvirt)
	return err
}

// renewCertificates gives QEMU a certificate for an encrypted migration.
func (v *vm) renewCertificates(ctx context.Context) error {
	if !v.spec.Migration.Encrypts() {
		return nil
	}
	certificates.Lock()
	defer certificates.Unlock()
	dir, unmanaged := issuedDir(v.spec)
	if unmanaged != nil {
		return nil //nolint:nilerr // libvirt uses the operator's certificates, or rejects the migration
	}
	owner, err := v.qemuUser()
	if err != nil {
		return err
	}
	stored, _ := os.ReadFile(filepath.Join(dir, "server-key.pem")) // a concurrent migration may have read its certificate
	key, request, err := tlsx.RequestFor(stored)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, respondWithin)
	defer cancel()
	certificate, cas, err := v.ref.Certify(ctx, v.ref.Group, request)
	if err != nil {
		return fmt.Errorf("request QEMU's certificate: %w", err)
	}
	if err := saveCertificates(dir, owner, cas, certificate, key); err != nil {
		return fmt.Errorf("save QEMU's certificate: %w; make %s writable, or set libvirt.migration.tls to false", err, dir)
	}
	return nil
}

func saveCertificates(dir string, owner int, cas, certificate, key []byte) error {
	for _, path := range []string{filepath.Dir(dir), dir} {
		if os.Mkdir(path, 0o755) == nil {
			if err := os.Chmod(path, 0o755); err != nil { // despite the umask
				return err
			}
		}
	}
	for _, f := range []struct {
		name    string
		content []byte
		mode    fs.FileMode
	}{
		{caFile, cas, 0o644}, // the first, because it marks the directory
		{"server-key.pem", key, 0o600},
		{"client-key.pem", key, 0o600},
		{"server-cert.pem", certificate, 0o644},
		{"client-cert.pem", certificate, 0o644},
	} {
		path := filepath.Join(dir, f.name)
		if old, _ := os.ReadFile(path); string(old) != string(f.content) {
			if err := durable.WriteFile(path, f.content, f.mode); err != nil {
				return err
			}
		}
		err := os.Chmod(path, f.mode)
		if err == nil && f.mode == 0o600 {
			err = os.Chown(path, owner, -1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// qemuUser returns the ID of the user as which libvirt runs QEMU.
func (v *vm) qemuUser() (uid int, _ error) {
	text, err := v.ConnectGetCapabilities()
	var caps libvirtxml.Caps
	if err == nil {
		err = caps.Unmarshal(text)
	}
	for _, model := range caps.Host.SecModel {
		if model.Name == "dac" && len(model.Labels) > 0 {
			_, err = fmt.Sscanf(model.Labels[0].Value, "+%d", &uid)
		}
	}
	return uid, err
}

// explainTLS adds a remedy to an error of a migration that used the operator's certificates.
func (v *vm) explainTLS(err error) error {
	if !v.spec.Migration.Encrypts() {
		return err
	}
	switch text := strings.ToLower(err.Error()); {
	case strings.Contains(text, "does not match the hostname"):
		return fmt.Errorf("%w; set libvirt.migration.tls_destination to the name in the destination's certificate", err)
	case strings.Contains(text, "tls") || strings.Contains(text, "certificate") || strings.Contains(text, ".pem"):
		return fmt.Errorf("%w; give QEMU certificates from one CA on both nodes (docs/reference/vms.md), or set libvirt.migration.tls to false", err)
	}
	return err
}
