//go:build smoke

package packages

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/testkit/lab/network"
	"github.com/forestall/forestall/internal/testkit/lab/systemd"
	"github.com/forestall/forestall/internal/testkit/need"
)

const (
	row           = "c0nf1dent1al-r0w"
	serviceSecret = "s3cret-of-the-service"
	// public is in the pages of the services. Finding it shows that the capture works.
	public = "publ1c-page"
)

// leakTest is a site whose network, processes and files are searched for secrets.
type leakTest struct {
	*site
	capture *network.Capture
	secrets map[string]string // what each one is
	args    sync.Map          // the command lines of the hosts' processes
	alive   []string
}

// typed runs a script as an operator would type it, so that its text is no argument of a process.
func (l *leakTest) typed(host, script string) string {
	l.Helper()
	l.hosts[host].WriteFile("/root/typed", script, 0o600)
	return l.run(host, "bash -e /root/typed 2>&1")
}

func (l *leakTest) watchProcesses() {
	var patterns []string
	for _, h := range l.hosts {
		patterns = append(patterns, h.Path("/proc/[0-9]*/cmdline"))
	}
	go func(ctx context.Context) {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			for _, pattern := range patterns {
				paths, _ := filepath.Glob(pattern)
				for _, path := range paths {
					line, _ := os.ReadFile(path) // the process may have exited
					l.args.Store(strings.ReplaceAll(string(line), "\x00", " "), true)
				}
			}
		}
	}(l.Context())
}

func (l *leakTest) notePasswords(group string) {
	for _, name := range []string{"app", "forestall"} {
		l.secrets[l.run(l.alive[0], "forestall secret show %s %s 2>/dev/null", group, name)] = "password " + name + " of " + group
	}
}

// readableFiles prints each file that has a secret and that an account other than its owner can read.
const readableFiles = `journalctl --all | grep -aFf /root/secrets || true
grep -rlsaFf /root/secrets /etc /var /run /tmp /root /home /srv /opt /dev/shm | grep -vF "$repo/" | while read -r file; do
	for user in nobody forestall-workload forestall postgres mysql redis; do
		[ "$(stat -c %U "$file")" != $user ] || continue
		if setpriv --reuid $user --regid "$(id -g $user)" --init-groups test -r "$file"; then echo "$user can read $file"; fi
	done
done`

func (l *leakTest) search() {
	var list string
	for secret, what := range l.secrets {
		list += secret + "\n"
		if where := l.capture.Find(secret); where != "" {
			l.Errorf("%s crossed the network %s", what, where)
		}
		for line := range l.args.Range {
			if strings.Contains(line.(string), secret) {
				l.Errorf("%s is in the arguments of: %s", what, line)
			}
		}
	}
	for _, host := range l.alive {
		l.hosts[host].WriteFile("/root/secrets", list, 0o600)
		if out := l.typed(host, fmt.Sprintf("repo=%q\n%s", l.repo, readableFiles)); out != "" {
			l.Errorf("on %s:\n%s", host, out)
		}
	}
}

// install follows the README on hosts that have Docker, an image and nginx.
func (l *leakTest) install(shared string) {
	for _, host := range servers {
		l.run(host, "cd %q; tools/package/install.sh '' /usr; systemctl daemon-reload", l.repo)
		l.run(host, `ENGINE=docker CLI=true GATEWAY=192.168.56.1 REGISTRY=localhost bash -e %q/test/containers/engine.sh
			ln -s lab-docker.sock /run/docker.sock`, l.repo)
		l.run(host, `cd %q; [ -e image.tar ] || { tar -cC /bin busybox | docker import -c 'ENTRYPOINT ["/busybox"]' - page:1; docker save -o image.tar page:1; }
			docker load -i image.tar; mkdir -p /var/{log,lib}/nginx /var/www/html; echo %s >/var/www/html/index.html`, shared, public)
	}
	join := regexp.MustCompile(`(echo \S+ \| )?forestall join.*`).FindString(l.run("s1", "forestall init"))
	l.secrets[regexp.MustCompile(`\w+\.(\w+)\.\w+@`).FindStringSubmatch(join)[1]] = "the host token"
	l.typed("s2", join)
	l.typed("s3", join)
	l.noteKeys()
}

// noteKeys adds a part of each private key on the hosts.
func (l *leakTest) noteKeys() {
	for _, host := range l.alive {
		keys := l.run(host, `grep -rhsA1 -- '-BEGIN.*PRIVATE' /etc/forestall /var/lib/forestall* | grep -E '^[A-Za-z0-9+/]{64}$'`)
		for _, line := range strings.Fields(keys) {
			l.secrets[line[48:]] = "a private key of " + host // the rest is a header
		}
	}
}

