//go:build smoke

package security

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/pgtest"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

var mysqld = flag.String("mysqld", "/usr/sbin/mariadbd", "the server program of the MySQL group")

const marker, ownSecret = "m4rk3r", "battery-staple"

// engine is a database, with its standard command-line client.
type engine struct {
	name, section, tlsField string
	client                  []string // followed by a statement
	create, insert, count   string
}

func engines() []engine {
	const create, insert, count = "CREATE TABLE t (v varchar(20))", "INSERT INTO t VALUES ('" + marker + "%d')", "SELECT count(*) FROM t"
	return []engine{
		{
			"postgres", "bin_dir: " + pgtest.BinDir() + ", settings: {shared_buffers: 16MB}", "tls",
			[]string{"psql", "postgres://app:" + secret + "@127.0.0.1:7000/app", "-XAtwc"},
			create, insert, count,
		},
		{
			"mysql", "server: " + *mysqld + ", port: 3306", "tls",
			[]string{"mariadb", "--no-defaults", "-h127.0.0.1", "-P7000", "-uapp", "-p" + secret, "-BN", "app", "-e"},
			create, insert, count,
		},
		{
			"redis", "port: 6379", "replication_tls",
			[]string{"sh", "-c", `redis-cli -e -p 7000 --no-auth-warning -a ` + secret + ` $0`},
			"PING", "RPUSH t " + marker + "%d", "LLEN t",
		},
	}
}

// site has a server, the database hosts e1 and w1, and the router's host a1, each in its own network namespace.
type site struct {
	*localcluster.Cluster
	engine
	t       testing.TB
	hosts   map[string]*host.Host
	seen    atomic.Int64 // the TCP segments between e1 and w1 that had the marker
	passed  atomic.Int64 // the bytes between them
	written atomic.Int64
	leaks   sync.Map // describes each path between any two hosts that had the marker or a password
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func newSite(t testing.TB, e engine) *site {
	need.Root(t, "to create namespaces")
	s, network := &site{engine: e, t: t, hosts: map[string]*host.Host{}}, lan.New(1)
	bin, err := filepath.Abs("../../bin")
	s.must(err)
	dir, remove, err := host.Workplace()
	s.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := exec.Command("sh", "-c", `tail -n 25 "$0"/[ew]1.log`, dir).CombinedOutput()
			state, _ := s.run(localcluster.Operator, s.Command("forestall", "group", "describe", "db"))
			t.Logf("%s\n%s", logs, state)
		}
		err := s.Close()
		for _, h := range s.hosts {
			err = errors.Join(err, h.Scrap())
		}
		network.Close()
		s.must(errors.Join(err, remove()))
	})
	for i, name := range []string{"s1", "e1", "w1", "a1", localcluster.Operator} {
		s.hosts[name] = &host.Host{Name: name, Port: i + 1, LAN: network, Home: filepath.Join(dir, name)}
		s.must(s.hosts[name].Boot())
	}
	databases := map[string]bool{s.hosts["e1"].Address(): true, s.hosts["w1"].Address(): true}
	network.Filter(func(p lan.Segment) bool {
		for _, word := range []string{marker, secret, ownSecret} {
			if bytes.Contains(p.Payload, []byte(word)) {
				s.leaks.Store(fmt.Sprintf("%s from %s to %s", word, p.From.Addr(), p.To.Addr()), true)
			}
		}
		if databases[p.From.Addr().String()] && databases[p.To.Addr().String()] {
			if s.passed.Add(int64(len(p.Payload))); bytes.Contains(p.Payload, []byte(marker)) {
				s.seen.Add(1)
			}
		}
		return true
	})
	s.must(errors.Join(os.WriteFile(dir+"/own", []byte(ownSecret), 0o600), os.WriteFile(dir+"/app", []byte(secret), 0o600)))
	s.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{
		Bin: bin, Dir: dir, Servers: 1, Environments: []string{"east", "west", "apps"}, Agents: map[string]string{"e1": "east", "w1": "west", "a1": "apps"},
		On: func(name string) localcluster.Host { return s.hosts[name] },
	})
	s.must(err)
	return s
}

