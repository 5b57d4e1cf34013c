package policy

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestCauseOfFailedRepairDecidesNextStep(t *testing.T) {
	const wait, retry, add, remove = "wait", "retry", "add a copy", "remove"
	next := func(in situation.Snapshot) string {
		switch d := Decide(in); {
		case d.Operation == forestall.Deprovision:
			return remove
		case d.Operation != forestall.PreProvision || d.Vetoed() != nil:
			return wait
		case d.Destination == "shop-2":
			return retry
		}
		return add
	}
	for cause, want := range map[forestall.RepairCause][4]string{ // soon, much later, with a spare host, and with blocked commits too
		forestall.RepairSource:        {wait, retry, wait, wait},
		forestall.RepairConfiguration: {wait, retry, wait, add},
		forestall.RepairSlow:          {wait, retry, wait, add},
		forestall.RepairHost:          {wait, retry, add, add},
		forestall.RepairUnknown:       {wait, retry, add, add},
		forestall.RepairDiverged:      {remove, remove, add, add},
	} {
		for _, formerPrimary := range []bool{false, true} {
			var got [4]string
			for i := range got {
				in := fixture.SyncPair()
				in.Spec.Standbys[0].When.Always, in.Spec.Postgres.SyncPolicy = true, "degrade_after 5s"
				m := &in.Members[1]
				m.Phase, m.PhaseSince, m.Seen.Ready, m.Seen.Flushing = forestall.Provisioning, fixture.Noon.Add(-24*time.Hour), false, false
				m.Repair = forestall.RepairFailure{Cause: cause, Failures: 1000, At: fixture.Noon.Add(-time.Second)}
				if formerPrimary {
					m.Role, m.Health, m.Phase = forestall.RoleNone, forestall.HealthFailed, forestall.Quarantine
				}
				in.Places[1].Nodes = in.Places[1].Nodes[:1]
				switch i {
				case 1:
					m.Repair.At = fixture.Noon.Add(-2 * time.Minute)
				case 3:
					in.Spec.Postgres.SyncPolicy = forestall.StrictSync
					fallthrough
				case 2:
					in.Places[1].Nodes = append(in.Places[1].Nodes, situation.NodeInfo{ID: "west-2", Slots: 4, Alive: true, Connected: true})
				}
				got[i] = next(in)
			}
			if got != want {
				t.Errorf("cause %s, former primary %t: got %q, want %q", cause, formerPrimary, got, want)
			}
		}
	}
}
