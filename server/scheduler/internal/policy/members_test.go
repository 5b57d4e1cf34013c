package policy

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestPlannerDecisionsForGroupWithFixedMembers(t *testing.T) {
	pending := func(in *situation.Snapshot) {
		in.Members = in.Members[:1]
		in.Adoptees = []situation.Adoptee{{ID: "shop-2", Environment: "west", Standby: true}, {ID: "shop-3", Environment: "west", Standby: true}}
	}
	quarantined := func(in *situation.Snapshot) {
		m := &in.Members[1]
		m.Role, m.Phase, m.PhaseSince = forestall.RoleNone, forestall.Quarantine, in.Now.Add(-24*time.Hour)
	}
	database := func(in *situation.Snapshot) {
		in.Spec.Kind, in.Spec.WriterPolicy = forestall.Database, forestall.Single
	}
	asked := func(kind forestall.OperationKind) func(*situation.Snapshot) {
		return func(in *situation.Snapshot) {
			in.Asked = &situation.Request{By: "operator", Kind: kind, AcceptDataLoss: true}
		}
	}
	fenceDevice := func(in *situation.Snapshot) { in.Places[0].Nodes[0].Fence = "fence_ipmilan" }
	type changes = []func(*situation.Snapshot)
	for name, c := range map[string]struct {
		changes changes
		want    forestall.OperationKind
		dest    forestall.ResourceID
	}{
		"a standby is never surplus": {nil, "", ""},
		"observe adopts":             {changes{pending, func(in *situation.Snapshot) { in.Spec.Policy.Autonomy = forestall.Observe }}, forestall.PreProvision, "shop-2"},
		"a broken member does not block the next": {changes{pending, func(in *situation.Snapshot) {
			in.Attempts = []situation.Attempt{{Kind: forestall.PreProvision, Failures: 1, Destinations: []forestall.ResourceID{"shop-2"}}}
		}}, forestall.PreProvision, "shop-3"},
		"a crash causes no restart":              {changes{fixture.Killed}, forestall.Failover, "shop-2"},
		"no replacement is created":              {changes{fixture.Killed, func(in *situation.Snapshot) { in.Members = in.Members[:1] }}, "", ""},
		"an unlisted standby is released":        {changes{func(in *situation.Snapshot) { in.Spec.External.Endpoints[1].Address = "c:80" }}, forestall.Deprovision, "shop-2"},
		"a former source rejoins":                {changes{quarantined}, forestall.PreProvision, "shop-2"},
		"a former primary waits for an operator": {changes{quarantined, database}, "", ""},
		"an operator readmits it":                {changes{quarantined, database, asked(forestall.PreProvision)}, forestall.PreProvision, "shop-2"},
		"no failover without a fence":            {changes{database, fixture.Killed, asked(forestall.Failover)}, "", ""},
		"failover with power fencing":            {changes{database, fixture.Killed, fenceDevice, asked(forestall.Failover)}, forestall.Failover, "shop-2"},
		"no switchover of a single writer":       {changes{database, fenceDevice, asked(forestall.Switchover)}, "", ""},
	} {
		in := fixture.Base()
		in.Spec.Driver, in.Spec.Standbys = "external", nil
		in.Spec.External = &forestall.ExternalSpec{Endpoints: []forestall.ExternalEndpoint{{Name: "1", Address: "a:80"}, {Name: "2", Address: "b:80", Standby: true}}}
		in.Members[0] = fixture.ActiveMember("shop-1", "east", 20)
		in.Members[0].Address, in.Members[1].Address, in.Members[1].Tier = "a:80", "b:80", forestall.Hot
		for _, change := range c.changes {
			change(&in)
		}
		if d := Decide(in); d.Operation != c.want || c.want != "" && d.Destination != c.dest {
			t.Errorf("%s: %q of %s: %s", name, d.Operation, d.Destination, d.Reason)
		}
	}
}

func TestStaleStandbyIsNotPromotedInAGroupWithoutAPrimary(t *testing.T) {
	in := fixture.Database()
	in.Members = in.Members[1:]
	standby := &in.Members[0]
	standby.StaleSince, standby.Tier = in.Now.Add(-time.Minute), forestall.Hot
	if g := guards.KeepsAcknowledgedWrites(situation.New(in), situation.Proposal{Kind: forestall.Failover, Destination: standby}); g.OK || !strings.Contains(g.Value, "has not replicated") {
		t.Errorf("%+v", g)
	}
}

func TestSlowSystemdStandbyGetsTimeToStartAfterRestart(t *testing.T) {
	for ago, want := range map[time.Duration]forestall.OperationKind{0: forestall.PreProvision, 2 * time.Minute: "", situation.HangDelayMax: forestall.PreProvision} {
		in := fixture.Base()
		in.Spec.Driver, in.Spec.Standbys = "systemd", nil
		in.Members[0] = fixture.ActiveMember("shop-1", "east", 20)
		active, standby := &in.Members[0], &in.Members[1]
		active.Address, standby.Address, standby.Tier = "a:80", "b:80", forestall.Hot
		standby.Phase, standby.PhaseSince, standby.Seen.Ready = forestall.Provisioning, in.Now.Add(-time.Hour), false
		in.Spec.Systemd = &forestall.SystemdSpec{StandbyTier: forestall.Hot, Units: []forestall.SystemdUnit{
			{Name: "1", Node: active.Node, Port: 80}, {Name: "2", Node: standby.Node, Port: 80, Standby: true},
		}}
		active.ID, standby.ID = in.Spec.Members()[0].ID, in.Spec.Members()[1].ID
		if ago > 0 {
			in.Attempts = []situation.Attempt{{Kind: forestall.PreProvision, Failures: 1, Destinations: []forestall.ResourceID{standby.ID}, EndedAt: in.Now.Add(-ago)}}
		}
		if d := Decide(in); d.Operation != want {
			t.Errorf("restart failed %s ago: %q: %s", ago, d.Operation, d.Reason)
		}
	}
}
