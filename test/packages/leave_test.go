//go:build smoke

package packages

import (
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/forestall/forestall/internal/testkit/lab/systemd"
)

const appUnit = "[Service]\nExecStart=/usr/bin/shop serve --listen 0.0.0.0:8002 --data /tmp\nRestart=always\n[Install]\nWantedBy=multi-user.target\n"

// formCluster installs Forestall on the hosts, of which the first three become servers.
func (s *site) formCluster(hosts ...string) {
	token := ""
	for _, host := range hosts {
		s.installWithScripts(host)
		if token == "" {
			token = regexp.MustCompile(`echo (\S+) \| forestall join`).FindStringSubmatch(s.run(host, "forestall init --hosts 4"))[1]
		} else {
			s.run(host, "forestall join %s", token)
		}
		s.run(host, "umask 077; echo secret >/etc/forestall/password")
	}
}

// newLeavingSite returns a cluster with the PostgreSQL pair orders and the single-writer unit app. Both are
// active on s1, and have a standby on s2.
func newLeavingSite(t *testing.T, hosts ...string) *site {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	s := newSite(t, hosts...)
	s.formCluster(hosts...)
	for _, host := range hosts {
		s.hosts[host].WriteFile("/etc/systemd/system/app.service", appUnit, 0o644)
		s.run(host, "cp /usr/lib/forestall/bin/shop /usr/bin; systemctl enable app")
	}
	s.run("s1", "systemctl start app")
	s.applyGroup("s1", "app", "kind: service\ndriver: systemd\nhome: s1\nsystemd: {units: [{name: app, node: s1, port: 8002}, {name: app, node: s2, port: 8002, standby: true}]}")
	s.applyGroup("s1", "orders", `kind: database
driver: postgres
home: s1
postgres: {password_file: /etc/forestall/password, port: 5433, sync: 1, sync_policy: degrade_after 5s}
listen: {address: "127.0.0.1:6432", protocol: postgres}
hosts: {names: [s1, s2]}
standbys: [{environment: s2, when: {always: true}}]`)
	for _, id := range []string{"app", "orders"} {
		s.await("s1", "forestall group describe "+id, `protection +protected`)
	}
	s.await("s1", writeOrders("s1"), "^1$")
	return s
}

func writeOrders(host string) string {
	return "PGPASSWORD=secret psql -h " + addresses[host] + " -p 5433 -U forestall postgres" + countRows
}

// TestLeaveOneHostAtATime shrinks a cluster to nothing while its workloads keep their data.
func TestLeaveOneHostAtATime(t *testing.T) {
	s := newLeavingSite(t, "s1", "s2", "s3", "e1")
	const running = "ps -o pid= -C shop,forestall-agent,forestall-server,forestall-guard; head -qn1 " + resources + "*/data/postmaster.pid"
	for host, want := range map[string]string{"s1": "primary orders-1 of group orders", "s2": "app.service, which has the start gate"} {
		before := s.run(host, running)
		s.fails(host, "dpkg --purge forestall", want)
		if after := s.run(host, "dpkg -i /tmp/forestall.deb >/dev/null; "+running); after != before {
			t.Errorf("processes of %s before a refused purge and an upgrade:\n%s\nafter:\n%s", host, before, after)
		}
	}
	s.run("s2", "mv /usr/lib/forestall/bin/forestall-agent /root")
	s.fails("s2", "systemctl start app", "failed")
	s.await("s2", "journalctl --unit app", "Forestall was removed.* run: ")
	s.run("s2", "systemctl stop app; mv /root/forestall-agent /usr/lib/forestall/bin")

	// e1 has no login.
	s.fails("e1", "forestall leave --release --yes", "no valid login")
	t.Log(s.run("s3", "forestall leave e1 --yes"), s.run("e1", "forestall leave --yes"))
	s.purge("e1")

	s.fails("s3", "HOME=/nonexistent forestall leave --yes", "must first remove: a server")
	s.fails("s1", "forestall leave", "--yes")
	t.Log(s.run("s1", "forestall leave --yes"))
	s.await("s1", "forestall leave -o json", `"changed": false`)
	s.await("s2", writeOrders("s2"), "^2$")
	s.run("s2", "curl -f s2:8002/healthz")
	s.fails("s2", "forestall leave --yes", "forestall group release")

	if left := s.run("s1", "grep -rlsE 'PRIVATE KEY|sealed/' /var/lib/forestall* /etc/forestall ~/.config/forestall || true"); left != "" {
		t.Errorf("keys or secrets are left on s1:\n%s", left)
	}

	// s3 can join again after it has left.
	t.Log(s.run("s3", "forestall leave --yes"))
	s.await("s2", "forestall token list", `root-s3 +revoked`)
	s.fails("s2", "forestall environment list | grep s3", "")
	s.run("s3", "forestall join %s", regexp.MustCompile(`(?m)\S+$`).FindString(s.run("s2", "forestall token create --role host --hosts 1 2>/dev/null")))
	t.Log(s.run("s2", "forestall leave s3 --yes"))
	s.await("s3", "forestall leave --yes", "s3 has left")

	s.fails("s2", "forestall leave --yes", "last server")
	t.Log(s.run("s2", "forestall leave --release --yes"))
	for _, host := range []string{"s1", "s2"} {
		s.purge(host)
		s.reboot(host)
	}
	s.await("s2", writeOrders("s2"), "^3$")
	s.await("s2", "curl -f s2:8002/healthz", "")
	s.fails("s1", "pgrep 'shop|postgres'", "")
}

