package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestPlannerDecisionsForGroupWithFixedMembers(t *testing.T) {
	pending := func(in *Snapshot) {
		in.Members = in.Members[:1]
		in.Adoptees = []Adoptee{{ID: "shop-2", Environment: "west", Standby: true}, {ID: "shop-3", Environment: "west", Standby: true}}
	}
	quarantined := func(in *Snapshot) {
		m := &in.Members[1]
		m.Role, m.Phase, m.PhaseSince = forestall.RoleNone, forestall.Quarantine, in.Now.Add(-24*time.Hour)
	}
	database := func(in *Snapshot) { in.Spec.Kind, in.Spec.WriterPolicy = forestall.Database, forestall.Single }
	asked := func(kind forestall.OperationKind) func(*Snapshot) {
		return func(in *Snapshot) { in.Asked = &Request{By: "operator", Kind: kind, AcceptDataLoss: true} }
	}
	fenceDevice := func(in *Snapshot) { in.Places[0].Nodes[0].Fence = "fence_ipmilan" }
	type changes = []func(*Snapshot)
	for name, c := range map[string]struct {
		changes changes
		want    forestall.OperationKind
		dest    forestall.ResourceID
	}{
		"a standby is never surplus": {nil, "", ""},
		"observe adopts":             {changes{pending, func(in *Snapshot) { in.Spec.Policy.Autonomy = forestall.Observe }}, forestall.PreProvision, "shop-2"},
		"a broken member does not block the next": {changes{pending, func(in *Snapshot) {
			in.Attempts = []Attempt{{Kind: forestall.PreProvision, Failures: 1, Destinations: []forestall.ResourceID{"shop-2"}}}
		}}, forestall.PreProvision, "shop-3"},
		"a crash causes no restart":              {changes{killed}, forestall.Failover, "shop-2"},
		"no replacement is created":              {changes{killed, func(in *Snapshot) { in.Members = in.Members[:1] }}, "", ""},
		"an unlisted standby is released":        {changes{func(in *Snapshot) { in.Spec.External.Endpoints[1].Address = "c:80" }}, forestall.Deprovision, "shop-2"},
		"a former source rejoins":                {changes{quarantined}, forestall.PreProvision, "shop-2"},
		"a former primary waits for an operator": {changes{quarantined, database}, "", ""},
		"an operator readmits it":                {changes{quarantined, database, asked(forestall.PreProvision)}, forestall.PreProvision, "shop-2"},
		"no failover without a fence":            {changes{database, killed, asked(forestall.Failover)}, "", ""},
		"failover with power fencing":            {changes{database, killed, fenceDevice, asked(forestall.Failover)}, forestall.Failover, "shop-2"},
		"no switchover of a single writer":       {changes{database, fenceDevice, asked(forestall.Switchover)}, "", ""},
	} {
		in := base()
		in.Spec.Driver, in.Spec.Standbys = "external", nil
		in.Spec.External = &forestall.ExternalSpec{Endpoints: []forestall.ExternalEndpoint{{Name: "1", Address: "a:80"}, {Name: "2", Address: "b:80", Standby: true}}}
		in.Members[0] = activeMember("shop-1", "east", 20)
		in.Members[0].Address, in.Members[1].Address, in.Members[1].Tier = "a:80", "b:80", forestall.Hot
		for _, change := range c.changes {
			change(&in)
		}
		if d := Decide(in); d.Operation != c.want || c.want != "" && d.Destination != c.dest {
			t.Errorf("%s: %q of %s: %s", name, d.Operation, d.Destination, d.Reason)
		}
	}
}

func TestFencingSystemdWriterRequiresAgentOrFenceDevice(t *testing.T) {
	in := base()
	in.Spec.Driver, in.Spec.Standbys, in.Spec.WriterPolicy = "systemd", nil, forestall.Single
	in.Members[0] = activeMember("shop-1", "east", 20)
	writer, standby := &in.Members[0], &in.Members[1]
	writer.Role, writer.Fenceable, writer.Address, writer.Seen.PassingFrom = forestall.RoleWriter, "", "a:80", []forestall.NodeID{"peer 1", "peer 2"}
	standby.Address = "b:80"
	in.Spec.Systemd = &forestall.SystemdSpec{Units: []forestall.SystemdUnit{{Name: "1", Node: writer.Node, Port: 80}, {Name: "2", Node: standby.Node, Port: 80, Standby: true}}}
	if g := writerPolicy(newSituation(in), proposal{kind: forestall.Switchover}); !g.OK {
		t.Errorf("with its agent: %+v", g)
	}
	if p := planLoss(in, hostOf); p.State != forestall.Unprotected || !strings.Contains(p.Remedy, "configure fencing") {
		t.Errorf("without a fence device: %+v", p)
	}
	in.Places[0].Nodes[0].Fence = "fence_ipmilan"
	if p := planLoss(in, hostOf); p.State != forestall.Protected {
		t.Errorf("with a fence device: %+v", p)
	}
}

func TestStaleStandbyIsNotPromotedInAGroupWithoutAPrimary(t *testing.T) {
	in := database()
	in.Members = in.Members[1:]
	standby := &in.Members[0]
	standby.StaleSince, standby.Tier = in.Now.Add(-time.Minute), forestall.Hot
	if g := keepsAcknowledgedWrites(newSituation(in), proposal{kind: forestall.Failover, dest: standby}); g.OK || !strings.Contains(g.Value, "has not replicated") {
		t.Errorf("%+v", g)
	}
}

func TestSlowSystemdStandbyGetsTimeToStartAfterRestart(t *testing.T) {
	for ago, want := range map[time.Duration]forestall.OperationKind{0: forestall.PreProvision, 2 * time.Minute: "", hangDelayMax: forestall.PreProvision} {
		in := base()
		in.Spec.Driver, in.Spec.Standbys = "systemd", nil
		in.Members[0] = activeMember("shop-1", "east", 20)
		active, standby := &in.Members[0], &in.Members[1]
		active.Address, standby.Address, standby.Tier = "a:80", "b:80", forestall.Hot
		standby.Phase, standby.PhaseSince, standby.Seen.Ready = forestall.Provisioning, in.Now.Add(-time.Hour), false
		in.Spec.Systemd = &forestall.SystemdSpec{StandbyTier: forestall.Hot, Units: []forestall.SystemdUnit{
			{Name: "1", Node: active.Node, Port: 80}, {Name: "2", Node: standby.Node, Port: 80, Standby: true},
		}}
		active.ID, standby.ID = in.Spec.Members()[0].ID, in.Spec.Members()[1].ID
		if ago > 0 {
			in.Attempts = []Attempt{{Kind: forestall.PreProvision, Failures: 1, Destinations: []forestall.ResourceID{standby.ID}, EndedAt: in.Now.Add(-ago)}}
		}
		if d := Decide(in); d.Operation != want {
			t.Errorf("restart failed %s ago: %q: %s", ago, d.Operation, d.Reason)
		}
	}
}
