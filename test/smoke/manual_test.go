//go:build smoke

package smoke

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// step is one thing that the manual tells its reader to do: to run a command, or
// to write a file.
type step struct {
	section string
	file    string // empty: text is a command
	text    string
}

var fileName = regexp.MustCompile("`([a-z]+\\.yaml)`")

// readManual takes the indented blocks out of a Markdown page, in order. A block
// that begins with its schema is a file, named by the last `NAME.yaml` before it;
// all else are commands, one a line, here-documents whole.
func readManual(t *testing.T, path string) []step {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var steps []step
	section, file, end := "", "", ""
	open := false // the last step goes on
	for line := range strings.Lines(string(data)) {
		line = strings.TrimRight(line, "\n")
		code, indented := strings.CutPrefix(line, "    ")
		switch {
		case !indented:
			open = false
			if strings.HasPrefix(line, "## ") {
				section = line
			}
			for _, m := range fileName.FindAllStringSubmatch(line, -1) {
				file = m[1]
			}
		case open:
			steps[len(steps)-1].text += code + "\n"
			open = code != end
		case strings.HasPrefix(code, "schema: "):
			steps = append(steps, step{section, file, code + "\n"})
			open, end = true, "" // to the end of the block
		default:
			steps = append(steps, step{section, "", code + "\n"})
			if _, word, ok := strings.Cut(code, "<<"); ok {
				open, end = true, strings.Trim(word, "'\"")
			}
		}
	}
	return steps
}

// reader is someone who does what the manual says, for each host in turn, with
// other addresses and below one directory.
type reader struct {
	t       *testing.T
	dir     string
	bin     string
	exports string
	ports   map[string]string // of the manual's addresses
	daemons map[string]*local.Process
}

// The manual's hosts: those it names, and those it says are like them.
var (
	serverHosts = []string{"s1", "s2", "s3"}
	agentHosts  = []string{"e1", "w1"}
	environment = map[string]string{"e1": "east", "w1": "west"}
)

func newReader(t *testing.T, dir string) *reader {
	r := &reader{t: t, dir: dir, bin: programs(t), ports: map[string]string{}, daemons: map[string]*local.Process{}}
	t.Cleanup(func() {
		c := cluster.Cluster{Dir: dir}
		for _, p := range r.daemons {
			c.Servers = append(c.Servers, p)
		}
		c.Down()
	})
	for _, d := range append([]string{"you"}, append(serverHosts, agentHosts...)...) {
		if err := os.MkdirAll(filepath.Join(dir, d, "etc", "forestall"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(r.bin, r.path("you", "bin")); err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *reader) path(name ...string) string {
	return filepath.Join(append([]string{r.dir}, name...)...)
}

var address = regexp.MustCompile(`(?:10\.0\.\d\.\d+|127\.0\.0\.1)(?::\d+)?`)

// here puts this machine's addresses and a host's directories into the text.
func (r *reader) here(host, text string) string {
	text = address.ReplaceAllStringFunc(text, func(a string) string {
		if !strings.Contains(a, ":") {
			return "127.0.0.1"
		}
		if r.ports[a] == "" {
			r.ports[a] = port(r.t)
		}
		return r.ports[a]
	})
	text = strings.Replace(text, "workload_user: nobody\n", "", 1) // the test's directories are private
	return strings.NewReplacer("/var/lib/", r.path(host, "var", "lib")+"/", "/etc/forestall/", r.path(host, "etc", "forestall")+"/", "/usr/local/bin/", r.bin+"/").Replace(text)
}

// own is what "with its own id and addresses" makes of a file.
func own(host, text string) string {
	n := host[len(host)-1:]
	if host == "w1" {
		n = "2"
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		switch key, _, _ := strings.Cut(line, ":"); key {
		case "id", "node":
			line = key + ": " + host + "\n"
		case "listen", "gossip", "peer", "address":
			line = regexp.MustCompile(`(10\.0\.\d)\.1`).ReplaceAllString(line, "${1}."+n)
		}
		out.WriteString(line)
	}
	return out.String()
}

// follow does one step.
func (r *reader) follow(s step) {
	r.t.Helper()
	switch {
	case s.file == "server.yaml":
		r.write(serverHosts, s)
	case s.file == "agent.yaml":
		s.text += "peer: 10.0.1.1:7600\n" // the default port would be shared on one machine
		r.write(agentHosts, s)
	case s.file != "":
		r.t.Fatalf("%s: whose file is %s?", s.section, s.file)
	case strings.HasPrefix(s.text, "make build"): // done: programs found them
	case strings.HasPrefix(s.text, "export "):
		r.exports += s.text
		r.shell("you", s.text)
	case strings.HasPrefix(s.text, "forestall-server init"):
		r.shell("you", s.text)
		for _, h := range serverHosts {
			must(r.t, exec.Command("cp", "-a", r.path("you", "trust", h), r.path(h, "etc", "forestall", "tls")))
		}
	case strings.HasPrefix(s.text, "forestall-server -config"):
		r.daemon(serverHosts, s.text)
	case strings.HasPrefix(s.text, "forestall-agent -config"):
		r.daemon(agentHosts, s.text)
	case strings.HasPrefix(s.text, "forestall token create"):
		for _, h := range agentHosts {
			r.shell("you", strings.ReplaceAll(s.text, "east", environment[h]))
			if err := os.Rename(r.path("you", "join-token"), r.path(h, "etc", "forestall", "join-token")); err != nil {
				r.t.Fatal(err)
			}
		}
	default:
		r.shell("you", s.text)
	}
}

func (r *reader) write(hosts []string, s step) {
	for _, h := range hosts {
		if err := os.WriteFile(r.path(h, s.file), []byte(r.here(h, own(h, s.text))), 0o600); err != nil {
			r.t.Fatal(err)
		}
	}
}

// daemon runs a program on each host: to its end to check the file, else for good.
func (r *reader) daemon(hosts []string, text string) {
	r.t.Helper()
	args := strings.Fields(text)
	for _, h := range hosts {
		p := &local.Process{Name: h, Args: append([]string{filepath.Join(r.bin, args[0])}, args[1:]...), Dir: r.path(h), Log: r.path(h + ".log")}
		if strings.HasSuffix(strings.TrimSpace(text), "-check-config") {
			p.Log = r.path(h + ".check")
		}
		if err := p.Start(); err != nil {
			r.t.Fatal(err)
		}
		if p.Log == r.path(h+".log") {
			r.daemons[h] = p
			continue
		}
		if code, err := p.Wait(20 * time.Second); code != 0 || err != nil || p.Said() != "ok\n" {
			r.t.Fatalf("%s on %s: exit %d, %v: %s", strings.TrimSpace(text), h, code, err, p.Said())
		}
	}
}

// shell runs a command at your place and returns what it printed.
func (r *reader) shell(host, text string) string {
	r.t.Helper()
	cmd := exec.Command("bash", "-ec", r.here(host, r.exports+text))
	cmd.Dir = r.path(host)
	return must(r.t, cmd)
}

// try is shell for commands that may fail.
func (r *reader) try(format string, args ...any) result {
	cmd := exec.Command("bash", "-ec", r.here("you", r.exports+fmt.Sprintf(format, args...)))
	cmd.Dir = r.path("you")
	return run(r.t, cmd)
}
