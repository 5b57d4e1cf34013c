//go:build smoke

package field

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

func TestMain(m *testing.M) {
	host.First()
	os.Exit(m.Run())
}

const (
	workstation = "workstation" // the operator's
	appHost     = "a1"          // has an agent, but no database
)

var (
	servers      = []string{"s1", "s2", "s3"}
	pairHosts    = []string{"e1", "w1"}
	environments = map[string]string{"e1": "east", "w1": "west", "n1": "north", appHost: "apps"}
	addresses    = map[string]string{
		"s1": "10.0.0.1", "s2": "10.0.0.2", "s3": "10.0.0.3", "e1": "10.0.1.1", "w1": "10.0.1.2", "n1": "10.0.1.3",
		appHost: "10.0.1.9", workstation: "10.0.2.1",
	}
)

// site is the set of hosts. Each has its own disk, /etc, /run, /var/lib and /var/log.
type site struct {
	t        *testing.T
	dir, bin string // dir is shared by all hosts, and is the workstation's working directory
	agents   []string
	hosts    map[string]*host.Host
	daemons  map[string]*local.Process
	exports  string // the workstation's environment variables
}

func newSite(t *testing.T, agents ...string) *site {
	if os.Getuid() != 0 {
		t.Fatal("the field test creates namespaces; run it as root")
	}
	s := &site{t: t, agents: agents, hosts: map[string]*host.Host{}, daemons: map[string]*local.Process{}}
	dir, remove, err := host.Workplace()
	s.check(err)
	s.dir = dir
	s.bin, err = filepath.Abs("../../bin")
	s.check(err)
	network := lan.New(1)
	t.Cleanup(func() {
		if t.Failed() {
			s.keepLogs()
		}
		var err error
		for _, h := range s.hosts {
			err = errors.Join(err, h.Scrap())
		}
		network.Close()
		s.check(errors.Join(err, remove()))
	})
	for _, name := range slices.Concat(servers, agents, []string{workstation}) {
		s.hosts[name] = &host.Host{Name: name, Port: len(s.hosts) + 1, LAN: network, Home: filepath.Join(dir, name), Size: 2 << 30}
		s.boot(name)
	}
	return s
}

func (s *site) boot(name string) {
	h := s.hosts[name]
	s.check(h.Boot())
	s.run(name, `cd %s
		mkdir -p etc work postgresql lib log/postgresql
		mount --bind %s /usr/local/bin
		mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=work /etc
		mkdir -p /etc/forestall /etc/postgresql
		mount --bind postgresql /etc/postgresql
		mount --bind lib /var/lib
		mount --bind log /var/log
		mount -t tmpfs tmpfs /run
		install -d -o postgres -g postgres /run/postgresql /var/lib/postgresql /etc/postgresql
		ip address add %s/16 dev lan0`, h.Home, s.bin, addresses[name])
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

var shellEnv = []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "HOME=/run"}

// try runs a shell script as root on a host and returns its standard output.
func (s *site) try(name, format string, args ...any) (string, error) {
	script := fmt.Sprintf(format, args...)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, "/bin/bash", "-eo", "pipefail", "-c", s.exports+script)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = s.dir, shellEnv, &stdout, &stderr, 5*time.Second
	err := s.hosts[name].Start(cmd.Start)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("on %s: %s: %w\n%s%s", name, script, err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), err
}

func (s *site) run(name, format string, args ...any) string {
	s.t.Helper()
	out, err := s.try(name, format, args...)
	s.check(err)
	return out
}

// until retries f until it returns nil.
func (s *site) until(limit time.Duration, what string, f func() error) {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		if time.Since(began) > limit {
			s.t.Fatalf("waited %s for %s: %v", limit, what, err)
		}
	}
}

var (
	codeBlock  = regexp.MustCompile(`(?m)(?:^    .*\n)+`)
	ownName    = regexp.MustCompile(`(?m)^(id|node): .*`)
	ownAddress = regexp.MustCompile(`(?m)^(listen|gossip|address): [\d.]+`)
)

// install executes the code blocks of the install guide from the certificates to the
// agents, each on the hosts that the guide names.
func (s *site) install() {
	page, err := os.ReadFile("../../docs/guides/install-manual.md")
	s.check(err)
	_, guide, _ := strings.Cut(string(page), "\n## 2.")
	guide, _, _ = strings.Cut(guide, "\n## 6.")
	write := func(hosts []string, file, text string) {
		for _, h := range hosts {
			s.run(h, "cat > /etc/forestall/%s <<'EOF'\n%sEOF", file, ownAddress.ReplaceAllString(ownName.ReplaceAllString(text, "$1: "+h), "$1: "+addresses[h]))
		}
	}
	start := func(hosts []string, text string) {
		for _, h := range hosts {
			s.daemons[h] = &local.Process{Name: h, Args: []string{"/bin/bash", "-ec", "cd /etc/forestall\n" + text}, Env: shellEnv, Log: filepath.Join(s.dir, h+".log"), On: s.hosts[h].Start}
			s.check(s.daemons[h].Start())
		}
	}
	for _, block := range codeBlock.FindAllString(guide, -1) {
		switch block = strings.ReplaceAll("\n"+block, "\n    ", "\n")[1:]; {
		case strings.HasPrefix(block, "schema: forestall.server"):
			write(servers, "server.yaml", block)
		case strings.HasPrefix(block, "schema: forestall.agent"):
			write(s.agents, "agent.yaml", block)
		case strings.HasPrefix(block, "forestall-server -config"):
			start(servers, block)
		case strings.HasPrefix(block, "forestall-agent -config"):
			start(s.agents, block)
		case strings.HasPrefix(block, "forestall-server init"):
			s.run(workstation, "%s", block)
			for _, h := range servers {
				s.run(h, "cp -a trust/%s /etc/forestall/tls", h)
			}
		case strings.HasPrefix(block, "forestall token create"):
			for _, h := range s.agents {
				if !slices.Contains(pairHosts, h) { // the guide has only two environments
					s.run(workstation, "echo '{schema: forestall.environment/v1, id: %[1]s, failure_domain: [eu, %[1]s]}' > %[1]s.yaml; forestall environment apply -f %[1]s.yaml", environments[h])
				}
				s.run(workstation, "%s", strings.ReplaceAll(block, "east", environments[h]))
				s.run(h, "install -m 600 join-token /etc/forestall/join-token")
			}
		case strings.HasPrefix(block, "export "):
			s.exports = block[:strings.Index(block, "\nforestall ")+1]
			s.until(time.Minute, "a leader", func() error { _, err := s.try(workstation, "%s", block); return err })
		default:
			s.run(workstation, "%s", block)
		}
	}
	s.until(time.Minute, "all agents", func() error {
		_, err := s.try(workstation, `test "$(forestall node list -o json | grep -c '"connected": *true')" = %d`, len(s.agents))
		return err
	})
}

// keepLogs prints the group's state and copies all logs to bin/field.
func (s *site) keepLogs() {
	out := filepath.Join(s.bin, "field")
	for name, h := range s.hosts {
		script := fmt.Sprintf("tail -n 500 /var/log/postgresql/* /var/lib/forestall-agent/resources/*/log/stderr > %s/%s-postgres.log", out, name)
		if name == workstation {
			script = "cp *.log " + out + "; forestall group describe db --verbose; forestall explain db --verbose"
		}
		if h.Up() && (name == workstation || environments[name] != "") {
			if text, _ := s.try(name, "set +e; mkdir -p %s; %s", out, script); text != "" { // any of these may be missing
				s.t.Log("\n" + text)
			}
		}
	}
	s.t.Logf("logs are in %s", out)
}
