package bubble

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestAgentRestartsOnlyWhatTheLeaderWouldWhileTheServersAreDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Config{OneServer: true})
		c.start()
		restarts := map[forestall.GroupID]bool{"shop": true, "default": true}
		instances := map[forestall.GroupID]forestall.Resource{}
		for id, change := range map[forestall.GroupID]func(*forestall.GroupSpec){
			"shop":    func(*forestall.GroupSpec) {},
			"paused":  func(*forestall.GroupSpec) {},
			"default": func(s *forestall.GroupSpec) { s.Policy.Autonomy = forestall.Recommend },
			"manual":  func(s *forestall.GroupSpec) { *s = withManualRestarts(*s) },
			"writer":  func(s *forestall.GroupSpec) { s.WriterPolicy = forestall.Single },
		} {
			s := spec(id)
			s.Standbys, s.Listen.Address = nil, fmt.Sprint("127.0.0.1:", 8080+len(instances))
			change(&s)
			r := placed(c, s)
			instances[id], _ = c.State().Resource(r)
		}
		Call(c, c.API.SetHold, &forestallpb.SetHoldRequest{Mode: "pause", Scope: "group", Name: "paused", Reason: "the test"})
		time.Sleep(2 * time.Second)
		c.Servers[0].Crash(true)
		for _, r := range instances {
			c.On(r.Node).Driver.Kill(r.ID)
		}
		time.Sleep(30 * time.Second)
		for id, r := range instances {
			if serves := c.On(r.Node).Driver.Serving(r.ID); serves != restarts[id] {
				t.Errorf("%s serves: %t", id, serves)
			}
		}

		shop := instances["shop"]
		host, starts := c.On(shop.Node), 0
		for range 120 { // a crash loop
			if time.Sleep(time.Second); host.Driver.Serving(shop.ID) {
				starts++
				host.Driver.Kill(shop.ID)
			}
		}
		if starts < 4 || starts > 12 {
			t.Errorf("%d starts in two minutes", starts)
		}
		host.Crash(false)
		host.Start()
		c.Until(30*time.Second, "a start after the reboot", func() bool { return host.Driver.Serving(shop.ID) })

		c.Servers[0].Start()
		c.Until(time.Minute, "the leader to find it healthy", func() bool {
			r, _ := c.Servers[0].State().Resource(shop.ID)
			return c.Connected() == 4 && r.State() == forestall.Active
		})
	})
}
