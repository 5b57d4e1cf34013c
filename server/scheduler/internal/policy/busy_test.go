package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
)

func TestBusyPrimaryIsNotMovedPredictively(t *testing.T) {
	for _, busy := range []bool{false, true} {
		in := fixture.Base()
		in.Members[0] = fixture.ActiveMember("shop-1", "east", 950)
		in.Members[0].Seen.Busy = busy
		if d := Decide(in); (d.Operation == forestall.Switchover) == busy {
			t.Errorf("busy %t: %s", busy, d.Reason)
		}
	}
}
