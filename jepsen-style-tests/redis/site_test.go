//go:build smoke

package redis

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

var bin = flag.String("bin", "../../bin", "directory of the programs under test")

func TestMain(m *testing.M) {
	host.First()
	os.Exit(m.Run())
}

const (
	group  = "queue"
	router = "router" // the node that clients connect to
)

// site is a cluster with one Redis group. Each node is alone in the environment of the same name.
type site struct {
	*localcluster.Cluster
	t        *testing.T
	dir      string
	lan      *lan.Switch
	hosts    map[string]*host.Host
	added    int // acknowledged members of the set
	lastLost int // the last member that losePower added
}

// newSite starts the primary on the first node, and a replica on each other one.
func newSite(t *testing.T, servers int, policy string, nodes ...string) *site {
	need.Root(t, "to create namespaces")
	need.Program(t, "/usr/bin/redis-server")
	s := &site{t: t, lan: lan.New(1), hosts: map[string]*host.Host{}}
	programs, err := filepath.Abs(*bin)
	s.check(err)
	dir, remove, err := host.Workplace()
	s.check(err)
	s.dir = dir
	t.Cleanup(func() {
		for _, h := range s.hosts {
			if err := h.Scrap(); err != nil {
				t.Error(err)
			}
		}
		s.lan.Close()
		s.check(remove())
	})
	s.boot(localcluster.Operator)
	for i := range servers {
		s.boot(fmt.Sprint("s", i+1))
	}
	s.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{Bin: programs, Dir: dir, Servers: servers, On: func(name string) localcluster.Host { return s.hosts[name] }})
	s.check(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.cli("group", "describe", group, "--verbose"), s.cli("explain", group), s.cli("events", "--group", group))
		}
		_ = s.Close()
	})
	for _, name := range append(nodes, router) {
		s.addNode(name)
	}
	for _, name := range []string{"admin", "clients"} {
		s.check(os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600))
	}
	s.apply(policy, "", nodes...)
	s.awaitReplicas(len(nodes) - 1)
	return s
}

func (s *site) addNode(name string) {
	s.boot(name)
	s.check(s.AddEnvironment(s.t.Context(), name))
	s.check(s.StartAgent(s.t.Context(), name, name))
}

