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
	"github.com/forestall/forestall/internal/localcluster"
)

// step is one instruction in a guide: a command to run or a file to write.
type step struct {
	section string
	file    string // empty if text is a command
	text    string
	output  string // the text block that follows the command, if any
}

var fileName = regexp.MustCompile("`([a-z]+\\.yaml)`")

// readManual returns the indented blocks of a Markdown page, in order. A block that begins
// with "schema:" is a file, named by the last `NAME.yaml` before it. In other blocks, each
// line or here-document is a command. Fenced blocks are not steps.
func readManual(t *testing.T, path string) []step {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var steps []step
	section, file, end, fence := "", "", "", ""
	open := false // the next line continues the last step
	for line := range strings.Lines(string(data)) {
		line = strings.TrimRight(line, "\n")
		code, indented := strings.CutPrefix(line, "    ")
		switch {
		case strings.HasPrefix(line, "```"):
			fence = line[3:] // the language, which the closing line lacks
		case fence == "text" && len(steps) > 0:
			steps[len(steps)-1].output += line + "\n"
		case fence != "":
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
			steps = append(steps, step{section: section, file: file, text: code + "\n"})
			open, end = true, "" // a file continues to the end of the block
		default:
			steps = append(steps, step{section: section, text: code + "\n"})
			if _, word, ok := strings.Cut(code, "<<"); ok {
				open, end = true, strings.Trim(word, "'\"")
			}
		}
	}
	return steps
}

// guideRunner runs a guide's steps for each host in turn. It substitutes loopback addresses
// and keeps all hosts' files under one directory.
type guideRunner struct {
	t       *testing.T
	dir     string
	bin     string
	exports string
	ports   map[string]string // loopback address for each address in the guide
	daemons map[string]*local.Process
}

// The hosts in the guide, including those that it sets up by analogy.
var (
	serverHosts = []string{"s1", "s2", "s3"}
	agentHosts  = []string{"e1", "w1"}
	environment = map[string]string{"e1": "east", "w1": "west"}
)

func newGuideRunner(t *testing.T, dir string) *guideRunner {
	r := &guideRunner{t: t, dir: dir, bin: programs(t), ports: map[string]string{}, daemons: map[string]*local.Process{}}
	t.Cleanup(func() {
		c := localcluster.Cluster{Dir: dir}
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

func (r *guideRunner) path(name ...string) string {
	return filepath.Join(append([]string{r.dir}, name...)...)
}

var address = regexp.MustCompile(`(?:10\.0\.\d\.\d+|127\.0\.0\.1)(?::\d+)?`)

// localize replaces the guide's addresses and paths with loopback addresses and the host's
// directories.
func (r *guideRunner) localize(host, text string) string {
	text = address.ReplaceAllStringFunc(text, func(a string) string {
		if !strings.Contains(a, ":") {
			return "127.0.0.1"
		}
		if r.ports[a] == "" {
			r.ports[a] = port(r.t)
		}
		return r.ports[a]
	})
	text = strings.Replace(text, "workload_user: nobody\n", "workload_user: root\n", 1) // the test's directories are private
	return strings.NewReplacer("/var/lib/", r.path(host, "var", "lib")+"/", "/etc/forestall/", r.path(host, "etc", "forestall")+"/", "/usr/local/bin/", r.bin+"/").Replace(text)
}

// forHost adapts a configuration file to a host, where the guide says "with its own id and
// addresses".
func forHost(host, text string) string {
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

// follow runs one step.
func (r *guideRunner) follow(s step) {
	r.t.Helper()
	switch {
	case s.file == "server.yaml":
		r.write(serverHosts, s)
	case s.file == "agent.yaml":
		s.text += "peer: 10.0.1.1:7600\n" // the default port would be shared on one machine
		r.write(agentHosts, s)
	case s.file != "":
		r.t.Fatalf("%s: unknown configuration file %s", s.section, s.file)
	case strings.HasPrefix(s.text, "make build"): // the programs are already built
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

func (r *guideRunner) write(hosts []string, s step) {
	for _, h := range hosts {
		if err := os.WriteFile(r.path(h, s.file), []byte(r.localize(h, forHost(h, s.text))), 0o600); err != nil {
			r.t.Fatal(err)
		}
	}
}

// daemon starts a program on each host. With -check-config, it waits for the program to exit
// successfully.
func (r *guideRunner) daemon(hosts []string, text string) {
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
		if code, err := p.Wait(20 * time.Second); code != 0 || err != nil || p.Output() != "ok\n" {
			r.t.Fatalf("%s on %s: exit %d, %v: %s", strings.TrimSpace(text), h, code, err, p.Output())
		}
	}
}

// shell runs a command in a host's directory and returns its standard output.
func (r *guideRunner) shell(host, text string) string {
	r.t.Helper()
	cmd := exec.Command("bash", "-ec", r.localize(host, r.exports+text))
	cmd.Dir = r.path(host)
	return must(r.t, cmd)
}

// try is like shell, for commands on the operator's workstation that may fail.
func (r *guideRunner) try(format string, args ...any) result {
	cmd := exec.Command("bash", "-ec", r.localize("you", r.exports+fmt.Sprintf(format, args...)))
	cmd.Dir = r.path("you")
	return run(r.t, cmd)
}
