//go:build smoke

package containers

import (
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

func (s *site) startProtected(config object) {
	s.run(s.applying("process: {image: \"" + s.registry.push("web", "1", config) + "\", stop_grace: 30s}\n" + routed + probed + coldStandby + quick)...)
	s.untilProtection("protected", "")
}

// The server is the container's first process, and has no handler for SIGTERM.
func TestSwitchoverDoesNotWaitForAnUnhandledSignal(t *testing.T) {
	t.Parallel()
	s := startSite(t, "docker", "")
	s.startProtected(script(page("up")))
	if failed := s.underLoad("/", func() { s.run("group", "switchover", "web", "--yes") }); len(failed) > 0 {
		t.Errorf("failed requests: %v", failed)
	}
}

func TestStandbyThatCannotStartContainersIsReported(t *testing.T) {
	t.Parallel()
	s := startSite(t, "docker", "")
	s.startProtected(script(page("up")))
	s.run("group", "switchover", "web", "--yes") // the node that has resolved the tag becomes the standby
	s.untilProtection("protected", "")
	_, _, standby := s.active()
	standby.cli("pull", s.registry.push("web", "1", script(page("moved"))))
	if standby.cli("system", "prune", "--force"); !strings.Contains(standby.cli("images"), "forestall-") {
		t.Error("a default prune has removed the standby's image")
	}
	standby.Run("sh", "-ec", "for table in nat filter; do iptables -t $table -F; iptables -t $table -X; done")
	s.rejects("iptables", "group", "drill", "web", "--yes")
	s.untilProtection("unprotected", "cannot start a container")
	standby.Run("sh", "-ec", "sed -i 's/ --live-restore//' /etc/systemd/system/docker.service; systemctl daemon-reload; systemctl restart docker")
	until(t, "the missing live-restore is reported", func() bool { return strings.Contains(s.run("group", "describe", "web"), "live-restore") })
	s.untilProtection("protected", "")
}

func TestVolumeGetsTheFilesOfItsImageAndOutlastsIt(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		config := script("exec /busybox httpd -f -h /seeded")
		config["Volumes"] = object{"/seeded": object{}}
		s.run("create", "service", "web", "--image", s.registry.push("web", "1", config), "--writer-policy", "multi", "--listen", "127.0.0.1:8080")
		_, n, other := s.active()
		n.cli("exec", n.containers()[0], "/busybox", "sh", "-c", "echo -n kept >/seeded/order; [ $(/busybox stat -c %a /seeded) = 750 ]")
		config["Env"] = []string{"RELEASE=2"}
		next := s.registry.push("web", "2", config)
		s.rejects("would lack the files", "rollout", "start", "web", "--artifact", next, "--yes")
		s.run(s.applying("writer_policy: multi\nprocess: {image: \"" + next + "\", container: {volumes: [\"${data}/seeded:/seeded\"]}}\n" + routed + quick)...)
		s.run("group", "restart", "web", "--yes")
		if got := n.cli("exec", n.containers()[0], "/busybox", "sh", "-c", "echo $RELEASE $(/busybox cat /seeded/order)"); got != "2 kept" {
			t.Errorf("after the restart, the container has %q", got)
		}
		if got, err := s.request(http.MethodGet, "http://127.0.0.1:8080/"); got != "from the image" {
			t.Errorf("clients get %q, %v", got, err)
		}
		n.cli("rename", n.containers()[0], "renamed")
		s.run("group", "delete", "web", "--stop", "--yes")
		until(t, "no container or volume is left", func() bool {
			return len(n.containers())+len(other.containers()) == 0 && n.cli("volume", "ls", "--quiet")+other.cli("volume", "ls", "--quiet") == ""
		})
	})
}

func TestRejectedImageIsNotUsedForRepairs(t *testing.T) {
	t.Parallel()
	s := startSite(t, "docker", "")
	const text = "[ -e /shared/bad-$FORESTALL_RESOURCE ] && exit 3; " + writer
	s.run(s.applying(s.writerSpec("first", text))...)
	s.run(s.applying(s.writerSpec("second", "second=1; "+text))...)
	s.run("group", "restart", "web", "--yes")
	s.run(s.applying(s.writerSpec("broken", "exit 3"))...)
	s.rejects("running again with its previous configuration", "group", "restart", "web", "--yes")
	until(t, "the rollback is shown", func() bool { return strings.Contains(s.run("group", "describe", "web"), "rolled back") })
	s.untilProtection("protected", "")
	r, n, other := s.active()
	check(t, os.WriteFile(s.shared+"/bad-"+r.GetId(), nil, 0o644))
	n.signal("KILL", "/busybox sh")
	until(t, "the standby runs the last working image", func() bool { return len(other.running("/busybox sh -c second")) > 0 })
}

func TestImageDoesNotReplaceACommandThatHasARunningStandby(t *testing.T) {
	t.Parallel()
	const hot = "standbys: [{environment: west, tier: hot, when: {always: true}}]\n"
	s := startSite(t, "podman", "")
	s.run(s.applying("process: {command: [/bin/busybox, httpd, -f, -p, \"${address}\"]}\n" + routed + hot + quick)...)
	s.rejects("would be a second writer", s.applying(s.writerSpec("first", writer))...)
}

func TestAbandonedPullDoesNotResolveALaterRollout(t *testing.T) {
	t.Parallel()
	s := startSite(t, "docker", "")
	s.run(s.applying("writer_policy: multi\nprocess: {image: \"" + s.registry.push("web", "1", script(page("first"))) + "\"}\n" + routed + probed + quick)...)
	rollOut := []string{"rollout", "start", "web", "--artifact", s.registry.push("web", "2", script(page("stale"))), "--steps", "100", "--soak", "1s", "--yes"}
	s.registry.host.Run("systemctl", "kill", "--signal=STOP", "registry")
	s.rejects("pulling "+registryAddress+"/web:2 for", append(rollOut, "--timeout", "6s")...)
	s.registry.host.Run("systemctl", "kill", "--signal=CONT", "registry")
	until(t, "the pull has ended", func() bool { return s.nodes["east"].cli("images", "--quiet", registryAddress+"/web:2") != "" })
	time.Sleep(2 * time.Second)
	s.registry.push("web", "2", script(page("current")))
	s.run(rollOut...)
	s.untilServed("current")
}
