package policy

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestShutdownDecisions(t *testing.T) {
	type edit = func(*situation.Snapshot)
	down := func(place int) edit {
		return func(in *situation.Snapshot) {
			for i := range in.Places[place].Nodes {
				n := &in.Places[place].Nodes[i]
				n.ShutdownSince, n.HandsOver = fixture.Noon.Add(-time.Second), true
			}
		}
	}
	source, destination := down(0), down(1)
	alone := func(in *situation.Snapshot) { in.Members = in.Members[:1] }
	vm := func(in *situation.Snapshot) {
		in.Spec.Kind, in.Spec.Driver, in.Spec.Libvirt = forestall.VM, "libvirt", &forestall.LibvirtSpec{Storage: forestall.StorageShared}
		in.Members[0].VM = forestall.VMInfo{Domain: "shop", Definition: "stored"}
	}
	attempt := func(a situation.Attempt) edit {
		return func(in *situation.Snapshot) { in.Attempts = []situation.Attempt{a} }
	}
	for name, c := range map[string]struct {
		edits []edit
		want  forestall.OperationKind
		veto  string
	}{
		"cool-down and storm mode": {[]edit{source, func(in *situation.Snapshot) {
			in.Status.CoolDownUntil, in.Places[0].Storm = fixture.Noon.Add(time.Hour), true
		}}, forestall.Switchover, ""},
		"paused":                 {[]edit{source, fixture.Held(forestall.Pause)}, "", "hold"},
		"no standby":             {[]edit{source, alone}, forestall.PreProvision, ""},
		"both hosts":             {[]edit{source, destination}, "", "destination-capacity"},
		"both hosts, no standby": {[]edit{source, destination, alone}, "", "destination-capacity"},
		"earlier failure":        {[]edit{source, attempt(situation.Attempt{Kind: forestall.Switchover, Failures: 1, EndedAt: fixture.Noon.Add(-2 * time.Second)})}, forestall.Switchover, ""},
		"cancelled":              {[]edit{source, attempt(situation.Attempt{Kind: forestall.Switchover, Refused: true, EndedAt: fixture.Noon})}, "", "retry"},
		"VM":                     {[]edit{source, vm, alone}, forestall.Migrate, ""},
		"VM, both hosts":         {[]edit{source, destination, vm, alone}, "", "destination-capacity"},
		"VM, migration failed":   {[]edit{source, vm, attempt(situation.Attempt{Kind: forestall.Migrate, Failures: 1, EndedAt: fixture.Noon})}, forestall.Switchover, ""},
		"stopped on the host":    {[]edit{source, fixture.Killed}, forestall.Failover, ""},
		"manual restart there":   {[]edit{source, fixture.Killed, func(in *situation.Snapshot) { in.Asked = &situation.Request{Kind: forestall.Restart} }}, "", "destination-capacity"},
		"manual move there":      {[]edit{destination, func(in *situation.Snapshot) { in.Asked = &situation.Request{Kind: forestall.Switchover} }}, "", "destination-capacity"},
	} {
		in := fixture.Base()
		in.Members[0].Score = fixture.StandbyMember("", "").Score
		for _, edit := range c.edits {
			edit(&in)
		}
		if d := Decide(in); d.Operation != c.want || FirstVeto(d) != c.veto {
			t.Errorf("%s: got %q with veto %q, want %q with %q: %s", name, d.Operation, FirstVeto(d), c.want, c.veto, d.Reason)
		}
	}
}