// TestDefaultInstallationLeaksNothing follows three hosts through their set-up, load, rotations, switchovers and a failover.
func TestDefaultInstallationLeaksNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	for _, program := range []string{"/usr/sbin/mariadbd", "/usr/sbin/nginx", "/usr/sbin/dockerd", "/bin/busybox"} {
		need.Program(t, program)
	}
	shared := t.TempDir()
	options := systemd.Options{Units: []string{"nginx.service"}, Copy: []string{"/etc/nginx", "/etc/protocols"}, Share: []string{shared}}
	l := &leakTest{site: newSiteWith(t, options, append(slices.Clone(servers), workstation)...), capture: network.StartCapture(t), alive: servers}
	l.secrets = map[string]string{row: "a row", serviceSecret: "the service's secret", "SCRAM-SHA-256$4096": "a password hash"}
	l.watchProcesses()
	defer l.search()
	l.install(shared)

	const insert = "INSERT INTO t (v) VALUES ('" + row + "'); SELECT v FROM t LIMIT 1;"
	writes := map[string]string{} // each group's script, which prints the row or the page
	for _, db := range []struct{ group, create, schema, write string }{
		{"orders", "postgres orders", "CREATE TABLE t (v text)", insert},
		{"shop", "mysql shop", "CREATE TABLE t (n INT AUTO_INCREMENT PRIMARY KEY, v TEXT)", insert},
		{"cache", "redis cache --accept-data-loss", "PING", "RPUSH t " + row + "\nLINDEX t 0"},
	} {
		client := printedCommand(l.expectOutput("s1", "forestall create "+db.create, `protection +protected`))
		l.notePasswords(db.group)
		l.typed("s3", fmt.Sprintf("%s <<<%q", client, db.schema))
		writes[db.group] = fmt.Sprintf("%s <<'END'\n%s\nEND", client, db.write)
	}
	for _, host := range servers {
		l.hosts[host].WriteFile("/etc/forestall/page.env", "TOKEN="+serviceSecret+"\n", 0o600)
	}
	l.run("s1", "systemctl start nginx")
	l.expectOutput("s1", "forestall protect nginx.service --listen 0.0.0.0:8080", `protection +protected`)
	l.typed("s1", `forestall group apply --wait -f - <<'END'
{schema: forestall.group/v1, id: page, kind: service, driver: process, home: s1, writer_policy: multi, scratch_data: true, policy: {autonomy: auto},
process: {image: "page:1", env_file: /etc/forestall/page.env,
  container: {port: 8000, args: [sh, -c, "cd /dev/shm; echo `+public+` >index.html; exec /busybox httpd -f -p 8000"]}},
listen: {address: "0.0.0.0:8081"}, standbys: [{environment: s2, when: {always: true}}]}
END`)
	for group, port := range map[string]string{"nginx": "8080", "page": "8081"} {
		writes[group] = "curl -fsS -m 5 http://127.0.0.1:" + port + "/"
	}
	load := func() {
		t.Helper()
		for _, host := range l.alive {
			for group, script := range writes {
				l.hosts[host].WriteFile("/root/"+group, script, 0o600)
				l.await(host, "timeout 20 bash /root/"+group, row+"|"+public)
			}
		}
	}
	load()
	for _, host := range servers {
		l.run(host, `systemd-run --unit load --setenv HOME=/root bash -c 'while sleep 1; do
			for g in orders shop cache nginx page; do bash /root/$g; done >/dev/null 2>&1; done'`)
	}

	// A client outside the cluster needs only the CA and the password.
	l.hosts[workstation].WriteFile("/root/ca.crt", l.run("s1", "forestall security ca"), 0o600)
	outside := fmt.Sprintf(`PGPASSWORD=%s psql "host=%[3]s port=6432 user=orders sslmode=verify-full sslrootcert=ca.crt" -At <<<"%[4]s"
MYSQL_PWD=%[2]s mariadb -h %[3]s -P 6033 -u shop --ssl-ca ca.crt -N shop <<<"%[4]s"`,
		l.run("s1", "forestall secret show orders"), l.run("s1", "forestall secret show shop"), addresses["s3"], insert)
	l.typed(workstation, outside)

	for _, group := range []string{"orders", "shop", "cache"} {
		l.run("s1", "forestall secret rotate %s --yes; forestall secret rotate %[1]s forestall --yes", group)
		l.notePasswords(group)
	}
	l.typed(workstation, outside) // with the previous passwords
	l.run("s1", "forestall security rotate --yes")
	l.await("s1", "forestall security status -o json | grep -c '\"rotation\"' || true", "^0$")
	l.noteKeys()
	for _, group := range []string{"orders", "shop", "cache"} {
		l.run("s1", "forestall secret rotate %s --finish --yes", group)
		l.await("s1", "forestall group switchover "+group+" --dry-run", ``)
		l.run("s1", "forestall group switchover %s --yes", group)
	}
	load()
	for group := range writes {
		l.await("s1", "forestall group describe "+group, `protection +protected`)
	}
	l.search()

	lost := regexp.MustCompile(`if (s\d) is lost`).FindStringSubmatch(l.run("s1", "forestall group describe orders"))[1]
	l.powerOff(lost)
	l.alive = slices.DeleteFunc(slices.Clone(servers), func(host string) bool { return host == lost })
	load()
	if l.capture.Find(public) == "" {
		t.Error("the capture lacks the services' unencrypted pages")
	}
}