// TestFormerPrimaryStaysStoppedWithoutItsCluster loses a host, removes it, and ends the cluster before it returns.
func TestFormerPrimaryStaysStoppedWithoutItsCluster(t *testing.T) {
	s := newLeavingSite(t, "s1", "s2", "s3")
	s.powerOff("s1")
	s.await("s2", writeOrders("s2"), "^2$")
	s.await("s2", "curl -f s2:8002/healthz", "")
	s.fails("s2", "forestall leave --release --yes", "forestall leave s1 --lost")
	t.Log(s.await("s2", "forestall leave s1 --lost --yes", ""))
	s.await("s2", "forestall leave s1 --lost --yes", "(?m)^unchanged")

	// The cluster ends without a release, so the primary is stopped when its lease expires.
	t.Log(s.run("s3", "forestall leave --force --yes"))
	s.reboot("s2")
	s.fails("s2", "forestall leave --yes --timeout 3s", "--force")
	t.Log(s.run("s2", "forestall leave --force --start orders,app --yes"))
	s.await("s2", writeOrders("s2"), "^3$")

	s.powerOn("s1")
	s.fails("s1", "dpkg --purge forestall", "forestall leave --force")
	out := s.run("s1", "forestall leave --force --yes")
	if t.Log(out); !strings.Contains(out, "former primary") {
		t.Error("the former primary is not reported")
	}
	for _, host := range []string{"s1", "s2"} {
		s.purge(host)
		s.reboot(host)
	}
	s.await("s2", writeOrders("s2"), "^4$")
	s.await("s2", "curl -f s2:8002/healthz", "")
	s.fails("s1", "pgrep 'shop|postgres'", "")
	s.run("s1", "systemctl start postgres-orders-1")
	s.await("s1", "PGPASSWORD=secret psql -h "+addresses["s1"]+" -p 5433 -U forestall postgres -Atc 'select pg_is_in_recovery()'", "^t$")
}

// TestLeaveWithAllUnitsActive also hands over a database that was released without its agent.
func TestLeaveWithAllUnitsActive(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a minute")
	}
	s := newSite(t, "s1", "s2")
	s.formCluster("s1", "s2")
	for host := range s.hosts {
		s.hosts[host].WriteFile("/etc/systemd/system/app.service", appUnit, 0o644)
		s.run(host, "cp /usr/lib/forestall/bin/shop /usr/bin; systemctl enable --now app")
		s.await(host, "curl -f localhost:8002/healthz", "")
	}
	s.run("s1", "forestall protect app.service --yes")
	s.applyGroup("s1", "cache", "home: s1\nkind: database\ndriver: redis\nredis: {password_file: secret:forestall, client_password_file: /etc/forestall/password, port: 6381}")
	s.await("s1", "forestall resource list; ls /var/lib/forestall-agent/specs", `(?s)cache-1 +Active.*cache-1.json`)
	s.fails("s1", "forestall leave --yes", "forestall group release cache")
	s.await("s1", "forestall group release cache --as-is --yes", "")
	t.Log(s.run("s1", "forestall leave --yes"))
	s.await("s2", "forestall resource list", `^RESOURCE.*\napp-s2-app +Active.*$`)
	s.run("s1", "forestall init; kill -9 $(pgrep -x redis-server)")
	s.await("s1", "REDISCLI_AUTH=secret redis-cli -e -p 6381 -h "+addresses["s1"]+" set n 1", "OK")
}

// TestLeaveReplacesCopies removes the primary's host, loses the new standby's, and removes the last spare one.
func TestLeaveReplacesCopies(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	s := newSite(t, "s1", "s2", "s3", "e1")
	s.formCluster("s1", "s2", "s3", "e1")
	s.applyGroup("s1", "orders", `kind: database
driver: postgres
home: e1
postgres: {password_file: /etc/forestall/password, port: 5433, sync: 1, sync_policy: degrade_after 5s}
standbys: [{environment: s1, when: {always: true}}]`)
	const describe, protected = "forestall group describe orders", `protection +protected`
	s.await("s3", describe, protected)
	s.await("s3", writeOrders("e1"), "^1$")

	// A clone has the node name of its original, but another address.
	s.fails("s3", "sed -i.own 's/^node:.*/node: e1/' /etc/forestall/agent.yaml; forestall leave --yes", "clone")
	s.run("s3", "mv /etc/forestall/agent.yaml{.own,}")

	t.Log(s.run("s3", "forestall leave e1 --yes"))
	s.fails("s3", "forestall environment list | grep e1", "")
	s.await("s3", describe, protected)

	// The lost host returns with a standby's data, which must not take the port at the next boot.
	s.powerOff("s2")
	s.await("s3", "forestall leave s2 --lost --yes", "")
	s.await("s3", "forestall resource list", `Standby.* s3 `)
	s.powerOn("s2")
	t.Log(s.run("s2", "forestall leave --force --yes"))
	s.fails("s2", "systemctl is-enabled postgres-orders-3", "disabled")
	s.await("s3", writeOrders("s1"), "^2$")

	if out := s.run("s1", "forestall leave s3 --yes"); !strings.Contains(out, "forestall join --environment s3") {
		t.Errorf("no warning that the group has no standby:\n%s", out)
	}
}

func TestLastServersLeaveAtOnce(t *testing.T) {
	s := threeHosts(t, systemd.Options{})
	s.run("s1", "forestall leave --yes")
	var leaving sync.WaitGroup
	for _, host := range servers[1:] {
		leaving.Go(func() {
			if out, err := s.try(host, "timeout 60 forestall leave --yes"); err != nil {
				t.Errorf("%s: %v\n%s", host, err, out)
			}
		})
	}
	leaving.Wait()
}
