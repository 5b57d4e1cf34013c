//go:build smoke

package containers

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	httpd = "/busybox httpd"
	quick = "policy: {autonomy: auto, prediction: off, canary: {soak: 1s}, ramp: {steps: [100], soak: 1s}}\n"
)

func TestFailoverNeedsNoRegistry(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		image := s.registry.push("web", "1", script(page("first")))
		applying := func(image string) []string {
			return s.applying(fmt.Sprintf("process: {image: %q, stop_grace: 1s}\n", image) + routed + probed + coldStandby + quick)
		}
		s.rejects("the registry has no such image", applying(image+"x")...)
		east := s.nodes["east"]
		east.Run("mv", "/root/.docker", "/root/.away")
		s.rejects("login "+registryAddress+" as root", applying(image)...)
		east.Run("mv", "/root/.away", "/root/.docker")
		s.run(applying(image)...)
		s.untilServed("first")
		s.untilProtection("protected", "")
		until(t, "the log shows a request", func() bool { return strings.Contains(s.run("logs", "web"), "response:200") })

		// The tag moves, and the standby's image is pruned while the registry is down.
		s.registry.push("web", "1", script(page("second")))
		if out := s.run(applying(image)...); !strings.Contains(out, "unchanged") {
			t.Errorf("the same spec has changed the group: %s", out)
		}
		_, former, next := s.active()
		s.registry.stop()
		until(t, "the image is pruned", func() bool {
			next.cli("image", "prune", "--all", "--force")
			return next.cli("images", "--quiet") == ""
		})
		s.untilProtection("unprotected", "the image is missing")
		s.registry.start()
		s.untilProtection("protected", "")

		s.registry.stop()
		former.PowerOff()
		until(t, "the standby runs", func() bool { return len(next.running(httpd)) > 0 })
		s.untilServed("first")

		former.PowerOn()
		former.boot()
		if len(former.containers()) == 0 {
			t.Error("the host has no container to remove after its reboot")
		}
		s.restartAgent(former)
		until(t, "the container of the last boot is removed", func() bool { return len(former.containers()) == 0 })
		s.run("group", "delete", "web", "--stop", "--yes")
		if left := slices.Concat(former.containers(), next.containers()); len(left) > 0 {
			t.Errorf("these containers remain: %v", left)
		}
	})
}

func shop(options ...string) object {
	return object{
		"Entrypoint": append([]string{"/shop", "serve", "-listen", ":8000", "-data", "/stock"}, options...), "User": "1234",
		"ExposedPorts": object{"8000/tcp": object{}}, "Volumes": object{"/stock": object{}},
	}
}

const shopSpec = `writer_policy: multi
scratch_data: true
process: {image: %q, container: {volumes: ["${data}:/stock"]}, limits: {open_files: 400}}
probes: [{name: work, type: http, http: {path: /healthz}, timeout: 5s}]
listen: {address: "127.0.0.1:8080", protocol: http, nodes: [router]}
`

func TestLeakingContainerIsMovedBeforeItFails(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		s.run(s.applying(fmt.Sprintf(shopSpec, s.registry.push("shop", "1", shop())) + "standbys: [{environment: west}]\npolicy: {autonomy: auto}\n")...)
		leaking, node, _ := s.active()
		until(t, "the container's limit is watched", func() bool { return strings.Contains(s.run("group", "describe", "web", "--verbose"), "limit 400") })
		pid := node.running("/shop")
		failed := s.underLoad("/items/stock-00001", func() {
			time.Sleep(20 * time.Second)
			_, err := s.request(http.MethodPost, "http://"+leaking.GetAddress()+"/fault?kind=descriptor-leak&seconds=150")
			check(t, err)
			until(t, "another instance has all traffic", func() bool {
				r, _, _ := s.active()
				if r.GetId() == leaking.GetId() && !slices.Equal(node.running("/shop"), pid) {
					t.Fatal("the container has failed first")
				}
				return r.GetId() != leaking.GetId() && s.state().GetGroup().GetOperation() == ""
			})
		})
		if events := s.run("events", "--group", "web"); len(failed) > 0 || !strings.Contains(events, "files.open") {
			t.Errorf("failed requests: %v; events: %s", failed, events)
		}
	})
}

func TestFaultyImageIsRolledBack(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		good := s.registry.push("shop", "1", shop())
		s.run(s.applying(fmt.Sprintf(shopSpec, good) + quick)...)
		rollOut := func(image, steps string) []string {
			return []string{"rollout", "start", "web", "--artifact", image, "--steps", steps, "--soak", "5s", "--yes"}
		}
		crashing := s.registry.push("shop", "2", script("echo no license >&2; exit 3"))
		if failed := s.underLoad("/items/stock-00001", func() {
			s.rejects("the registry has no such image", rollOut(good+"x", "100")...)
			s.rejects("(exited with status 3)", rollOut(crashing, "100")...)
			if out := s.run("rollout", "status", "web"); !strings.Contains(out, "no license") {
				t.Errorf("the rollout lacks the container's output: %s", out)
			}
		}); len(failed) > 0 {
			t.Errorf("failed requests: %v", failed)
		}
		s.underLoad("/items/stock-00001", func() {
			s.rejects("(undone)", rollOut(s.registry.push("shop", "3", shop("-failing", "0.5")), "25,100")...)
		})
		if failed := s.underLoad("/items/stock-00001", func() {
			if got := s.state().GetGroup().GetSpec().GetProcess().GetImage(); got != good {
				t.Errorf("the spec names %s after the rollback", got)
			}
			s.rejects("forestall rollout start web --artifact "+crashing, s.applying(fmt.Sprintf(shopSpec, crashing)+quick)...)
			s.run(rollOut(s.registry.push("shop", "1", shop("-workers", "9")), "100")...) // the tag has moved
		}); len(failed) > 0 {
			t.Errorf("failed requests: %v", failed)
		}
		if _, node, _ := s.active(); len(node.running("/shop .* -workers 9")) != 1 {
			t.Error("the new release does not run")
		}
	})
}

