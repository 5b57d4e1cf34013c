//go:build smoke

package containers

import (
	"context"
	"testing"
	"time"
)

func TestHostFirewallAppliesToTheContainersPort(t *testing.T) {
	t.Parallel()
	forEachEngine(t, func(t *testing.T, engine string) {
		s := startSite(t, engine, "")
		s.startProtected(script(page("up")))
		r, n, _ := s.active()
		outsiderConnects := func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			c, err := s.control.Dial(ctx, "tcp", r.GetAddress())
			return err == nil && c.Close() == nil
		}
		if !outsiderConnects() {
			t.Fatal("the port is closed without a firewall")
		}
		s.restartAgent(n)
		if failed := s.underLoad("/", func() { time.Sleep(2 * time.Second) }); len(failed) > 0 {
			t.Errorf("requests failed after the agent was killed: %v", failed)
		}
		n.Run("sh", "-ec", `iptables -A INPUT -p tcp -s "$0" --dport "${1##*:}" -j DROP`, n.gateway, r.GetAddress())
		if outsiderConnects() {
			t.Error("the container's port bypasses the input rules")
		}
		n.Run("iptables", "-F", "INPUT")
		s.run("group", "delete", "web", "--stop", "--yes")
		until(t, "the relay has exited", func() bool { return len(n.running("/proc/self/exe container-relay")) == 0 })
	})
}
