package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestSwitchoverAvoidsStalledStandbyDespiteItsPriority(t *testing.T) {
	for stalled, want := range map[bool]forestall.ResourceID{false: "shop-3", true: "shop-2"} {
		in := fixture.Database()
		preferred := fixture.StandbyMember("shop-3", "west")
		preferred.Standby.Priority, preferred.Seen.Stalled = 10, stalled
		in.Members = append(in.Members, preferred)
		if got := guards.BestStandby(situation.New(in), forestall.Switchover, &in.Members[0]).Resource.ID; got != want {
			t.Errorf("stalled %t: chose %s, want %s", stalled, got, want)
		}
	}
}
