//go:build smoke

package security

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/pgtest"
	"github.com/forestall/forestall/internal/testkit/testdir"
	"github.com/forestall/forestall/jepsen-style-tests/host"
)

const secret = "correct-horse"

const database = `schema: forestall.group/v1
id: orders
kind: database
driver: postgres
home: east
postgres:
  bin_dir: {pg}
  password_file: {dir}/secrets/password
  settings: {shared_buffers: 16MB}
  hba: ["hostssl all postgres 127.0.0.1/32 trust", "hostssl all all all scram-sha-256"]
listen: {address: "{db}", nodes: [e1], protocol: postgres, tls: terminate, hold_for: 1m, pass_file: {dir}/secrets/pgpass}
standbys: [{environment: west, when: {always: true}}]
policy: {autonomy: auto, prediction: "off", drill_age: 0s, on_failure: {grace: 1m}}
`

const service = `schema: forestall.group/v1
id: web
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [{dir}/bin/web, serve, "${address}"], env_file: {dir}/secrets/env}
probes: [{name: user, type: exec, command: [/usr/bin/touch, {dir}/out/probe], timeout: 5s, vantage: own}]
listen: {address: "{web}", nodes: [e1], protocol: http, tls: terminate}
`

// TestMain also serves as the HTTP workload.
func TestMain(m *testing.M) {
	host.First()
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		panic(http.ListenAndServe(os.Args[2], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "root=%t %s %s", os.Getuid() == 0, os.Getenv("API_KEY"), r.Header.Get("X-Forwarded-Proto"))
		})))
	}
	if len(os.Args) == 3 && (os.Args[1] == "crash" || os.Args[1] == "guard") {
		misbehave(os.Args[1], os.Args[2])
	}
	os.Exit(m.Run())
}

type lab struct {
	*localcluster.Cluster
	t      *testing.T
	expand func(string) string
}

func (l lab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l lab) write(name, text string, mode os.FileMode) string {
	path := l.expand("{dir}/" + name)
	l.must(errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), mode)))
	return path
}

func (l lab) read(name string) string {
	data, err := os.ReadFile(filepath.Join(l.Dir, name))
	l.must(err)
	return string(data)
}

func (l lab) cli(args ...string) string {
	l.t.Helper()
	out, err := l.Command("forestall", append(args, "--yes")...).CombinedOutput()
	if err != nil {
		l.t.Fatalf("forestall %s: %v\n%s", args, err, out)
	}
	return string(out)
}

func (l lab) apply(spec string) {
	l.cli("group", "apply", "-f", l.write("spec.yaml", l.expand(spec), 0o600))
}

// until waits for a text that contains want.
func (l lab) until(want string, text func() string) {
	l.t.Helper()
	var got string
	for deadline := time.Now().Add(3 * time.Minute); time.Now().Before(deadline); time.Sleep(500 * time.Millisecond) {
		if got = text(); strings.Contains(got, want) {
			return
		}
	}
	l.t.Fatalf("want %q, got:\n%s", want, got)
}

func (l lab) url(login string) string {
	return l.expand("postgres://" + login + "@{db}/postgres?sslmode=verify-full&sslrootcert={dir}/e1/workload/ca.crt")
}

func (lab) psql(url, query string) string {
	out, err := exec.Command(filepath.Join(pgtest.BinDir(), "psql"), "-XAtw", "-c", query, url).CombinedOutput()
	return fmt.Sprint(string(out), err)
}

func (l lab) get() (string, error) {
	config, err := pgx.ParseConfig(l.url("app")) // loads the current CAs
	if err != nil {
		return "", err
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: config.TLSConfig.RootCAs}}}
	r, err := client.Get(l.expand("https://{web}/"))
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		err = errors.New(r.Status)
	}
	return string(body), errors.Join(err, r.Body.Close())
}

func start(t *testing.T) lab {
	need.Root(t, "switch users")
	l := lab{t: t}
	dir := testdir.New(t, "security")
	ports, err1 := local.Ports(2)
	bin, err2 := filepath.Abs("../../bin")
	self, err := os.ReadFile("/proc/self/exe")
	l.must(errors.Join(err1, err2, err))
	l.must(errors.Join(os.Chmod(dir, 0o755), os.Mkdir(dir+"/out", 0o777), os.Chmod(dir+"/out", 0o777)))
	l.expand = strings.NewReplacer("{dir}", dir, "{db}", ports[0], "{web}", ports[1], "{pg}", pgtest.BinDir()).Replace
	l.write("bin/web", string(self), 0o755)
	l.write("secrets/password", "replication-"+secret+"\n", 0o600)
	l.write("secrets/pgpass", "*:*:*:app:"+secret+"\n", 0o600)
	l.write("secrets/env", "API_KEY="+secret+"\n", 0o600)
	config := l.expand("workload_user: nobody\nallow: {programs: [{dir}/bin, {pg}, /usr/bin/touch], files: [{dir}/secrets]}\n")
	l.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{
		Bin: bin, Dir: dir, LeaseTTL: "20s", Environments: []string{"east", "west", "north"},
		Agents: map[string]string{"e1": "east", "w1": "west", "n1": "north"}, More: map[string]string{"e1": config, "w1": config},
	})
	t.Cleanup(l.Down)
	l.must(err)
	return l
}

