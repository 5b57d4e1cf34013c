//go:build smoke

package smoke

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/need"
)

// TestTutorials types the tutorials' commands into a shell, on the quick start's cluster. Each
// output that a page shows has a pattern here, which the page and the program must both match.
func TestTutorials(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat(filepath.Join(postgresBin, "postgres")); err != nil {
		need.Missing(t, "PostgreSQL 15 is not installed: make deps")
	}
	r := newGuideRunner(t, tempDir(t))
	if err := os.Chmod(r.dir, 0o711); err != nil { // the user postgres must traverse it
		t.Fatal(err)
	}
	start := readManual(t, "../../docs/tutorials/quick-start.md")
	r.startDevCluster(start[1].text) // the first step builds the programs
	connect := append([]step{{text: r.exports}}, start[2:]...)

	web := httptest.NewServer(http.FileServer(http.Dir(t.TempDir())))
	t.Cleanup(web.Close)
	r.ports["127.0.0.1:80"] = web.Listener.Addr().String()
	leaks := strings.NewReplacer("--seconds 300", "--seconds 150", "--seconds 180", "--seconds 100")
	if os.Getenv("FORESTALL_SMOKE_LONG") != "" {
		leaks = strings.NewReplacer()
	}
	var readers sync.WaitGroup
	defer readers.Wait()
	follow := func(page string, patterns ...string) {
		steps := slices.Concat(connect, readManual(t, "../../docs/"+page+".md"))
		for i := range steps {
			steps[i].text = leaks.Replace(r.localize("you", steps[i].text))
		}
		patterns = append([]string{`west-2 +west .* yes +yes`}, patterns...)
		readers.Go(func() {
			t.Run(page, func(t *testing.T) { openTerminal(t, r).follow(steps, patterns) })
		})
	}

	follow("guides/existing", `state +Active`)
	follow("tutorials/first-forecast",
		`group leaky is ready`,
		`shop ok`,
		`leaky-1 .* too new to tell`,
		`(?s)leaky-1 on \S+ memory data .* limit in about .*Plan: alert only`,
		`leaky-1: score .* cause host`,
		`group leaky deleted`)
	follow("tutorials/predicted-move",
		`group shop is ready`,
		`shop-2 +(Standby|Active) .* west `,
		`switchover +shop +shop-1 +shop-2 +succeeded .* planner`,
		`(?s)activate threshold 80 .* ramp-100 `,
		`"final":true.*"failed":0,`,
		`group shop deleted`)
	r.checkManualOperations()
	readers.Wait() // the last tutorial freezes an agent that the others use
	follow("tutorials/postgresql-failover",
		`group orders is ready`,
		`protection +protected: if east-1 is lost`,
		`INSERT 0 1`,
		`orders-2 +Active +writer`,
		`before the failover\s+after the failover`,
		`(?s)protected: if west-1 is lost.*orders-1 +Standby`,
		`to +orders-1\s+state +succeeded`,
		`group orders deleted`)
}

// terminal is a shell that keeps its variables, directory and background jobs between commands.
type terminal struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Scanner
}

func openTerminal(t *testing.T, r *guideRunner) terminal {
	t.Helper()
	cmd := exec.Command("bash")
	cmd.Dir, cmd.Env = r.path("you"), append(os.Environ(), "TMPDIR="+r.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	limit := time.AfterFunc(10*time.Minute, kill)
	t.Cleanup(func() { limit.Stop(); kill(); _ = cmd.Wait() })
	return terminal{t, in, bufio.NewScanner(out)}
}

// run returns the output of a command, and whether it succeeded.
func (s terminal) run(command string) (string, bool) {
	s.t.Helper()
	const marker = "@exit-status="
	if _, err := fmt.Fprintf(s.in, "{\n%s} </dev/null 2>&1; echo %s$?\n", command, marker); err != nil {
		s.t.Fatal(err)
	}
	var out strings.Builder
	for s.out.Scan() {
		line, status, done := strings.Cut(s.out.Text(), marker)
		out.WriteString(line + "\n")
		if done {
			return out.String(), status == "0"
		}
	}
	s.t.Fatalf("the shell ended (%v) during: %s%s", s.out.Err(), command, &out)
	return "", false
}

// follow runs the steps. Like a reader, it repeats a command until its output is the one shown.
func (s terminal) follow(steps []step, patterns []string) {
	s.t.Helper()
	for _, step := range steps {
		want, deadline := regexp.MustCompile(""), time.Now()
		if step.output != "" {
			if len(patterns) == 0 {
				s.t.Fatalf("no pattern for the output of %s", step.text)
			}
			want, patterns = regexp.MustCompile(patterns[0]), patterns[1:]
			if !want.MatchString(step.output) {
				s.t.Fatalf("the page's output does not match %q:\n%s", want, step.output)
			}
			deadline = deadline.Add(4 * time.Minute)
		}
		out, ok := s.run(step.text)
		for !ok || !want.MatchString(out) {
			if time.Now().After(deadline) {
				s.t.Fatalf("%s: want success and %q from %s%s", step.section, want, step.text, out)
			}
			wait(s.t, time.Second)
			out, ok = s.run(step.text)
		}
		s.t.Logf("$ %s%s", step.text, out)
	}
	if len(patterns) > 0 {
		s.t.Errorf("the page shows no output for %q", patterns)
	}
}

// startDevCluster runs `forestall dev --serve` and reads its export line, which must be its
// only standard output.
func (r *guideRunner) startDevCluster(command string) {
	r.t.Helper()
	out := r.path("you", "exports")
	p := &local.Process{
		Name: "dev", Log: r.path("dev.log"), Dir: r.path("you"), Env: append(os.Environ(), "TMPDIR="+r.dir),
		Args: []string{"bash", "-c", "exec " + strings.TrimSpace(command) + " > " + out},
	}
	if err := p.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.daemons["dev"] = p
	var line []byte
	r.until("a line to paste", func() bool {
		line, _ = os.ReadFile(out)
		return strings.HasSuffix(string(line), "\n")
	})
	r.exports = string(line)
	if strings.Count(r.exports, "\n") != 1 || !strings.HasPrefix(r.exports, "export FORESTALL_ADDR=") {
		r.t.Fatalf("this is not one line to paste: %s%s", r.exports, p.Output())
	}
	for _, a := range address.FindAllString(r.exports, -1) {
		r.ports[a] = a // these addresses need no substitution
	}
}