func (s *site) run(on string, cmd *exec.Cmd) (string, error) {
	var out bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/", &out, &out
	err := s.hosts[on].Start(cmd.Start)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%v: %w: %s", cmd.Args, err, &out)
	}
	return strings.TrimSpace(out.String()), err
}

func (s *site) cli(args ...string) string {
	s.t.Helper()
	out, err := s.run(localcluster.Operator, s.Command("forestall", append(args, "--yes")...))
	s.must(err)
	return out
}

func (s *site) query(statement string) (string, error) {
	return s.run("a1", exec.Command(s.client[0], append(s.client[1:], statement)...))
}

// apply applies the group's spec, with more fields in the driver's section.
func (s *site) apply(more string, standby bool) {
	s.t.Helper()
	text := fmt.Sprintf("schema: forestall.group/v1\nid: db\nkind: database\ndriver: %s\nhome: east\n%[1]s: {%s, password_file: %s/own, client_password_file: %[3]s/app%s}\n"+
		"policy: {autonomy: auto, autonomy_for: {failover: auto}, failback: {mode: never}, prediction: \"off\", drill_age: 0s}\n", s.name, s.section, s.Dir, more)
	if text += `listen: {address: "127.0.0.1:7000", nodes: [a1]`; s.name == "postgres" {
		text += ", protocol: postgres"
	}
	if text += "}\n"; standby {
		text += "standbys: [{environment: west, when: {always: true}}]\n"
	}
	s.must(os.WriteFile(s.Dir+"/db.yaml", []byte(text), 0o600))
	s.cli("group", "apply", "-f", s.Dir+"/db.yaml", "--wait")
}

func (s *site) until(what string, ok func() (bool, error)) {
	s.t.Helper()
	s.must(local.Until(s.t.Context(), 90*time.Second, what, func(context.Context) (bool, error) { return ok() }))
}

func (s *site) group() *pb.Group {
	r, _ := s.GetGroup(s.t.Context(), &pb.GetGroupRequest{Id: "db"})
	return r.GetGroup()
}

// awaitPair waits until the primary is on the given node, and has a standby.
func (s *site) awaitPair(primary string) {
	s.t.Helper()
	s.until("a protected pair with the primary on "+primary, func() (bool, error) {
		g, on := s.group(), ""
		for _, r := range g.GetResources() {
			if r.GetRole() == string(forestall.RoleWriter) {
				on = r.GetNode()
			}
		}
		return on == primary && g.GetOperation() == "" && g.GetProtection().GetState() == string(forestall.Protected), fmt.Errorf("%v", g.GetProtection())
	})
}

func (s *site) createTable() {
	s.t.Helper()
	s.until("the application's database", func() (bool, error) { _, err := s.query(s.create); return err == nil, err })
}

func (s *site) write() error {
	_, err := s.query(fmt.Sprintf(s.insert, s.written.Load()))
	if err == nil {
		s.written.Add(1)
	}
	return err
}

// writeRows writes rows after a move, and checks that the primary has all earlier ones.
func (s *site) writeRows() {
	s.t.Helper()
	s.until("a write", func() (bool, error) { err := s.write(); return err == nil, err })
	for range 10 {
		s.must(s.write())
	}
	if got, err := s.query(s.count); err != nil || got != fmt.Sprint(s.written.Load()) {
		s.t.Fatalf("%d rows were written, and the primary has %s: %v", s.written.Load(), got, err)
	}
	time.Sleep(time.Second) // for an asynchronous standby
}

// underLoad calls f while a client writes on new connections. No write may fail.
func (s *site) underLoad(f func()) {
	var done atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; !done.Load(); time.Sleep(50 * time.Millisecond) {
			if err := s.write(); err != nil {
				s.t.Error(err)
			}
		}
	})
	defer wg.Wait()
	defer done.Store(true)
	f()
}