// load makes requests until stop is called. Any failure fails the test.
func (l lab) load() (stop func()) {
	ctx := context.Background()
	session, err := pgx.Connect(ctx, l.url("app:"+secret))
	l.must(err)
	var done atomic.Bool
	var wg sync.WaitGroup
	for name, request := range map[string]func() error{
		"writes in one TLS session": func() error {
			_, err := session.Exec(ctx, "INSERT INTO t VALUES ($1)", 1)
			return err
		},
		"new TLS sessions": func() error {
			c, err := pgx.Connect(ctx, l.url("app:"+secret))
			if err != nil {
				return err
			}
			time.Sleep(200 * time.Millisecond)
			return errors.Join(c.Ping(ctx), c.Close(ctx))
		},
		"HTTPS requests": func() error { _, err := l.get(); return err },
		"API requests on new connections": func() error {
			c, err := l.Dial(l.Addresses...)
			if err != nil {
				return err
			}
			_, err = c.ListGroups(ctx, &pb.ListGroupsRequest{Consistency: "linearizable"})
			return errors.Join(err, c.Close())
		},
		"API requests with the old CA": func() error { _, err := l.ListGroups(ctx, &pb.ListGroupsRequest{}); return err },
	} {
		wg.Go(func() {
			n := 0
			for ; !done.Load(); n++ {
				if err := request(); err != nil {
					l.t.Errorf("%s: number %d failed: %v", name, n+1, err)
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
			l.t.Logf("%d %s succeeded", n, name)
		})
	}
	return func() {
		done.Store(true)
		wg.Wait()
		l.must(session.Close(ctx))
	}
}

func (l lab) awaitStandby() {
	l.t.Helper()
	l.until("streaming|t", func() string {
		return l.psql(l.url("postgres"), "SELECT state, ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE application_name LIKE 'orders%'")
	})
	l.until("ready", func() string {
		r, err := l.StartOperation(l.t.Context(), &pb.StartOperationRequest{Group: "orders", Kind: "switchover", Reason: "test", ValidateOnly: true})
		if err == nil && r.GetRefusal() == "" {
			return "ready"
		}
		return strings.ToUpper(fmt.Sprint(r.GetRefusal(), err))
	})
}

func TestRotationAndSwitchoverFailNoRequest(t *testing.T) {
	l := start(t)
	l.apply(database)
	l.apply(service)
	l.until("root=false "+secret+" https", func() string { return fmt.Sprint(l.get()) })
	l.until("nobody", func() string {
		owner, err := exec.Command("stat", "-c%U", l.Dir+"/out/probe").Output()
		return fmt.Sprint(string(owner), err)
	})
	l.awaitStandby()
	for _, step := range [][3]string{
		{l.url("postgres"), "CREATE ROLE app LOGIN PASSWORD '" + secret + "'; CREATE TABLE t (n int); GRANT ALL ON t TO app", "GRANT"},
		{l.url("app:" + secret), "SELECT current_user, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", "app|t"},
		{l.url("app:wrong"), "SELECT 1", "password authentication failed"},
		{l.url("app:"+secret) + "&sslmode=disable", "SELECT 1", "requires TLS"},
	} {
		if got := l.psql(step[0], step[1]); !strings.Contains(got, step[2]) {
			t.Fatalf("%s: got %q, want %q", step[1], got, step[2])
		}
	}
	defer l.load()()

	// A forbidden spec is reported, and the service keeps running.
	l.apply(strings.NewReplacer("/usr/bin/touch, {dir}/out/probe", "/bin/mkdir, {dir}/out/forbidden", "env_file:", "os_user: root, env_file:").Replace(service))
	l.until("does not allow the program /bin/mkdir", func() string { return l.cli("group", "describe", "web") })
	if out, err := l.Command("forestall", "group", "restart", "web", "--yes", "--reason", "test").CombinedOutput(); err == nil || !strings.Contains(string(out), "does not allow the user root") {
		t.Errorf("a restart as root was not refused: %v\n%s", err, out)
	}

	// The rotation waits for the agent of a standby that verifies its primary, but not for an idle node.
	l.Agents["w1"].Stop(time.Minute)
	l.Agents["n1"].Stop(time.Minute)
	l.must(l.UntilConnected(t.Context(), time.Minute, 1))
	_, err := l.Security.RotateKeys(t.Context(), &pb.RotateKeysRequest{Ca: true, Gossip: true})
	l.must(err)
	time.Sleep(15 * time.Second)
	if status := l.cli("security", "status"); !strings.Contains(status, "the agent on w1") {
		t.Errorf("the rotation does not wait for w1:\n%s", status)
	}
	l.must(l.Agents["w1"].Start())
	l.until("key rotation completed", func() string { return l.cli("events") })
	for _, name := range []string{"ca.crt", "gossip.key"} {
		if now := l.read("trust/s1/" + name); now != l.read("e1/tls/"+name) || strings.Contains(now, l.read("n1/tls/"+name)) {
			t.Errorf("%s was not replaced", name)
		}
	}
	l.must(l.Agents["n1"].Start())
	for _, name := range []string{"ca.crt", "gossip.key"} {
		l.until(l.read("trust/s1/"+name), func() string { return l.read("n1/tls/" + name) })
	}
	l.until(l.read("e1/workload/server.pem"), func() string { return l.read("e1/resources/orders-1/run/server.pem") })

	l.awaitStandby()
	l.cli("group", "switchover", "orders", "--reason", "test")
	l.awaitStandby()
	if got := l.psql(l.url("postgres"), "SHOW cluster_name"); strings.Contains(got, "orders-1") {
		t.Errorf("the primary is still %s", got)
	}

	if _, err := os.Stat(l.Dir + "/out/forbidden"); err == nil {
		t.Error("a forbidden probe has run")
	}
	if audit := l.cli("audit", "export"); !strings.Contains(audit, `"actor":"admin","action":"RotateKeys"`) ||
		strings.Contains(audit+l.cli("events", "-o", "json")+l.read("e1.log")+l.read("w1.log")+l.read("s1.log"), secret) {
		t.Errorf("the rotation is not in the audit log, or a secret was logged:\n%s", audit)
	}
	t.Log(l.cli("audit", "list", "--actor", "admin", "--limit", "8"))
}
