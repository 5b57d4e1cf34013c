package policy

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestDatabaseCopyIsKeptUnlessPrimaryIsServing(t *testing.T) {
	unready := func(in *situation.Snapshot) {
		in.Members[1].Phase, in.Members[1].Seen.Ready = forestall.Provisioning, false
	}
	quarantined := func(ids ...forestall.ResourceID) func(*situation.Snapshot) {
		return func(in *situation.Snapshot) {
			for _, id := range ids {
				m := fixture.StandbyMember(id, "east")
				m.Role, m.Phase = forestall.RoleNone, forestall.Quarantine
				in.Members = append(in.Members, m)
			}
		}
	}
	for class, prepare := range map[string]func(*situation.Snapshot){
		"rejoin": unready,
		"standby-failed": func(in *situation.Snapshot) {
			unready(in)
			in.Members[1].Repair = forestall.RepairFailure{Cause: forestall.RepairDiverged, Failures: 1, At: fixture.Noon}
		},
		"scale-down":      func(in *situation.Snapshot) { in.Spec.Standbys[0].When.Always = false },
		"retire":          quarantined("shop-3"),
		"quarantine-full": quarantined("shop-3", "shop-4", "shop-5", "shop-6"),
	} {
		in := fixture.RedisPair()
		prepare(&in)
		if d := Decide(in); d.Class != class || d.Operation == "" {
			t.Errorf("%s with a serving primary: decided %s: %s", class, d.Class, d.Reason)
		}
		for name, change := range fixture.NotServing {
			in := fixture.RedisPair()
			prepare(&in)
			change(in.Members[0].Seen)
			if d := Decide(in); d.Operation == forestall.Deprovision || d.Class == "rejoin" {
				t.Errorf("%s, primary %s: %s", class, name, d.Reason)
			}
		}
	}
}

func TestUnreadyStandbyReceivingCommitsIsKeptUntilReplaced(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	in.Spec.Standbys[0].When.Always = true
	paused := &in.Members[1]
	paused.Phase, paused.Seen.Ready, paused.Seen.Flushing = forestall.Provisioning, false, true
	paused.Repair = forestall.RepairFailure{Cause: forestall.RepairDiverged, Failures: 1, At: fixture.Noon}
	if d := Decide(in); d.Operation == forestall.Deprovision {
		t.Errorf("the only synchronous standby is removed: %s", d.Reason)
	}
	in.Members = append(in.Members, fixture.StandbyMember("shop-3", "west"))
	if d := Decide(in); d.Operation != forestall.Deprovision || d.Destination != "shop-2" {
		t.Errorf("with a replacement, decided %s: %s", d.Class, d.Reason)
	}
}

func TestStandbyRejoinsWhileCommitsWaitForIt(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	in.Members[1].Phase, in.Members[1].Seen.Ready = forestall.Provisioning, false
	fixture.NotServing["probes fail"](in.Members[0].Seen)
	in.Members[0].Seen.Commits = true
	if d := Decide(in); d.Class != "rejoin" || d.Operation == "" {
		t.Errorf("decided %s: %s", d.Class, d.Reason)
	}
}

func TestLostPrimaryReasonNamesDisconnectedSyncStandby(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	fixture.Killed(&in)
	in.Status.Held = forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2"}}
	in.Members[1].Health, in.Places[0].Nodes[0].Connected, in.Places[1].Nodes[0].Connected = forestall.HealthFailed, false, false
	if d := Decide(in); !strings.Contains(d.Reason, "synchronous standbys on west-1") {
		t.Error(d.Reason)
	}
}
