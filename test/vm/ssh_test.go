//go:build smoke

package vm

import (
	"fmt"
	"strings"
	"testing"
)

func TestMigrationOverSSH(t *testing.T) {
	s, keys := newSite(t), t.TempDir()
	boot := s.startDomain("wiki", guestIP, "shared")
	run := func(script string) {
		_, err := s.h2.Run(t.Context(), "sh", "-ec", "cd "+keys+"\n"+script)
		s.must(err)
	}
	run(`ssh-keygen -q -t ed25519 -N '' -f host; ssh-keygen -q -t ed25519 -N '' -f user
mkdir /run/sshd
/usr/sbin/sshd -f /dev/null -h "$PWD/host" -o "AuthorizedKeysFile=$PWD/user.pub" -o StrictModes=no -o PasswordAuthentication=no`)
	s.apply(fmt.Sprintf(`libvirt:
  adopt: {node: h1, domain: wiki, address: %s}
  port: 80
  storage: shared
  migration: {uri: "qemu+ssh://${host}/system?keyfile=%s/user&known_hosts=%[2]s/known", environments: [west], unsafe: true}
`, guestIP, keys))
	s.active()
	if op := s.ended(s.startMigration()); !strings.Contains(op.GetError(), "Host key verification failed") {
		t.Errorf("with an unknown host key: %v", op)
	}
	run(`echo "` + s.h2.IP + ` $(cat host.pub)" >known`)
	s.cli("group", "migrate", "app")
	if on, _ := s.expectOnly(boot); on != s.h2 {
		t.Error("the VM did not move")
	}
}