func (s *site) reboot(node string, meanwhile func()) {
	s.must(s.hosts[node].Crash())
	s.Agents[node].Kill()
	meanwhile()
	s.must(errors.Join(s.hosts[node].Boot(), s.Agents[node].Start()))
}

func (s *site) wantNoMarker(during string) {
	s.t.Helper()
	if n, size := s.seen.Swap(0), s.passed.Swap(0); n > 0 || size == 0 {
		s.t.Errorf("%s: %d segments have the marker, in %d bytes between the database hosts", during, n, size)
	}
}

func eachEngine(t *testing.T, test func(*site)) {
	for _, e := range engines() {
		t.Run(e.name, func(t *testing.T) {
			t.Parallel()
			test(newSite(t, e))
		})
	}
}

func TestNewGroupsReplicateOverVerifiedTLS(t *testing.T) {
	eachEngine(t, func(s *site) {
		s.apply("", false)
		s.createTable()
		s.writeRows()
		s.apply("", true)
		s.awaitPair("e1")
		s.wantNoMarker("the copy")
		s.writeRows()
		s.wantNoMarker("replication")
		if paths := strings.Join(s.group().GetUnencrypted(), "; "); strings.Contains(paths, "replication") {
			s.t.Errorf("not encrypted: %s", paths)
		}

		s.underLoad(func() {
			s.cli("security", "rotate")
			time.Sleep(7 * time.Second) // until the next reload of the servers
		})
		s.cli("group", "switchover", "db")
		s.awaitPair("w1")
		s.writeRows()
		s.wantNoMarker("a rotation and a switchover")

		s.reboot("w1", s.writeRows)
		s.awaitPair("e1")
		s.writeRows()
		s.wantNoMarker("a failover and a rejoin")
		for leak := range s.leaks.Range {
			s.t.Errorf("the network carried %s", leak)
		}
		s.wantUnencryptedClientRejected()
		if text := s.cli("group", "describe", "db"); strings.Contains(text, "overrid") || strings.Contains(text, "pending") {
			s.t.Errorf("the driver reports its own settings:\n%s", text)
		}

		s.reboot("w1", func() { s.replaceCertificate("e1") })
		s.until("the standby to reject its source", func() (bool, error) {
			text := s.cli("group", "describe", "db", "--verbose")
			return strings.Contains(text, "unknown authority") || strings.Contains(text, "certificate verify failed"), errors.New(text)
		})
		for range 10 {
			if time.Sleep(time.Second); s.group().GetProtection().GetState() == string(forestall.Protected) {
				s.t.Fatal("the standby replicates from a source with another cluster's certificate")
			}
		}
	})
}

// wantUnencryptedClientRejected connects directly to the primary on e1.
func (s *site) wantUnencryptedClientRejected() {
	for _, r := range s.group().GetResources() {
		host, port, _ := net.SplitHostPort(r.GetAddress())
		var client *exec.Cmd
		switch {
		case r.GetNode() != "e1":
			continue
		case s.name == "postgres":
			client = exec.Command("psql", "postgres://app:"+secret+"@"+r.GetAddress()+"/app?sslmode=disable", "-Xwc", "SELECT 1")
		case s.name == "mysql":
			client = exec.Command("mariadb", "--no-defaults", "--skip-ssl", "-h"+host, "-P"+port, "-uapp", "-p"+secret, "-e", "SELECT 1")
		default:
			return
		}
		if _, err := s.run("a1", client); !regexp.MustCompile(`no encryption|insecure transport|Access denied`).MatchString(fmt.Sprint(err)) {
			s.t.Errorf("a direct client without TLS: %v", err)
		}
	}
}

