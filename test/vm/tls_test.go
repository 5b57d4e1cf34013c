//go:build smoke

package vm

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/testkit/lab/network"
)

func TestEncryptedMigrationVerifiesDNSName(t *testing.T) {
	const request = "openssl req -x509 -newkey rsa:2048 -nodes -config /dev/null "
	s, ca := newSite(t), t.TempDir()
	s.shell(s.h1, "cd "+ca+"; "+request+"-subj /CN=ca -addext basicConstraints=critical,CA:true -keyout key -out ca-cert.pem")
	for _, h := range s.lab.Hosts {
		s.shell(h, "ca="+ca+`; mkdir /etc/pki/qemu; cd /etc/pki/qemu; cp $ca/ca-cert.pem .
for role in server client; do `+request+`-CA ca-cert.pem -CAkey $ca/key -subj /CN=$role \
	-addext subjectAltName=DNS:$(hostname).example.com -keyout $role-key.pem -out $role-cert.pem; done`)
	}
	boot := s.startDomain("wiki", guestIP, "shared")
	s.adopt("shared", "tls: true", "")
	if op := s.ended(s.startMigration()); !strings.Contains(op.GetError(), "set libvirt.migration.tls_destination") {
		t.Errorf("with the node's address as the name: %v", op)
	}
	s.adopt("shared", `tls: true, tls_destination: "${node}.example.com"`, "")
	s.cli("group", "migrate", "app")
	if on, _ := s.expectOnly(boot); on != s.h2 {
		t.Error("the VM did not move")
	}
}

func TestMigrationIsEncryptedByDefault(t *testing.T) {
	const marker = "m4rk3r"
	s := newSite(t)
	boot := s.startDomain("wiki", guestIP, "default")
	// The guest builds the marker, so that the request does not contain it.
	s.guest(guestIP, "m=m4r; yes ${m}k3r | head -c 100000 | tee /marker >/dev/vda; sync")
	capture := network.StartCapture(t)
	s.adopt("local", "", "")
	s.cli("group", "migrate", "app")
	if on, _ := s.expectOnly(boot); on != s.h2 {
		t.Error("the VM did not move")
	}
	if where := capture.Find(marker); where != "" {
		t.Errorf("the guest's data crossed the network unencrypted, %s", where)
	}
	s.adopt("local", "tls: false", "")
	s.cli("group", "migrate", "app", "--to", "h1")
	if capture.Find(marker) == "" {
		t.Error("the capture finds no marker without TLS")
	}
}
