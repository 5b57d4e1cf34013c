//go:build smoke

package containers

import (
	"net/http"
	"strings"
	"testing"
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
	_, _, standby := s.active()
	if standby.cli("system", "prune", "--force"); standby.cli("images", "--quiet") == "" {
		t.Error("a default prune has removed the standby's image")
	}
	standby.Run("sh", "-ec", "for table in nat filter; do iptables -t $table -F; iptables -t $table -X; done")
	s.rejects("iptables", "group", "drill", "web", "--yes")
	s.untilProtection("unprotected", "cannot start a container")
	standby.Run("sh", "-ec", "sed -i 's/ --live-restore//' /etc/systemd/system/docker.service; systemctl daemon-reload; systemctl restart docker")
	until(t, "the missing live-restore is reported", func() bool { return strings.Contains(s.run("group", "describe", "web"), "live-restore") })
	s.untilProtection("protected", "")
}

func TestNewVolumeGetsTheFilesOfItsImage(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		config := script("/busybox chmod 700 /seeded; exec /busybox httpd -f -h /seeded")
		config["Volumes"] = object{"/seeded": object{}}
		s.run("create", "service", "web", "--image", s.registry.push("web", "1", config), "--writer-policy", "single", "--listen", "127.0.0.1:8080")
		if got, err := s.request(http.MethodGet, "http://127.0.0.1:8080/"); got != "from the image" {
			t.Errorf("clients get %q, %v", got, err)
		}
		_, n, other := s.active()
		n.cli("rename", n.containers()[0], "renamed")
		s.run("group", "delete", "web", "--stop", "--yes")
		until(t, "no container or volume is left", func() bool {
			return len(n.containers())+len(other.containers()) == 0 && n.cli("volume", "ls", "--quiet")+other.cli("volume", "ls", "--quiet") == ""
		})
	})
}
