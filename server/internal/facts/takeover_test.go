package facts

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestTakeoverBy(t *testing.T) {
	type change = func(*Destination)
	failover := func(d *Destination) { d.Kind, d.Source = forestall.Failover, failedPrimary() }
	unready := func(d *Destination) { d.Seen.Ready = false }
	stopped := func(tier forestall.Tier) change {
		return func(d *Destination) { d.Tier, d.Seen.Running, d.Seen.PassingFrom = tier, "no", nil }
	}
	failingFrom := func(n forestall.NodeID) change {
		return func(d *Destination) { d.Seen.FailingFrom, d.Seen.PassingFrom = []forestall.NodeID{n}, nil }
	}
	service := func(d *Destination) { d.Can.HoldsData, d.Spec.WriterPolicy = false, forestall.Multi }
	claimed := func(d *Destination) { d.Claim = "op-1" }
	disconnected := func(d *Destination) { d.Host.Connected = false }
	overcommitted := func(d *Destination) { d.Host.Used = 5 }

	// Unless a case changes it, the destination is a database's hot standby in a switchover. The result
	// names the first finding that fails.
	for _, c := range []struct {
		name    string
		changes []change
		want    string
	}{
		{"a ready standby", nil, ""},

		{"it has failed", []change{func(d *Destination) { d.Health = forestall.HealthFailed }}, "eligible"},
		{"it is still being provisioned", []change{func(d *Destination) { d.Phase = forestall.Provisioning }}, "eligible"},
		{"it is active", []change{func(d *Destination) { d.Role = forestall.RoleWriter }}, "eligible"},
		{"its rule excludes it", []change{func(d *Destination) { d.Standby.NoPromotion = true }}, "eligible"},
		{"another operation uses it", []change{claimed}, "eligible"},
		{"that operation would be ended", []change{claimed, func(d *Destination) { d.Operation = "op-1" }}, ""},

		{"nothing reports about it", []change{func(d *Destination) { d.Seen.At = time.Time{} }}, "ready"},
		{"its health is unknown", []change{func(d *Destination) { d.Health = forestall.Unknown }}, "ready"},
		{"it is not ready", []change{unready}, "ready"},
		{"its readiness is old", []change{func(d *Destination) { d.Seen.ReadyAt = noon.Add(-time.Minute) }}, "ready"},
		{"it cannot be ready once its primary has failed", []change{unready, failover}, ""},
		{"a service's standby needs no primary", []change{unready, failover, service}, "ready"},
		{"a hot standby must run", []change{stopped(forestall.Hot)}, "ready"},
		{"a warm process is frozen, not stopped", []change{service, stopped(forestall.Warm)}, "ready"},
		{"a cold one starts when it is needed", []change{service, stopped(forestall.Cold)}, ""},
		{"its probes fail", []change{failingFrom("host-of-primary")}, "ready"},
		{"a failover distrusts the failed node's probes", []change{failingFrom("host-of-primary"), failover}, ""},
		{"but not those of others", []change{failingFrom("peer"), failover}, "ready"},
		{"a new instance may share the fault of a source that still runs", []change{service, failover, func(d *Destination) {
			d.Source.Process, d.PhaseSince, d.Seen.PassingFrom = Running, noon, nil
		}}, "ready"},

		{"its agent is not connected", []change{disconnected}, "host"},
		{"a listed member works without it", []change{disconnected, func(d *Destination) { d.Seen.Unattended = true }}, ""},
		{"but cannot be drilled", []change{disconnected, func(d *Destination) { d.Seen.Unattended, d.Kind = true, forestall.Drill }}, "host"},
		{"its host is shutting down", []change{func(d *Destination) { d.Host.ShuttingDown = true }}, "host"},
		{"its host is overcommitted", []change{overcommitted}, "host"},
		{"which is better than an outage", []change{overcommitted, failover}, ""},
	} {
		d := Destination{
			Copy: standby("a"), Seen: working(), Host: Host{Alive: true, Connected: true, Used: 1, Slots: 4}, Kind: forestall.Switchover, Now: noon,
			Spec: &forestall.GroupSpec{WriterPolicy: forestall.Single}, Can: &forestall.Capabilities{HoldsData: true},
		}
		for _, change := range c.changes {
			change(&d)
		}
		d.Copy = CopyOf(d.Resource, d.Can.HoldsData, d.Seen, noon)
		takeover, got := TakeoverBy(d), ""
		switch {
		case !takeover.Eligible.OK:
			got = "eligible"
		case !takeover.Ready.OK:
			got = "ready"
		case !takeover.Host.OK:
			got = "host"
		}
		if got != c.want || takeover.OK() != (c.want == "") {
			t.Errorf("%s: got %+v, want %q to fail", c.name, takeover, c.want)
		}
	}
}
