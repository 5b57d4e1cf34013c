package process

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

// finishOnSIGTERM makes the workload print a line and create the file "finished" some time after
// SIGTERM. A second signal, or a closed pipe, ends it before that.
func finishOnSIGTERM(data string) {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM)
	go func() {
		<-signals
		select {
		case <-signals:
		case <-time.After(500 * time.Millisecond):
			fmt.Println("finished")
			os.WriteFile(filepath.Join(data, "finished"), nil, 0o600)
		}
		os.Exit(0)
	}()
}

func wrappedIn(shell, script string) func(*forestall.ProcessSpec) {
	return func(p *forestall.ProcessSpec) {
		p.Command = append([]string{shell, "-c", script, "wrapper"}, p.Command...)
		p.Env, p.StopGrace = map[string]string{"GRACEFUL": "1"}, forestall.Duration(10*time.Second)
	}
}

func checkFinished(t *testing.T, dir string) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(owned.PlaceOf(dir).Data(), "finished")); err != nil {
		t.Errorf("the work was not finished: %v", err)
	}
	if left := instances(t, dir); len(left) > 0 {
		t.Errorf("processes %v are left", left)
	}
}

func TestWrappedProgramGetsOneSIGTERM(t *testing.T) {
	for name, script := range map[string]string{
		"no exec":                  `"$@"; exit`,
		"background":               `"$@" & wait`,
		"nested restart loop":      `(while :; do "$@"; done); exit`,
		"pipe":                     `"$@" | cat`,
		"pipe to a handler":        `"$@" | (trap exit TERM; while read -r line; do :; done)`,
		"exit trap":                `trap 'echo done' EXIT; "$@"`,
		"deferred trap":            `trap 'echo done' TERM; "$@"`,
		"forwards and waits":       `trap 'kill $!; wait' TERM; "$@" & wait`,
		"forwards and exits":       `trap 'kill $!; sleep 0.1' TERM; "$@" & wait`,
		"forwards, with its stdin": `trap 'kill $!; wait' TERM; "$@" <&0 & wait`,
		"forwards to a shell":      `trap 'kill $!; wait' TERM; sh -c '"$@"; exit' sh "$@" & wait`,
		"forwards to a group":      `trap 'kill -TERM -$!; wait' TERM; setsid sh -c '"$@"; exit' sh "$@" & wait`,
		"detached":                 `("$@" &); exec sleep 600`,
	} {
		for _, shell := range []string{"sh", "bash"} {
			t.Run(name+" in "+shell, func(t *testing.T) {
				t.Parallel()
				d, ref := started(t, "wrapped", wrappedIn(shell, script))
				if _, err := d.Fence(t.Context(), ref); err != nil {
					t.Fatal(err)
				}
				checkFinished(t, ref.Dir)
			})
		}
	}
}

func TestProgramThatOutlivedItsWrapperFinishes(t *testing.T) {
	d, ref := started(t, "orphan", wrappedIn("sh", `"$@"; exit`))
	wrapper, _, err := d.listProcesses(ref)
	if err != nil {
		t.Fatal(err)
	}
	send(wrapper, syscall.SIGKILL)
	if err := wrapper.Ended(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Fence(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	checkFinished(t, ref.Dir)
}

func TestScriptFinishesItsCurrentJob(t *testing.T) {
	const job = `sh -c '%s sleep 2 & wait; touch finished'; exit`
	for name, script := range map[string]string{
		"job without a handler": `"$@" & ` + fmt.Sprintf(job, ""),
		"deferred trap":         `trap 'kill $!' TERM; "$@" & ` + fmt.Sprintf(job, "trap exit TERM;"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, ref := started(t, "jobs", wrappedIn("sh", "unset GRACEFUL; "+script))
			if _, err := d.Fence(t.Context(), ref); err != nil {
				t.Fatal(err)
			}
			checkFinished(t, ref.Dir)
		})
	}
}

// Podman's --cgroups=split leaves child cgroups and enables controllers for them. The kernel starts
// no process in such a cgroup.
func TestRestartGetsAFreshCgroup(t *testing.T) {
	d, ref := driver(), refIn(t.TempDir(), "split")
	d.cfg.Cgroup = cgroups(t)
	t.Cleanup(func() { cleanup(t, d, ref) })
	child := filepath.Join(d.group(ref.Resource), "runtime")
	if err := os.MkdirAll(child, 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(child); err == nil {
		t.Error("the cgroup of the previous start was reused")
	}
}
