package facts

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestFencingOf(t *testing.T) {
	type change = func(*Writer)
	driver := func(name string) change {
		return func(w *Writer) { w.Spec.Driver, w.Fenceable = name, "" }
	}
	unguarded := func(w *Writer) { w.Fenceable, w.Unfenceable = "", "systemd would restart it" }
	connected := func(w *Writer) { w.Connected = true }
	silent := func(w *Writer) { w.Connected, w.Silent = true, true }
	keepsWriting := func(w *Writer) { w.Spec.Policy.OnControlLoss = forestall.KeepWriting }
	onGrants := func(w *Writer) { w.OnGrants = true }
	device := func(name string) change { return func(w *Writer) { w.Device = name } }
	confirmed := func(w *Writer) { w.ConfirmedOff = "ann" }
	beingPromoted := func(w *Writer) { w.Role, w.Phase, w.Fenceable = forestall.RoleStandby, forestall.Activating, "" }

	// Unless a case changes it, the writer is a database under a guardian, and its host is lost.
	for _, c := range []struct {
		name    string
		changes []change
		want    FenceMethod
	}{
		{"its guardian stops it when the lease expires", nil, ByLease},
		{"that needs no device", []change{device("fence_ipmilan")}, ByLease},

		{"something else may start it again", []change{unguarded}, NotFenceable},
		{"its agent can then only try", []change{unguarded, connected}, ByUnverifiedAgent},
		{"a fence device needs no cooperation", []change{unguarded, device("fence_ipmilan")}, ByPower},
		{"after a watchdog's reset it could start again", []change{unguarded, device(FenceWatchdog)}, NotFenceable},
		{"an operator can confirm a power-off", []change{unguarded, confirmed}, ByOperator},

		{"keep_writing ignores the lease", []change{keepsWriting}, NotFenceable},
		{"so its agent must stop it", []change{keepsWriting, connected}, ByAgent},
		{"an open connection does not show that the agent works", []change{keepsWriting, silent}, ByUnverifiedAgent},
		{"peer grants outlast the lease too", []change{onGrants}, NotFenceable},
		{"unless its agent is there", []change{onGrants, connected}, ByAgent},

		{"a database cannot write after an interrupted promotion", []change{beingPromoted}, ByLease},
		{"keep_writing applies only once it is promoted", []change{beingPromoted, keepsWriting}, ByLease},
		{"a service may", []change{driver("process"), beingPromoted}, NotFenceable},
		{"unless it never had a lease", []change{driver("process"), beingPromoted, func(w *Writer) { w.NeverLeased = true }}, ByLease},

		{"a unit needs its agent", []change{driver("systemd")}, NotFenceable},
		{"which sees its storage released", []change{driver("systemd"), connected}, ByAgent},
		{"an agent cannot stop an external endpoint", []change{driver("external"), connected}, NotFenceable},
		{"a VM has no lease", []change{driver("libvirt")}, NotFenceable},
		{"its agent stops it", []change{driver("libvirt"), connected}, ByAgent},
		{"or its hypervisor's watchdog does", []change{driver("libvirt"), device(FenceWatchdog)}, ByPower},
	} {
		w := Writer{Copy: failedPrimary(), Spec: &forestall.GroupSpec{Driver: "postgres", Libvirt: &forestall.LibvirtSpec{}}}
		w.Fenceable = StoppedByGuardian(w.Node)
		for _, change := range c.changes {
			change(&w)
		}
		w.Can = new(w.Spec.Capabilities())
		got := FencingOf(w)
		if got.Method != c.want || got.Why == "" || (got.Remedy == "") != (c.want >= ByOperator) {
			t.Errorf("%s: got %+v, want method %d", c.name, got, c.want)
		}
	}
}
