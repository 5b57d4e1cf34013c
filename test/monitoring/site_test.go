//go:build smoke

package monitoring

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

// site is a cluster with a Prometheus and an Alertmanager.
type site struct {
	*testing.T
	dir, bin                       string
	ports                          []string
	apis                           []string
	prometheus, alertmanager, otlp string // the last is node e1's
	processes                      map[string]*local.Process
}

func newSite(t *testing.T, servers int) *site {
	s := &site{T: t, processes: map[string]*local.Process{}}
	var err error
	s.bin, err = filepath.Abs("../../bin")
	s.check(err)
	s.ports, err = local.Ports(16)
	s.check(err)
	s.dir = testdir.New(t, "monitoring")
	t.Cleanup(func() {
		for name, p := range s.processes {
			if p.Kill(); t.Failed() {
				log := p.Said()
				t.Logf("%s:\n%s", name, log[max(0, len(log)-1500):])
			}
		}
		s.check(local.Until(context.Background(), time.Minute, "exit of all processes", func(context.Context) (bool, error) {
			local.Sweep(s.dir)
			return len(local.Below(s.dir)) == 0, nil
		}))
	})
	s.run("chmod 755 .; install %q shop", filepath.Join(s.bin, "shop"))
	s.prometheus, s.alertmanager, s.otlp = "127.0.0.1:"+s.port(), "127.0.0.1:"+s.port(), "127.0.0.1:"+s.port()
	for i := range servers {
		id, host, port := fmt.Sprint("s", i+1), fmt.Sprint("127.0.0.", i+2), s.port()
		s.apis = append(s.apis, host+":"+port)
		command := "bootstrap -cluster prod"
		if i > 0 {
			command = "join -token $(forestall token create --role server) -servers " + s.apis[0]
		}
		s.run("forestall-server %s -id %[2]s -config %[2]s/server.yaml -data-dir %[2]s/data -address %s -port %s -gossip-port %s", command, id, host, port, s.port())
		s.run("cat >> %s/server.yaml <<'EOF'\n%sEOF", id, s.example("alertmanagers:"))
		s.start(id, filepath.Join(s.bin, "forestall-server"), "-config", id+"/server.yaml")
		s.await(id, s.output("forestall group list >/dev/null && forestall server list"))
	}
	for _, n := range [][3]string{{"e1", "east", s.otlp}, {"w1", "west", ""}} {
		s.run(`forestall environment apply %[2]s --failure-domain %[2]s
			forestall-agent join -node %[1]s -config %[1]s/agent.yaml -data-dir %[1]s/data -token $(forestall token create --environment %[2]s) \
			-otlp=%s -servers %s -address localhost -gossip-port %s -peer-port %s`, n[0], n[1], n[2], s.apis[0], s.port(), s.port())
		s.start(n[0], filepath.Join(s.bin, "forestall-agent"), "-config", n[0]+"/agent.yaml")
	}
	s.run("cp s1/tls/ca.crt forestall-ca.crt\n%s%s", s.example("forestall token create-api prometheus"), s.example("forestall token create-api alertmanager"))
	return s
}

func (s *site) port() string {
	_, port, _ := strings.Cut(s.ports[0], ":")
	s.ports = s.ports[1:]
	return port
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// example returns the manual's code block that starts with prefix, for this site.
func (s *site) example(prefix string) string {
	page, err := os.ReadFile("../../docs/monitoring.md")
	s.check(err)
	block := regexp.MustCompile("(?ms)^```\\w+\n(" + regexp.QuoteMeta(prefix) + ".*?)^```").FindSubmatch(page)
	if block == nil {
		s.Fatalf("the manual has no example that starts with %q", prefix)
	}
	return strings.NewReplacer("/etc/prometheus", s.dir, "s1:7400", s.apis[0], "prometheus:9090", s.prometheus, "alertmanager:9093", s.alertmanager,
		"refresh_interval: 15s", "refresh_interval: 1s").Replace(string(block[1]))
}

func (s *site) write(name, text string) {
	s.check(os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

func (s *site) start(name string, args ...string) {
	s.processes[name] = &local.Process{Name: name, Args: args, Dir: s.dir, Log: filepath.Join(s.dir, name+".log")}
	s.check(s.processes[name].Start())
}

// source reads some state as text.
type source func() (string, error)

func (s *site) output(script string) source {
	return func() (string, error) {
		cmd := exec.CommandContext(s.Context(), "bash", "-ec", "umask 022\n"+script)
		cmd.Dir, cmd.Env = s.dir, []string{"HOME=" + s.dir, "PATH=" + s.bin + ":" + os.Getenv("PATH"), "FORESTALL_ADDR=" + strings.Join(s.apis, ",")}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
}

func (s *site) run(script string, args ...any) string {
	s.Helper()
	out, err := s.output(fmt.Sprintf(script, args...))()
	if err != nil {
		s.Fatalf("%s: %v\n%s", fmt.Sprintf(script, args...), err, out)
	}
	return out
}

func get(address string) source {
	return func() (string, error) {
		res, err := (&http.Client{Timeout: 30 * time.Second}).Get(address)
		if err != nil {
			return "", err
		}
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		return string(body), err
	}
}

func (s *site) query(expression string) source {
	return get("http://" + s.prometheus + "/api/v1/query?query=" + url.QueryEscape(expression))
}

// await waits until read's text matches pattern and contains none of absent.
func (s *site) await(pattern string, read source, absent ...string) (text string) {
	s.Helper()
	poll := time.NewTicker(300 * time.Millisecond)
	defer poll.Stop()
	s.check(local.Until(s.Context(), 2*time.Minute, fmt.Sprintf("%s without %q", pattern, absent), func(context.Context) (_ bool, err error) {
		text, err = read()
		if err == nil && regexp.MustCompile(pattern).MatchString(text) && !slices.ContainsFunc(absent, func(a string) bool { return strings.Contains(text, a) }) {
			return true, nil
		}
		<-poll.C
		return false, fmt.Errorf("last result (error: %v):\n%s", err, text)
	}))
	return text
}
