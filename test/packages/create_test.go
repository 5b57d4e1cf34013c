//go:build smoke

package packages

import (
	"regexp"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/testkit/lab/systemd"
	"github.com/forestall/forestall/internal/testkit/need"
)

// threeHosts returns a cluster that was formed with init and join.
func threeHosts(t *testing.T, o systemd.Options) *site {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	s := newSiteWith(t, o, servers...)
	for _, host := range servers {
		s.run(host, "cd %q; tools/package/install.sh '' /usr; systemctl daemon-reload", s.repo)
	}
	join := regexp.MustCompile(`echo \S+ \| forestall join`).FindString(s.run("s1", "forestall init"))
	s.run("s2", "%s", join)
	s.run("s3", "%s", join)
	return s
}

// expectOutput runs script, and checks that its output matches each pattern.
func (s *site) expectOutput(host, script string, patterns ...string) string {
	s.Helper()
	out := s.run(host, "%s 2>&1", script)
	s.Logf("%s$ %s\n%s", host, script, out)
	for _, p := range patterns {
		if !regexp.MustCompile(p).MatchString(out) {
			s.Errorf("the output lacks %q", p)
		}
	}
	return out
}

// printedCommand returns the command to connect in the output of create.
func printedCommand(out string) string {
	_, command, _ := strings.Cut(out, "To connect:\n")
	return strings.TrimSpace(command)
}

func TestCreatedDatabasesAcceptThePrintedCommand(t *testing.T) {
	need.Program(t, "/usr/sbin/mariadbd")
	s := threeHosts(t, systemd.Options{})
	for _, c := range []struct{ driver, write, want string }{
		{"postgres", "-Atc 'create table t as select 42; table t'", "42"},
		{"mysql", "-Ne 'create table t (n int primary key); insert into t values (42); select n from t'", "42"},
		{"redis", "incrby n 42", "42"},
	} {
		create := "forestall create " + c.driver + " my-" + c.driver
		if c.driver == "redis" {
			s.fails("s1", create+" --yes", "--accept-data-loss")
			create += " --accept-data-loss"
		}
		s.run("s1", "%s --dry-run > spec.yaml; ! forestall group describe my-%s", create, c.driver)
		out := s.expectOutput("s1", create, "created", `protection +protected`)
		s.expectOutput("s3", printedCommand(out)+" "+c.write, c.want)
		s.expectOutput("s2", create, "unchanged")
		s.expectOutput("s1", "forestall group apply -f spec.yaml --wait", "unchanged", `protection +protected`, "To connect")
		s.fails("s1", create+" --port 7777", "already exists")
		s.run("s1", "forestall group delete my-%s --stop --yes", c.driver)
	}
}

func TestNewGroupFindsInstalledPostgreSQL(t *testing.T) {
	s := threeHosts(t, systemd.Options{})
	const spec = `{schema: forestall.group/v1, id: orders, kind: database, driver: postgres, home: s1, policy: {autonomy: auto},
postgres: {password_file: "secret:forestall", sync: 1, sync_policy: degrade_after 5s}, standbys: [{environment: s2, when: {always: true}}]}`
	s.hosts["s1"].WriteFile("/root/orders.yaml", spec, 0o600)
	s.run("s1", "sed 's,postgres: {,&bin_dir: /missing\\, ,; s,orders,broken,' orders.yaml > broken.yaml")
	s.fails("s1", "forestall group apply -f broken.yaml --wait --timeout 1m", "cannot start")
	s.run("s1", "forestall group delete broken --stop --yes")
	for _, host := range servers {
		s.run(host, "mkdir -p /opt/hidden; mv /usr/lib/postgresql/* /opt/hidden")
	}
	s.run("s1", "cp -a /opt/hidden/15 /usr/lib/postgresql/17")
	s.fails("s1", "forestall create postgres orders", "s2, s3; run there: apt install postgresql-17")
	s.run("s2", "cp -a /opt/hidden/15 /usr/lib/postgresql/17")
	if out := s.expectOutput("s1", "forestall group apply -f orders.yaml --wait", `protection +protected`); strings.Contains(out, "UNPROTECTED") {
		t.Error("the group was reported as unprotected")
	}
	s.expectOutput("s1", "forestall group describe orders -o json | grep bin_dir", "/usr/lib/postgresql/17/bin")
	s.expectOutput("s1", "forestall group apply -f orders.yaml", "group orders unchanged")
}

