//go:build smoke

package containers

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	seed   = flag.Uint64("seed", 1, "seed of the order of faults")
	rounds = flag.Int("rounds", 1, "how often each fault is injected")
)

// writer appends the name of its container to a shared file. It does not handle SIGTERM.
const writer = "/busybox httpd; while :; do /busybox hostname >>/shared/history; /busybox sleep 0.02; done"

// faults strike the host of the writer. Each returns after its repair, and calls moved where another
// container must be writing.
var faults = map[string]func(s *site, n, other *node, moved func()){
	"crash": func(_ *site, n, _ *node, moved func()) {
		n.signal("KILL", "/busybox sh")
		moved()
	},
	"drill and switchover": func(s *site, _, _ *node, moved func()) {
		s.run("group", "drill", "web", "--yes")
		s.run("group", "switchover", "web", "--yes")
		moved()
	},
	"new image": func(s *site, n, _ *node, moved func()) {
		release := fmt.Sprint("release", len(s.writers()))
		s.run(s.applying(s.writerSpec(release, release+"=1; "+writer))...)
		s.run("group", "restart", "web", "--yes")
		if moved(); len(n.running("/busybox sh -c "+release)) == 0 {
			s.t.Error("the new image does not run")
		}
	},
	"new image that does not start": func(s *site, _, _ *node, moved func()) {
		s.run(s.applying(s.writerSpec("broken", "exit 3"))...)
		s.rejects("running again with its previous configuration", "group", "restart", "web", "--yes")
		moved()
		s.run(s.applying(s.writerSpec("first", writer))...)
	},
	"cut off with a restart policy and a frozen, then restarted daemon": func(_ *site, n, _ *node, moved func()) {
		if n.engine == "docker" {
			n.cli("update", "--restart=always", n.cli("ps", "--quiet"))
			n.signal("STOP", "/usr/sbin/dockerd")
		}
		n.Run("ip", "route", "delete", "default")
		moved()
		if n.engine == "docker" {
			n.signal("KILL", "/usr/sbin/dockerd")
			n.Run("systemctl", "restart", "docker")
		}
		time.Sleep(3 * time.Second)
		n.Run("ip", "route", "add", "default", "via", n.gateway)
	},
	"frozen agent, and a daemon that resumes with a restart policy": func(s *site, n, _ *node, moved func()) {
		id := n.cli("ps", "--quiet")
		if n.engine == "docker" {
			n.cli("update", "--restart=always", id)
			n.signal("STOP", "/usr/sbin/dockerd")
		}
		n.signal("STOP", s.agentProgram())
		moved()
		if n.engine == "docker" {
			n.signal("CONT", "/usr/sbin/dockerd")
		}
		_, _ = n.Try(append(engines[n.engine], "restart", "--time=0", id)...) // it must fail
		time.Sleep(3 * time.Second)
		n.signal("CONT", s.agentProgram())
	},
	"frozen agent while its container is being created": func(s *site, n, _ *node, moved func()) {
		n.Run("touch", "/run/hold")
		s.run("group", "restart", "web", "--yes", "--detach")
		until(s.t, "the creation has begun", func() bool { _, err := n.Try("rm", "/run/held"); return err == nil })
		n.signal("STOP", s.agentProgram())
		moved()
		n.Run("rm", "-f", "/run/hold")
		time.Sleep(3 * time.Second)
		n.Run("rm", "-f", "/run/held")
		n.signal("CONT", s.agentProgram())
	},
}

func (s *site) writerSpec(tag, text string) string {
	return fmt.Sprintf("process: {image: %q, stop_grace: 1s, container: {volumes: [\"%s:/shared\"]}}\n", s.registry.push("writer", tag, script(text)), s.shared) +
		routed + coldStandby + "policy: {autonomy: auto, prediction: off, hold_down: 10s, cool_down: 10s, on_failure: {restarts: 10}}\n"
}

func (s *site) agentProgram() string { return s.cluster.Bin + "/forestall-agent -config" }

// writers returns the containers in the order in which they wrote. One that appears twice has overlapped with another.
func (s *site) writers() []string {
	history, _ := os.ReadFile(s.shared + "/history") // missing at first
	return slices.Compact(strings.Fields(string(history)))
}

func TestSingleWriterContainerHasNoSecondWriter(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		s.run(s.applying(s.writerSpec("first", writer))...)
		names := slices.Repeat(slices.Sorted(maps.Keys(faults)), *rounds)
		rand.New(rand.NewPCG(*seed, 0)).Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		for _, name := range names {
			s.untilProtection("protected", "")
			_, n, other := s.active()
			until(t, "only the writer's container is left", func() bool { return len(n.containers()) == 1 && len(other.containers()) == 0 })
			before, began := len(s.writers()), time.Now()
			faults[name](s, n, other, func() {
				until(t, "another container writes after: "+name, func() bool { return len(s.writers()) > before })
				t.Logf("%s on %s: writes resumed after %v", name, n.name, time.Since(began).Round(100*time.Millisecond))
			})
			time.Sleep(time.Second)
			if all := s.writers(); len(slices.Compact(slices.Sorted(slices.Values(all)))) < len(all) {
				t.Fatalf("second writer after %s: %v", name, all[:min(len(all), 20)])
			}
		}
	})
}
