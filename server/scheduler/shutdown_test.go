package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestShutdownDecisions(t *testing.T) {
	type edit = func(*Snapshot)
	down := func(place int) edit {
		return func(in *Snapshot) {
			for i := range in.Places[place].Nodes {
				n := &in.Places[place].Nodes[i]
				n.ShutdownSince, n.HandsOver = noon.Add(-time.Second), true
			}
		}
	}
	source, destination := down(0), down(1)
	alone := func(in *Snapshot) { in.Members = in.Members[:1] }
	vm := func(in *Snapshot) {
		in.Spec.Kind, in.Spec.Driver, in.Spec.Libvirt = forestall.VM, "libvirt", &forestall.LibvirtSpec{Storage: forestall.StorageShared}
		in.Members[0].VM = forestall.VMInfo{Domain: "shop", Definition: "stored"}
	}
	attempt := func(a Attempt) edit { return func(in *Snapshot) { in.Attempts = []Attempt{a} } }
	for name, c := range map[string]struct {
		edits []edit
		want  forestall.OperationKind
		veto  string
	}{
		"cool-down and storm mode": {[]edit{source, func(in *Snapshot) { in.Status.CoolDownUntil, in.Places[0].Storm = noon.Add(time.Hour), true }}, forestall.Switchover, ""},
		"paused":                   {[]edit{source, held(forestall.Pause)}, "", "hold"},
		"no standby":               {[]edit{source, alone}, forestall.PreProvision, ""},
		"both hosts":               {[]edit{source, destination}, "", "destination-capacity"},
		"both hosts, no standby":   {[]edit{source, destination, alone}, "", "destination-capacity"},
		"earlier failure":          {[]edit{source, attempt(Attempt{Kind: forestall.Switchover, Failures: 1, EndedAt: noon.Add(-2 * time.Second)})}, forestall.Switchover, ""},
		"cancelled":                {[]edit{source, attempt(Attempt{Kind: forestall.Switchover, Refused: true, EndedAt: noon})}, "", "retry"},
		"VM":                       {[]edit{source, vm, alone}, forestall.Migrate, ""},
		"VM, both hosts":           {[]edit{source, destination, vm, alone}, "", "destination-capacity"},
		"VM, migration failed":     {[]edit{source, vm, attempt(Attempt{Kind: forestall.Migrate, Failures: 1, EndedAt: noon})}, forestall.Switchover, ""},
		"stopped on the host":      {[]edit{source, killed}, forestall.Failover, ""},
		"manual restart there":     {[]edit{source, killed, func(in *Snapshot) { in.Asked = &Request{Kind: forestall.Restart} }}, "", "destination-capacity"},
		"manual move there":        {[]edit{destination, func(in *Snapshot) { in.Asked = &Request{Kind: forestall.Switchover} }}, "", "destination-capacity"},
	} {
		in := base()
		in.Members[0].Score = standbyMember("", "").Score
		for _, edit := range c.edits {
			edit(&in)
		}
		if d := Decide(in); d.Operation != c.want || firstVeto(d) != c.veto {
			t.Errorf("%s: got %q with veto %q, want %q with %q: %s", name, d.Operation, firstVeto(d), c.want, c.veto, d.Reason)
		}
	}
}

func TestProtectionNamesTheFencingProblem(t *testing.T) {
	const problem = "the agent has no cgroup v2 directory"
	in := base()
	in.Spec.WriterPolicy, in.Members[0].Role = forestall.Single, forestall.RoleWriter
	in.Members[0].Seen = &Observation{Running: "yes", At: noon, PassingFrom: []forestall.NodeID{"west-1"}, Unfenceable: problem}
	if p := planLoss(in, hostOf); p.State != forestall.Unprotected || !strings.Contains(p.Reason, problem) {
		t.Errorf("got %+v, want the reason %q", p, problem)
	}
}
