//go:build smoke

package vm

import (
	"strings"
	"testing"
)

func TestEncryptedMigrationVerifiesDNSName(t *testing.T) {
	const request = "openssl req -x509 -newkey rsa:2048 -nodes -config /dev/null "
	s, ca := newSite(t), t.TempDir()
	s.shell(s.h1, "cd "+ca+"; "+request+"-subj /CN=ca -addext basicConstraints=critical,CA:true -keyout key -out ca-cert.pem")
	for _, h := range s.lab.Hosts {
		s.shell(h, "ca="+ca+`; cd /etc/libvirt/pki; cp $ca/ca-cert.pem .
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