// replaceCertificate gives a node's databases a certificate for its address from another cluster of the same name.
func (s *site) replaceCertificate(node string) {
	other, err := tlsx.NewCA("smoke")
	s.must(err)
	key, request, err := tlsx.NewRequest(tlsx.Identity{Role: "workload", Name: node})
	s.must(err)
	certificate, err := other.IssueWorkload(request, s.hosts[node].Address())
	s.must(err)
	s.must(os.WriteFile(tlsx.WorkloadIn(s.hosts[node].Path()).PairFile(), append(certificate, key...), 0o600)) // the agent would undo a change of its CAs
	time.Sleep(7 * time.Second)
}

// The first part also shows that the capture finds unencrypted rows.
func TestStoredGroupSwitchesToTLSWithoutDowntime(t *testing.T) {
	eachEngine(t, func(s *site) {
		mariaDB := s.name == "mysql" && strings.Contains(*mysqld, "maria")
		s.apply(", "+s.tlsField+": disable", true)
		s.awaitPair("e1")
		s.createTable()
		if s.writeRows(); s.seen.Load() == 0 && (mariaDB || s.name != "mysql") { // MySQL creates a certificate itself
			s.t.Error("the capture finds no marker without TLS")
		}
		for _, text := range []string{s.cli("group", "describe", "db"), s.cli("doctor")} {
			if !strings.Contains(text, "encrypted  replication") && !strings.Contains(text, "not encrypted: replication") {
				s.t.Errorf("replication is not named:\n%s", text)
			}
		}

		s.underLoad(func() {
			s.apply(", "+s.tlsField+": issued", true)
			time.Sleep(12 * time.Second)
		})
		primary := "e1"
		if mariaDB {
			if text := s.cli("group", "describe", "db"); !strings.Contains(text, "until the servers have been restarted") {
				s.t.Errorf("the restart is not named:\n%s", text)
			}
			s.cli("group", "restart", "db", "--from", "db-2")
			s.awaitPair("e1")
			s.cli("group", "switchover", "db")
			primary = "w1"
		}
		s.awaitPair(primary)
		s.seen.Store(0)
		s.writeRows()
		s.wantNoMarker("replication")

		s.underLoad(func() {
			s.apply(", "+s.tlsField+": disable", true)
			time.Sleep(12 * time.Second)
		})
		s.awaitPair(primary)
		s.cli("group", "switchover", "db")
		s.writeRows()
	})
}

func TestRedisGroupReportsAReplicasBlockedTLSPort(t *testing.T) {
	s := newSite(t, engines()[2])
	blocked := s.hosts["w1"].Address() + ":16379"
	s.hosts["w1"].LAN.Filter(func(p lan.Segment) bool { return p.To.String() != blocked })
	s.apply("", false)
	s.cli("group", "standby", "add", "db", "--environment", "west", "--detach")
	s.until("the report", func() (bool, error) {
		text := s.cli("group", "describe", "db")
		return strings.Contains(text, blocked), errors.New(text)
	})
}

// The first apply stands for a spec from an earlier release.
func TestStoredRedisGroupIsEncryptedOnceItsPortsAreReachable(t *testing.T) {
	t.Parallel()
	s := newSite(t, engines()[2])
	s.apply(", replication_tls: disable", true)
	s.awaitPair("e1")
	var open atomic.Bool
	blocked := s.hosts["w1"].Address() + ":16379"
	s.hosts["w1"].LAN.Filter(func(p lan.Segment) bool { return open.Load() || p.To.String() != blocked })
	s.underLoad(func() {
		s.apply("", true)
		s.until("the alert", func() (bool, error) {
			text := s.cli("status")
			return strings.Contains(text, "InsecureDefault") && strings.Contains(text, blocked), errors.New(text)
		})
		open.Store(true)
		s.until("encrypted replication", func() (bool, error) {
			return s.group().GetSpec().GetRedis().GetReplicationTls() == forestall.TLSIssued, nil
		})
		s.until("encrypted routing", func() (bool, error) {
			return len(s.group().GetUnencrypted()) == 0, fmt.Errorf("%v", s.group().GetUnencrypted())
		})
		time.Sleep(2 * time.Second)
	})
	s.awaitPair("e1")
	s.writeRows()
}