func TestProtectedServiceSurvivesHostLoss(t *testing.T) {
	need.Program(t, "/usr/sbin/nginx")
	s := threeHosts(t, systemd.Options{Units: []string{"nginx.service"}, Copy: []string{"/etc/nginx"}})
	for _, host := range servers {
		s.run(host, `mkdir -p /var/{log,lib}/nginx /var/www/html; echo "page of $HOSTNAME" >/var/www/html/index.html`)
		s.hosts[host].WriteFile("/etc/systemd/system/ledger.service", "[Service]\nExecStart=/bin/sh -c 'exec sleep infinity 3>>/var/lib/ledger.db'\n", 0o644)
	}
	const page = "exec 3<>/dev/tcp/127.0.0.1/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; timeout 5 cat <&3"
	s.fails("s2", "forestall protect nginx", "systemctl start nginx.service")
	s.fails("s2", "forestall protect ngnix", "not installed on s1, s2, s3")
	s.run("s1", "systemctl daemon-reload; systemctl start ledger")
	s.fails("s2", "forestall protect ledger", `keeps data in "/var/lib/ledger.db" on s1`)
	s.expectOutput("s2", "forestall protect ledger --writer-policy single", `protection +protected`)

	for _, host := range servers { // as the package does
		s.run(host, "systemctl enable --now nginx")
	}
	s.expectOutput("s2", "forestall protect nginx.service", "active on 3 hosts")
	s.run("s2", "forestall group release nginx --yes; systemctl disable --now nginx")
	s.run("s3", "systemctl disable --now nginx")
	s.expectOutput("s2", "forestall protect nginx.service", "created", "if s1 is lost", ":8080")
	s.expectOutput("s3", "forestall protect nginx", "group nginx unchanged")
	s.await("s3", page, "page of s1")
	// A dead upstream is no fault of nginx, but a hang is.
	s.run("s1", `sed -i 's,try_files.*,proxy_pass http://127.0.0.1:1;,' /etc/nginx/sites-enabled/default; systemctl reload nginx; sleep 15; systemctl is-active nginx`)
	s.run("s1", "systemctl kill --signal STOP nginx") // the kernel still accepts its connections
	s.await("s1", "forestall group describe nginx", `if s[23] is lost`)
	active := regexp.MustCompile(`page of (s[23])`).FindStringSubmatch(s.run("s1", "%s", page))
	if active == nil {
		t.Fatal("no other host serves the page")
	}
	s.powerOff(active[1])
	s.await("s1", page, "page of "+map[string]string{"s2": "s[13]", "s3": "s[12]"}[active[1]])
}

func TestCreateReportsWhatNeedsAnOperator(t *testing.T) {
	s := threeHosts(t, systemd.Options{})
	s.run("s1", "chmod 700 /var/lib/forestall-agent")
	s.fails("s1", "forestall create redis cache --nodes s1,s2 --accept-data-loss", "provisioning has failed 3 times")
	s.run("s1", "chmod 711 /var/lib/forestall-agent")

	s.run("s2", "nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in iif eth0 tcp dport 16381 drop'")
	s.fails("s1", "forestall create redis cache --nodes s1,s2 --accept-data-loss", "allow that port in the firewall of s2")
	s.run("s2", "nft delete table inet f")
	s.expectOutput("s1", "forestall create redis cache --nodes s1,s2 --accept-data-loss", `protection +protected`)

	// One host that cannot connect does not block a failover.
	s.run("s2", "nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; add rule inet f in ip saddr %s tcp dport 16381 drop'", addresses["s3"])
	s.await("s2", "forestall group describe cache", "s3 cannot connect to the standby")
	s.powerOff("s1")
	s.await("s2", `REDISCLI_AUTH=$(forestall secret show cache app) timeout 5 redis-cli -e -p 6380 set k v`, "OK")
}