func (s *site) apply(policy, settings string, nodes ...string) {
	spec := fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: database
driver: redis
home: %s
redis: {password_file: %s/admin, client_password_file: %[3]s/clients, settings: {%s}}
listen: {address: %q, nodes: [router]}
policy: {autonomy: auto, prediction: "off", %s}
standbys: [`, group, nodes[0], s.dir, settings, s.front(), policy)
	for _, name := range nodes[1:] {
		spec += fmt.Sprintf("{environment: %s, when: {always: true}}, ", name)
	}
	file := filepath.Join(s.dir, group+".yaml")
	s.check(os.WriteFile(file, []byte(spec+"]"), 0o600))
	if out := s.cli("group", "apply", "-f", file); strings.Contains(out, "exit status") {
		s.t.Fatal(out)
	}
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) boot(name string) {
	s.hosts[name] = &host.Host{Name: name, Port: len(s.hosts) + 1, LAN: s.lan, Home: filepath.Join(s.dir, name), Size: 1 << 30}
	s.check(s.hosts[name].Boot())
}

// cut drops or restores all packets of a node.
func (s *site) cut(node string, cut bool) {
	for name, other := range s.hosts {
		if name != node {
			s.lan.Set(s.hosts[node].Port, other.Port, lan.Link{Cut: cut})
			s.lan.Set(other.Port, s.hosts[node].Port, lan.Link{Cut: cut})
		}
	}
}

// lose ends all processes of a node without closing their connections.
func (s *site) lose(node string) {
	s.cut(node, true)
	s.check(s.hosts[node].Crash())
	s.Agents[node].Kill() // waits for the process that ended with the host
}

// bringBack boots a lost node, changes its disk, and starts its agent.
func (s *site) bringBack(node string, changes ...func()) {
	s.check(s.hosts[node].Boot())
	for _, change := range changes {
		change()
	}
	s.cut(node, false)
	s.check(s.Agents[node].Start())
}

// cli returns the output of a command, and any error.
func (s *site) cli(args ...string) string {
	var out bytes.Buffer
	cmd := s.Command("forestall", args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/", &out, &out
	err := s.hosts[localcluster.Operator].Start(cmd.Start)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		fmt.Fprintln(&out, err)
	}
	return out.String()
}

// until repeats attempt until it succeeds. Its limit allows for a busy machine.
func (s *site) until(what string, attempt func() error) {
	s.t.Helper()
	for began, ticks := time.Now(), time.Tick(300*time.Millisecond); ; <-ticks {
		err := attempt()
		if err == nil {
			s.t.Logf("after %v: %s", time.Since(began).Round(100*time.Millisecond), what)
			return
		}
		if time.Since(began) > 90*time.Second {
			s.t.Fatalf("timed out waiting until %s: %v", what, err)
		}
	}
}

// wantKept checks how many snapshots the nodes keep. Each must have the lost members, and be reported.
func (s *site) wantKept(want int) {
	s.t.Helper()
	var files []string
	for _, h := range s.hosts {
		found, _ := filepath.Glob(h.Path("resources/_kept/*/*/dump.rdb"))
		files = append(files, found...)
	}
	if len(files) != want {
		s.t.Fatalf("kept %v, want %d snapshots", files, want)
	}
	for _, file := range files {
		if data, err := os.ReadFile(file); !bytes.Contains(data, fmt.Append(nil, "member-", s.lastLost)) {
			s.t.Errorf("%s lacks member %d: %v", file, s.lastLost, err)
		}
		s.until("the kept files are reported", func() error {
			if out := s.cli("group", "describe", group); !strings.Contains(out, "_kept") {
				return fmt.Errorf("got %s", out)
			}
			return nil
		})
	}
}

func (s *site) front() string { return s.hosts[router].Address() + ":6380" }

// do sends commands through the router in one session, and returns the last response.
func (s *site) do(commands ...string) (reply any, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	nc, err := s.hosts[localcluster.Operator].Dial(ctx, "tcp", s.front())
	if err != nil {
		return nil, err
	}
	c, err := resp.Login(ctx, nc, "default", "clients")
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for _, command := range commands {
		if reply, err = c.Do(ctx, strings.Fields(command)...); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// add adds members to the set, and waits for the given number of replicas to confirm them.
func (s *site) add(members, replicas int) error {
	var commands []string
	for i := range members {
		commands = append(commands, fmt.Sprint("SADD set member-", s.added+i))
	}
	reply, err := s.do(append(commands, fmt.Sprintf("WAIT %d 3000", replicas))...)
	if n, _ := reply.(int64); err != nil || int(n) < replicas {
		return fmt.Errorf("%d replicas confirmed the write: %v", n, err)
	}
	s.added += members
	return nil
}

// awaitReplicas waits until n standbys have been ready for several status checks, and confirm a write.
func (s *site) awaitReplicas(n int) {
	s.t.Helper()
	since := time.Now()
	s.until("the replicas are ready", func() error {
		r, err := s.GetGroup(s.t.Context(), &forestallpb.GetGroupRequest{Id: group})
		ready := 0
		for _, m := range r.GetGroup().GetResources() {
			if m.GetRole() == "standby" && m.GetReadyAt() != nil {
				ready++
			}
		}
		if ready < n || r.GetGroup().GetOperation() != "" {
			since = time.Now()
		}
		if time.Since(since) < 3*time.Second {
			return fmt.Errorf("%d are ready: %v", ready, err)
		}
		return s.add(1, n)
	})
}

// wantMembers waits for a primary, and checks the size of the set.
func (s *site) wantMembers(want int) {
	s.t.Helper()
	var got any
	s.until("a primary accepts writes", func() (err error) {
		got, err = s.do("SET k v", "SCARD set")
		return err
	})
	if got != int64(want) {
		s.t.Fatalf("the primary has %v members, want %d", got, want)
	}
}
