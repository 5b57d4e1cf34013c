//go:build smoke

package packages

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// TestSetupOnVariedHosts uses hosts with only IPv6 and privacy addresses, a strict umask, cloud-init's
// environment, a proxy that is down, a firewall that drops UDP, and a clone.
func TestSetupOnVariedHosts(t *testing.T) {
	s := newPublicSite(t, servers...)
	for i, host := range servers {
		s.outside(fmt.Sprintf("nsenter --net --target %d sysctl net.ipv6.conf.eth0.use_tempaddr=2", s.hosts[host].PID))
		s.run(host, "ip -4 address flush dev eth0; ip address add 2001:db8::%d/64 dev eth0 mngtmpaddr nodad", i+1)
		s.await(host, "ip -6 address show temporary -tentative", "2001:db8")
	}
	prints := func(host, script, want string) string {
		t.Helper()
		out, _ := s.try(host, "%s", script)
		if !strings.Contains(out, want) {
			t.Errorf("%s on %s: want %q, got:\n%s", script, host, want, out)
		}
		return out
	}
	const proxy = "https_proxy=http://127.0.0.1:3128"
	s.run("s1", "mkdir -p /etc/forestall; echo %s > /etc/forestall/server.env", proxy)
	join := regexp.MustCompile(`echo \S+ \| forestall join`).FindString(prints("s1", "umask 077; "+proxy+" forestall init --hosts 1", "(2001:db8::1)"))
	prints("s1", "setpriv --reuid forestall-workload test -x /var/lib/forestall-agent/resources; echo accessible", "accessible")
	prints("s2", "unset HOME; export "+proxy+"; "+join, "(2001:db8::2)")
	prints("s2", "unset HOME; "+proxy+" forestall status", "leader")
	prints("s1", "rm -r ~/.config/forestall; forestall-server admin -config /etc/forestall/server.yaml -login; forestall status", "leader")
	prints("s2", "HOME=/nonexistent setpriv --reuid nobody forestall status", "with sudo")

	s.run("s2", "nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in iif eth0 meta l4proto udp drop'")
	prints("s1", "forestall doctor", "but not over UDP")
	s.run("s2", "nft delete table inet f")
	s.await("s1", "! forestall doctor | grep UDP", ``)

	prints("s2", join, "unchanged, and belongs to cluster forestall-")
	prints("s2", join, "as a server and an agent, in environment s2")
	s.outside(fmt.Sprintf("cd %s; cp -a --parents etc/{forestall,passwd,group} var/lib/forestall-agent %s", s.hosts["s2"].Path("/"), s.hosts["s3"].Path("/")))
	prints("s3", join, "clone of s2")
	prints("s3", "forestall leave --force --yes", "may be a clone")
	join = "forestall join '" + s.run("s1", "forestall token create --role host 2>/dev/null") + "'"
	prints("s3", join+" --name s2", "forestall leave s2 --lost")
	prints("s3", join, "3 servers")
}