func TestProtectAdoptsPackagedDatabases(t *testing.T) {
	need.Program(t, "/usr/sbin/mariadbd")
	s := threeHosts(t, systemd.Options{
		Units: []string{"mariadb.service", "redis-server.service", "postgresql.service", "postgresql@.service"},
		Copy:  []string{"/etc/mysql", "/etc/redis", "/etc/postgresql-common"},
	})
	switchOver := func(s *site, group string) {
		s.await("s1", "forestall group switchover "+group+" --dry-run", ``)
		s.run("s1", "forestall group switchover %s --yes", group)
	}
	t.Run("postgres", func(t *testing.T) {
		s := &site{T: t, repo: s.repo, hosts: s.hosts}
		for _, host := range servers {
			s.run(host, "install -d -o postgres /run/postgresql /var/{lib,log}/postgresql /etc/postgresql; pg_createcluster 15 main; systemctl daemon-reload; systemctl start postgresql@15-main")
		}
		s.run("s2", `cd /; setpriv --reuid postgres --regid postgres --init-groups psql -c "create role app login password 'app'; create table t as select 42; grant all on t to app"`)
		s.fails("s2", "forestall protect postgres", "3 servers are running")
		s.fails("s2", "forestall protect postgres --nodes s2", "add --yes")
		out, _ := s.try("s1", "forestall protect postgres --nodes s2 2>&1")
		t.Log(out)
		script := regexp.MustCompile(`(?ms)^FORESTALL_PASSWORD=.*^\)"$`).FindString(out)
		if script == "" {
			t.Fatal("no preparation was printed")
		}
		s.run("s2", "%s", script)
		s.expectOutput("s1", "forestall protect postgres --nodes s2", `protection +protected`)
		s.expectOutput("s2", "forestall protect postgres --nodes s2", "unchanged")
		switchOver(s, "postgres")
		s.await("s3", "PGPASSWORD=app psql -h 127.0.0.1 -p 6432 -U app -d postgres -Atc 'table t'", "^42$")
	})
	t.Run("mysql", func(t *testing.T) {
		s := &site{T: t, repo: s.repo, hosts: s.hosts}
		s.run("s1", "install -d -o mysql /run/mysqld; mariadb-install-db --user=mysql --skip-test-db; systemctl enable --now mariadb")
		s.run("s1", `mariadb -e "CREATE DATABASE app; CREATE TABLE app.t (n INT PRIMARY KEY); INSERT INTO app.t VALUES (42); GRANT ALL ON app.* TO app IDENTIFIED BY 'app'"`)
		s.expectOutput("s1", "forestall protect mariadb.service --copies 2 --yes", `protection +protected`)
		switchOver(s, "mysql")
		s.await("s3", "mariadb -N -h 127.0.0.1 -P 6033 -u app -papp -e 'SELECT n FROM app.t'", "^42$")
	})
	t.Run("redis", func(t *testing.T) {
		s := &site{T: t, repo: s.repo, hosts: s.hosts}
		s.run("s3", `mkdir /etc/systemd/system/redis-server.service.d; printf '[Service]\nPrivateDevices=no\nPrivateUsers=no\n' > /etc/systemd/system/redis-server.service.d/lab.conf`)
		s.run("s3", `install -d -o redis /var/{lib,log}/redis; chown -R redis /etc/redis; echo 'requirepass "it is #1"' >> /etc/redis/redis.conf; systemctl enable --now redis-server`)
		const login = "REDISCLI_AUTH='it is #1' redis-cli "
		s.run("s3", login+"set n 42")
		s.fails("s3", "forestall protect redis --accept-data-loss --yes", "--password-file")
		s.fails("s3", "echo wrong | forestall protect redis --accept-data-loss --yes --password-file -", "prepare redis-server.service")
		out := s.expectOutput("s3", "echo 'it is #1' | forestall protect redis --accept-data-loss --yes --password-file -", `protection +protected`)
		switchOver(s, "redis")
		s.await("s1", printedCommand(out)+" get n", "^42$")
	})
}
