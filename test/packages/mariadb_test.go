//go:build smoke

package packages

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/internal/testkit/lab/systemd"
	"github.com/forestall/forestall/internal/testkit/need"
)

const mariaDBSpec = `schema: forestall.group/v1
id: orders
kind: database
driver: mysql
home: east
mysql:
  password_file: /etc/forestall/orders.password
  sync: 1
  adopt: {node: e1, data_dir: /var/lib/mysql, port: 3306}
listen: {address: "127.0.0.1:6033"}
standbys: [{environment: west, when: {always: true}}]
policy: {autonomy: auto}
`

// TestPackagedMariaDBIsAdoptedAndReleased uses Debian's unit and option files, and preflight's remedies.
func TestPackagedMariaDBIsAdoptedAndReleased(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	need.Program(t, "/usr/sbin/mariadbd")
	s := newSiteWith(t, systemd.Options{Units: []string{"mariadb.service"}, Copy: []string{"/etc/mysql"}}, slices.Concat(servers, agents, []string{workstation})...)
	for name, host := range s.hosts {
		s.run(name, "cd %q; tools/package/install.sh '' /usr; systemctl daemon-reload", s.repo)
		host.WriteFile("/root/orders.yaml", mariaDBSpec, 0o600)
	}
	s.followGuide()
	for _, host := range agents {
		s.run(host, "umask 077; echo secret > /etc/forestall/orders.password")
	}
	const (
		preflight = "forestall preflight mysql -f orders.yaml"
		insert    = "timeout 20 mariadb -N -h 127.0.0.1 -P 6033 -u app -papp -e 'INSERT INTO app.t VALUES (); SELECT @@hostname, COUNT(*) FROM app.t'"
	)
	s.run("e1", "install -d -o mysql /run/mysqld; mariadb-install-db --user=mysql --skip-test-db; systemctl enable --now mariadb; %s --sql | mariadb", preflight)
	s.run("e1", `mariadb -e "CREATE DATABASE app; CREATE TABLE app.t (id SERIAL PRIMARY KEY); GRANT ALL ON app.* TO app IDENTIFIED BY 'app'"`)
	for _, remedy := range []string{"log_bin", "bind_address", "systemctl disable", "Restart=no", "KillSignal=SIGKILL"} {
		s.fails("e1", preflight+" --node e1", remedy)
	}
	s.hosts["e1"].WriteFile("/etc/mysql/mariadb.conf.d/90-local.cnf", "[mysqld]\nlog_bin\nlog_slave_updates\nbinlog_format = ROW\nbind_address = 0.0.0.0\n", 0o644)
	s.run("e1", "systemctl restart mariadb")
	s.hosts["e1"].WriteFile("/etc/systemd/system/mariadb.service.d/override.conf", "[Service]\nRestart=no\nKillSignal=SIGKILL\n", 0o644)
	t.Log(s.run("e1", "systemctl disable mariadb; systemctl daemon-reload; %s --node e1", preflight))

	switchOver := func(want string) {
		s.await(workstation, "forestall group switchover orders --dry-run", ``)
		s.run(workstation, "forestall group switchover orders --yes")
		s.await("w1", insert, want)
	}
	s.run(workstation, "forestall group apply -f orders.yaml --wait")
	s.await(workstation, "forestall resource list", `orders-2.*Standby`)
	s.await("w1", insert, `e1\t1$`)
	s.run("e1", "systemctl is-active mariadb")
	switchOver(`w1\t2$`)

	// An operator starts the unit while the agent is down.
	s.await(workstation, "forestall resource list", `orders-1.*Standby`)
	s.run("e1", "systemctl stop forestall-agent; mariadb-admin shutdown; systemctl start mariadb")
	s.fails("w1", "mariadb -h e1 -u app -papp -e 'DO 0'", "Can't connect")
	s.run("e1", "systemctl start forestall-agent")
	s.await("w1", "mariadb -h e1 -u app -papp -e 'DO 0'", ``)
	switchOver(`e1\t3$`)

	s.await(workstation, "forestall group release orders --yes", ``)
	s.await("e1", `! grep Forestall /etc/mysql/my.cnf | grep -v 'for synchronous commits'`, ``)
	s.run("e1", "mariadb-admin shutdown; systemctl start mariadb")
	s.await("w1", insert+" -h e1 -P 3306", `e1\t4$`)
}
