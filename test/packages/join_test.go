//go:build smoke

package packages

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// hostFiles lists what a setup may leave on a host.
const hostFiles = "find /etc/forestall /var/lib/forestall* /root/.config /etc/systemd/system -name 'forestall*.service' -o -path '*forestall*' -type f 2>/dev/null || true; pgrep -a ^forestall- || true"

// newPublicSite returns hosts that have the programs, only a public address, and Debian's /etc/hosts.
func newPublicSite(t *testing.T, names ...string) *site {
	s := newSite(t, names...)
	for i, host := range names {
		known := "127.0.0.1 localhost\n127.0.1.1 " + host + "\n"
		for j, other := range names {
			if other != host {
				known += fmt.Sprintf("203.0.113.%d %s\n", j+1, other)
			}
		}
		s.hosts[host].WriteFile("/etc/hosts", known, 0o644)
		s.run(host, "ip address flush dev eth0; ip address add 203.0.113.%d/24 dev eth0; cd %q; tools/package/install.sh '' /usr; systemctl daemon-reload", i+1, s.repo)
	}
	return s
}

// TestInitAndJoin forms a cluster with one token, through failed attempts that must leave nothing behind.
func TestInitAndJoin(t *testing.T) {
	s := newPublicSite(t, slices.Concat(servers, agents)...)
	s.run("s1", "ip link add docker0 type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set docker0 up")
	failsCleanly := func(host, script, want string) {
		t.Helper()
		s.fails(host, script, want)
		if left := s.run(host, hostFiles); left != "" {
			t.Fatalf("%s left on %s:\n%s", script, host, left)
		}
	}
	const (
		occupy  = "systemd-run --unit other python3 -m http.server %d; until ss -ltn | grep -q :%[1]d; do sleep 0.1; done"
		cluster = "forestall node list; forestall server list | cut -d ' ' -f 1; forestall environment list; forestall token list | grep -v revoked"
	)

	s.run("s1", occupy, 7600)
	failsCleanly("s1", "forestall init", "address already in use")
	s.run("s1", "systemctl stop other")
	out := s.run("s1", "forestall init --hosts 3")
	t.Log(out)
	join := regexp.MustCompile(`echo \S+ \| forestall join`).FindString(out)
	s.await("s1", "forestall init", "unchanged")
	s.fails("s1", "forestall init --cluster other", "belongs to cluster forestall")

	names := func() string { return s.run("s1", "(%s) | cut -d ' ' -f 1", cluster) }
	before := names()
	whole := strings.Fields(join)[1]
	failsCleanly("s2", strings.Replace(join, whole, whole[:len(whole)-30], 1), "incomplete")
	failsCleanly("s2", join+" --name s1", "already has a host s1")
	s.run("s2", occupy, 7400)
	failsCleanly("s2", join, "address already in use")
	s.run("s2", "systemctl stop other; nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in tcp dport 7400 drop'")
	failsCleanly("s2", join+" --timeout 12s", "nothing was changed")
	s.run("s2", "nft delete table inet f; systemctl mask forestall-agent")
	s.fails("s2", join, "nothing was changed") // its server has become one of two voters
	s.run("s2", "systemctl unmask forestall-agent")
	failsCleanly("s2", "forestall status", "no server address")
	if after := names(); after != before {
		t.Fatalf("the cluster before the failed attempts:\n%s\nafter:\n%s", before, after)
	}

	s.run("s2", "%s & until systemctl is-active -q forestall-server; do sleep 0.1; done; kill -9 $!", join+" >/dev/null 2>&1")
	t.Log(s.run("s2", "%s", join))
	s.hosts["s3"].WriteFile("/root/token", "\ufeff"+whole+"\r\n", 0o600)
	t.Log(s.run("s3", "forestall join --token-file token"))
	s.await("e1", join+" --environment rack --failure-domain eu,rack", "as an agent, in environment rack")
	failsCleanly("w1", join, "used by all its hosts")
	s.await("s3", join, "unchanged")
	s.await("e1", join+" -o json", `"changed": false`)
	s.fails("e1", "forestall status", "no server address")
	s.await("s3", "forestall node list -o json | grep -c '\"connected\": true'", `^4$`)
	s.await("s3", "forestall server list -o json | grep -c '\"voter\": true'", `^3$`)
	for _, host := range servers {
		if out := s.run(host, "forestall doctor"); regexp.MustCompile(`warning +(quorum|ports|permissions|service)`).MatchString(out) {
			t.Errorf("doctor on %s:\n%s", host, out)
		}
	}

	s.powerOff("s1")
	s.await("s2", "forestall status", "leader")
	token := s.await("s3", "forestall token create --role host 2>/dev/null", "@")
	s.await("w1", "forestall join "+token, "as an agent, in environment w1")
}

// TestRolesOnOneHostWithDebianHosts sets up each role separately, under names that their hosts map to a loopback address.
func TestRolesOnOneHostWithDebianHosts(t *testing.T) {
	s := newPublicSite(t, "s1", "s2")
	s.run("s1", "mkdir -p /root/.config/forestall/prod")
	s.fails("s1", "forestall-server bootstrap -cluster prod -address s1", "holds credentials")
	s.run("s1", "test ! -e /var/lib/forestall; rmdir /root/.config/forestall/prod")
	s.run("s1", "forestall-server bootstrap -cluster prod -address s1; forestall environment apply east --failure-domain east")
	token := func(args string) string { return s.run("s1", "forestall token create %s 2>/dev/null", args) }
	s.run("s2", "forestall-server join -servers s1 -token %s", token("--role server"))
	s.run("s1", "forestall-agent join -servers s1,s2 -address s1 -token %s", token("--environment east"))
	s.run("s2", "forestall-agent join -servers s1,s2 -token %s", token("--environment east"))
	s.await("s1", "forestall node list -o json | grep -c '\"connected\": true'", `^2$`)
	s.await("s1", "forestall doctor", ``)
	s.run("s2", "forestall doctor")
}
