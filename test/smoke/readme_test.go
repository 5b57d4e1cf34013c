//go:build smoke

package smoke

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/host/local"
)

// TestReadme does with a first group what README.md tells a newcomer to do, line
// by line; but nobody asks it whether it is sure, and it does not stay for the
// minutes of a default canary: it cancels that switchover.
func TestReadme(t *testing.T) {
	t.Parallel()
	r := newReader(t, temporary(t))
	steps := readManual(t, "../../README.md")
	done := 0
	for _, s := range steps {
		if s.section != "## Quick start" {
			continue
		}
		done++
		command, _, _ := strings.Cut(s.text, " #")
		switch {
		case strings.HasPrefix(command, "bin/forestall dev --serve"):
			r.serves(command)
		case strings.HasPrefix(command, "cat > web.yaml"):
			web := httptest.NewServer(http.FileServer(http.Dir(t.TempDir())))
			t.Cleanup(web.Close)
			at := web.Listener.Addr().String()
			r.ports[at] = at
			r.shell("you", strings.Replace(s.text, "127.0.0.1:80", at, 1))
		case strings.HasPrefix(command, "curl "):
			if got := r.shell("you", command); !strings.Contains(got, "Directory listing") {
				t.Errorf("the group does not answer as soon as apply --wait says that it is served: %s", got)
			}
		case strings.HasPrefix(command, "bin/forestall group explain"):
			if got := r.shell("you", command); !strings.Contains(got, "reproduces this decision") {
				t.Errorf("explain: %s", got)
			}
		case strings.HasPrefix(command, "bin/forestall group switchover"):
			r.switchesHalfway(command)
		case strings.HasPrefix(command, "bin/forestall group delete"):
			r.shell("you", command+" --yes")
			r.until("an end of all that ran for it", func() bool { return len(local.Workloads(r.dir, "hello")) == 0 })
		default:
			r.follow(s)
		}
	}
	if done < 12 {
		t.Errorf("README.md has %d steps to a first group: was its form changed?", done)
	}
}

// serves starts the cluster that stays and takes the line it prints, which has
// to be all of its standard output.
func (r *reader) serves(command string) {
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
		r.t.Fatalf("this is not one line to paste: %s%s", r.exports, p.Said())
	}
	for _, a := range address.FindAllString(r.exports, -1) {
		r.ports[a] = a // they are of this machine already
	}
}

// switchesHalfway starts the switchover and undoes it when it has begun to move.
func (r *reader) switchesHalfway(command string) {
	r.t.Helper()
	r.shell("you", strings.TrimSpace(command)+" --yes --detach")
	running := func() string { return r.shell("you", "bin/forestall operation list --running") }
	r.until("a canary", func() bool { return strings.Contains(running(), " canary ") })
	if again := r.try("bin/forestall group switchover hello --yes"); again.code != 4 || !strings.Contains(again.errout, "hello-switchover-") {
		r.t.Errorf("a second switchover: exit %d, want 4 and the name of the first: %s", again.code, again.errout)
	}
	id := strings.Fields(strings.Split(running(), "\n")[1])[0]
	r.shell("you", "bin/forestall operation cancel "+id)
	r.until("an end of the undoing", func() bool { return strings.Count(running(), "\n") == 1 })
}