func TestContainerSurvivesItsDaemonAndItsAgent(t *testing.T) {
	t.Parallel()
	s := startSite(t, "docker", "")
	s.run(s.applying(fmt.Sprintf("process: {image: %q}\n", s.registry.push("web", "1", script(page("up")))) + routed + probed + coldStandby + quick)...)
	s.untilProtection("protected", "")
	_, node, _ := s.active()
	container := node.containers()
	if failed := s.underLoad("/", func() {
		node.signal("STOP", "/usr/sbin/dockerd")
		time.Sleep(12 * time.Second)
		node.signal("CONT", "/usr/sbin/dockerd")
		s.restartAgent(node)
		time.Sleep(3 * time.Second)
		node.Run("systemctl", "restart", "docker")
	}); len(failed) > 0 {
		t.Errorf("failed requests: %v", failed)
	}
	_, _ = s.request(http.MethodGet, "http://127.0.0.1:8080/after-the-restart") // it is only logged
	until(t, "the log continues", func() bool { return strings.Contains(s.run("logs", "web"), "after-the-restart") })
	if _, now, _ := s.active(); now != node || !slices.Equal(node.containers(), container) {
		t.Errorf("%v was replaced by %v on %s", container, now.containers(), now.name)
	}
}

func TestCreateDiscoverAndRelease(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "workload_user: nobody\n")
		config := script("trap 'echo quit with $WORD; exit' QUIT; (" + page("$WORD") + ") & wait")
		config["StopSignal"] = "SIGQUIT"
		image, east := s.registry.push("web", "1", config), s.nodes["east"]

		east.cli("run", "--detach", "--name", "mine", "--publish", "8000:80", "--env", "WORD=secret", "--volume", "orders:/orders", "--workdir", "/dev", image)
		east.cli("create", "--name", "stopped", image)
		out := s.run("discover")
		for _, want := range []string{image, "port: 80", "WORD", "0.0.0.0:8000", "/srv/mine/orders:/orders", "lacks its working directory."} {
			if !strings.Contains(out, want) || strings.Contains(out, "WORD=secret") {
				t.Errorf("discover lacks %q, or shows a value: %s", want, out)
			}
		}
		withContainer := func(fields string) []string {
			return s.applying(fmt.Sprintf("process: {image: %q, container: {%s}}\n", image, fields))
		}
		s.rejects("allow.mounts", withContainer("volumes: [\"/etc:/host\"]")...)
		s.rejects("allow.privileged", withContainer("privileged: true")...)
		s.rejects("would be deleted with each container", s.applying(fmt.Sprintf("process: {image: %q}\n", s.registry.push("shop", "1", shop())))...)

		create := []string{"create", "service", "web", "--image", image, "--env", "WORD=a b", "--health-path", "/", "--listen", "127.0.0.1:8080"}
		s.run(create...)
		s.untilServed("a b")
		if out := s.run(create...); !strings.Contains(out, "unchanged") {
			t.Errorf("a second run reports: %s", out)
		}
		r, node, _ := s.active()
		s.run("group", "stop", "web", "--yes")
		until(t, "the stop signal is logged", func() bool {
			log, _ := os.ReadFile(s.cluster.Dir + "/" + node.name + "/resources/" + r.GetId() + "/log/stdout")
			return strings.Contains(string(log), "quit with a b")
		})
		s.run("group", "start", "web")
		s.untilServed("a b")

		r, node, _ = s.active()
		before := node.running(httpd)
		s.run("group", "release", "web", "--stop-standbys", "--yes")
		served := func() bool {
			got, _ := s.request(http.MethodGet, "http://"+r.GetAddress())
			return got == "a b "+r.GetId()
		}
		if !served() || !slices.ContainsFunc(node.running(httpd), func(pid string) bool { return slices.Contains(before, pid) }) {
			t.Error("the release has interrupted the container")
		}
		s.cluster.Agents[node.name].Kill()
		node.PowerOff()
		node.PowerOn()
		node.boot()
		until(t, "the released container serves after a reboot", served)
		if got := east.containers(); !slices.Contains(got, "mine") || !slices.Contains(got, "stopped") {
			t.Errorf("a container of the user is gone: %v", got)
		}
		node.Run("systemctl", "stop", "process-"+r.GetId())
		node.cli("system", "prune", "--all", "--force")
		node.Run("systemctl", "start", "process-"+r.GetId())
		until(t, "the released container serves after a prune", served)
	})
}
