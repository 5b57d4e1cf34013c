package policy

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestVMDecisions(t *testing.T) {
	type edit = func(*situation.Snapshot)
	hypervisor := func(in *situation.Snapshot) { in.Members[0].Score.Hypervisor = true }
	single := func(in *situation.Snapshot) {
		in.Members, in.Spec.Standbys, in.Spec.WriterPolicy = in.Members[:1], nil, forestall.Single
		in.Members[0].Role = forestall.RoleWriter
	}
	hung := func(in *situation.Snapshot) {
		in.Members[0].Health = forestall.HealthFailed
		in.Members[0].Seen = &situation.Observation{Running: "yes", At: fixture.Noon, FailingFrom: []forestall.NodeID{"west-1"}}
	}
	lost := func(in *situation.Snapshot) {
		hung(in)
		in.Members[0].Seen.Running, in.Places[0].Nodes[0].Connected = "unknown", false
	}
	paused := func(cause forestall.PauseCause) edit {
		return func(in *situation.Snapshot) { hung(in); in.Members[0].Seen.Paused = cause }
	}
	full := paused(forestall.PausedByIOError)
	failed := func(kind forestall.OperationKind, ago time.Duration) edit {
		return func(in *situation.Snapshot) {
			in.Attempts = []situation.Attempt{{Kind: kind, Failures: 1, EndedAt: fixture.Noon.Add(-ago), Nodes: []forestall.NodeID{"east-1"}}}
		}
	}
	fence := func(in *situation.Snapshot) { in.Places[0].Nodes[0].Fence = "fence_ipmilan" }
	reset := func(in *situation.Snapshot) {
		m := &in.Members[0]
		in.Spec.Libvirt.ResetAfter, m.HealthSince, m.Seen.FailingSince = forestall.Duration(time.Minute), fixture.Noon.Add(-90*time.Second), fixture.Noon.Add(-90*time.Second)
	}
	maintenance := func(in *situation.Snapshot) {
		in.Holds = []forestall.Hold{{Mode: forestall.Maintenance, Scope: forestall.ScopeFleet}}
	}
	stopped := func(in *situation.Snapshot) { in.Spec.Libvirt.State = forestall.DesiredStopped }
	noMemory := func(in *situation.Snapshot) { in.Members[0].VM.Memory, in.Places[1].Nodes[0].MemoryFree = 2<<30, 1<<30 }
	isolated := func(in *situation.Snapshot) {
		hung(in)
		seen := in.Members[0].Seen
		seen.Isolated, seen.Ready, seen.PassingFrom = true, true, []forestall.NodeID{"east-1"}
	}
	// paths gives the VM's host and the other host those results, for the given time.
	paths := func(own, other forestall.VMPaths, d time.Duration) edit {
		return func(in *situation.Snapshot) {
			in.Spec.Policy.OnFailure.Grace = forestall.Duration(time.Minute)
			for node, p := range map[forestall.NodeID]forestall.VMPaths{"east-1": own, "west-1": other} {
				c := situation.TakeoverCheck{UplinkFor: d, StorageFor: d}
				c.Node, c.Resource, c.Paths = node, in.Members[0].ID, p
				in.Checks = append(in.Checks, c)
			}
		}
	}
	uplinks := func(own, other forestall.UplinkState, d time.Duration) edit {
		return paths(forestall.VMPaths{Uplink: own, ReachesGuest: true}, forestall.VMPaths{Uplink: other}, d)
	}
	storage := func(own, other forestall.StorageState, d time.Duration) edit {
		return paths(forestall.VMPaths{Storage: own}, forestall.VMPaths{Storage: other}, d)
	}
	limits := func(in *situation.Snapshot) {
		in.Status.CoolDownUntil, in.Places[0].Storm, in.Spec.Policy.Prediction = fixture.Noon.Add(time.Hour), true, "off"
	}
	standbyFrom := func(nodes ...forestall.NodeID) edit {
		return func(in *situation.Snapshot) { in.Members[1].Seen.PassingFrom = nodes }
	}
	resumed := failed(forestall.Restart, 0)
	ask := func(a situation.Request) edit { return func(in *situation.Snapshot) { in.Asked = &a } }
	for name, c := range map[string]struct {
		edits []edit
		want  forestall.OperationKind
		veto  string
	}{
		"hypervisor at risk":          {[]edit{single, hypervisor}, forestall.Migrate, ""},
		"hypervisor at risk, standby": {[]edit{hypervisor}, forestall.Migrate, ""},
		"guest at risk":               {[]edit{single}, "", ""},
		"guest at risk, standby":      {nil, forestall.Switchover, ""},
		"destination at risk":         {[]edit{single, hypervisor, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Risk = 80 }}, "", "destination-healthier"},
		"destination full":            {[]edit{single, hypervisor, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Used = 4 }}, "", "destination-capacity"},
		"failed migration, standby": {[]edit{hypervisor, func(in *situation.Snapshot) {
			in.Attempts = []situation.Attempt{{Kind: forestall.Migrate, Failures: 1, EndedAt: fixture.Noon}}
		}}, forestall.Switchover, ""},
		"crashed":                  {[]edit{single, fixture.Killed}, forestall.Restart, ""},
		"rebooting guest":          {[]edit{single, hung, fence}, "", ""},
		"hung guest":               {[]edit{single, hung, reset}, forestall.Restart, ""},
		"hung guest, second reset": {[]edit{single, hung, reset, func(in *situation.Snapshot) { in.VM.Resets = 1 }}, "", ""},
		"hung guest, maintenance":  {[]edit{single, hung, reset, maintenance}, "", "hold"},
		"hung guest, storm":        {[]edit{single, hung, reset, func(in *situation.Snapshot) { in.Places[0].Storm = true }}, "", "storm"},
		"hung guest, migrating": {[]edit{single, hung, reset, func(in *situation.Snapshot) {
			in.Status.Operation = &situation.RunningOperation{Kind: forestall.Migrate, State: forestall.Running}
		}}, "", "operation"},
		"no reset while paused":         {[]edit{single, paused(forestall.PausedOnRequest), reset}, "", ""},
		"no reset if only cut off":      {[]edit{single, hung, reset, func(in *situation.Snapshot) { in.Members[0].Seen.Ready = true }}, "", ""},
		"stopped":                       {[]edit{single, hypervisor, stopped}, forestall.StopVM, ""},
		"stopped, paused":               {[]edit{single, full, stopped}, "", ""},
		"stopped, lost host":            {[]edit{single, lost, fence, stopped}, "", ""},
		"no memory":                     {[]edit{single, lost, fence, noMemory}, "", "destination-capacity"},
		"no memory, named node":         {[]edit{single, lost, fence, noMemory, ask(situation.Request{Kind: forestall.Failover, Node: "west-1"})}, forestall.Failover, ""},
		"lost host, anti-affinity":      {[]edit{single, lost, fence, func(in *situation.Snapshot) { in.VM.Avoid = []forestall.NodeID{"west-1"} }}, forestall.Failover, ""},
		"full disk":                     {[]edit{single, full}, forestall.Restart, ""},
		"full disk, back-off":           {[]edit{single, full, failed(forestall.Restart, 0)}, "", "retry"},
		"full disk, many restarts":      {[]edit{single, full, failed(forestall.Restart, time.Minute), func(in *situation.Snapshot) { in.Members[0].Restarts = 9 }}, forestall.Restart, ""},
		"full disk, approve":            {[]edit{single, full, func(in *situation.Snapshot) { in.Spec.Policy.Autonomy = forestall.Approve }}, "", ""},
		"full disk, standby":            {[]edit{full}, forestall.Restart, ""},
		"failed resume, standby":        {[]edit{full, failed(forestall.Restart, 0)}, forestall.Failover, ""},
		"paused by an operator":         {[]edit{paused(forestall.PausedOnRequest)}, "", ""},
		"failed start after a failover": {[]edit{single, fixture.Killed, failed(forestall.Failover, time.Minute)}, forestall.Failover, ""},
		"lost host":                     {[]edit{single, lost, fence}, forestall.Failover, ""},
		"lost host, no fence":           {[]edit{single, lost}, "", "writer-policy"},
		"lost host, local disks":        {[]edit{single, lost, fence, func(in *situation.Snapshot) { in.Spec.Libvirt.Storage = forestall.StorageLocal }}, "", "movable"},
		"lost host, moved with virsh":   {[]edit{single, lost, fence, func(in *situation.Snapshot) { in.Members[0].VM.Definition = "" }}, "", "movable"},
		"manual failover without proof": {[]edit{single, lost, ask(situation.Request{Kind: forestall.Failover})}, "", "writer-policy"},
		"manual failover, powered off":  {[]edit{single, lost, ask(situation.Request{Kind: forestall.Failover, PoweredOff: "east-1"})}, forestall.Failover, ""},
		"manual switchover":             {[]edit{single, ask(situation.Request{Kind: forestall.Switchover})}, forestall.Migrate, ""},
		"unknown node":                  {[]edit{single, ask(situation.Request{Kind: forestall.Migrate, Node: "north-1"})}, "", "destination-capacity"},

		"isolated":                      {[]edit{single, isolated, fence}, "", ""},
		"isolated, manual migration":    {[]edit{single, isolated, ask(situation.Request{Kind: forestall.Migrate})}, forestall.Migrate, ""},
		"isolated, like its standby":    {[]edit{isolated, standbyFrom("west-1")}, "", ""},
		"isolated, reachable standby":   {[]edit{isolated, standbyFrom("west-1", "west-2")}, forestall.Failover, ""},
		"switch without carrier":        {[]edit{single, isolated, uplinks("down", "down", time.Hour)}, "", ""},
		"switch that does not forward":  {[]edit{single, isolated, uplinks("silent", "silent", time.Hour)}, "", ""},
		"other port only has a carrier": {[]edit{single, isolated, uplinks("down", "silent", time.Hour)}, "", ""},
		"other port has just returned":  {[]edit{single, isolated, uplinks("down", "works", 20*time.Second)}, "", ""},
		"probing nodes are cut off":     {[]edit{single, isolated, uplinks("works", "works", time.Hour)}, "", ""},
		"both behind the fault":         {[]edit{single, isolated, paths(forestall.VMPaths{Uplink: "silent"}, forestall.VMPaths{Uplink: "works", ReachesGuest: true}, time.Hour)}, "", ""},
		"lost uplink":                   {[]edit{single, isolated, limits, uplinks("down", "linked", time.Minute)}, forestall.Migrate, ""},
		"lost uplink, maintenance":      {[]edit{single, isolated, maintenance, uplinks("down", "works", time.Minute)}, "", "hold"},
		"lost uplink, no host address":  {[]edit{single, hung, reset, uplinks("silent", "works", time.Minute)}, forestall.Migrate, ""},
		"lost switch, no host address":  {[]edit{single, hung, reset, uplinks("silent", "silent", time.Hour)}, "", ""},
		"hung libvirtd":                 {[]edit{single, hung, fence, reset, func(in *situation.Snapshot) { in.Members[0].Seen.Running = "unknown" }}, forestall.Failover, ""},
		"lost storage":                  {[]edit{single, full, resumed, storage("broken", "works", time.Minute)}, forestall.Failover, ""},
		"lost storage, hung guest":      {[]edit{single, hung, storage("broken", "works", time.Minute)}, forestall.Failover, ""},
		"lost storage, not yet resumed": {[]edit{single, full, storage("broken", "works", time.Minute)}, forestall.Restart, ""},
		"lost storage, briefly":         {[]edit{single, full, resumed, storage("broken", "works", 50*time.Second)}, "", "retry"},
		"storage down for all":          {[]edit{single, full, resumed, storage("broken", "broken", time.Hour)}, "", "retry"},
		"storage full":                  {[]edit{single, full, resumed, storage("full", "works", time.Hour)}, "", "retry"},
		"bad block":                     {[]edit{single, full, resumed, storage("works", "works", time.Hour)}, "", "retry"},

		"failback": {[]edit{single, func(in *situation.Snapshot) {
			in.Members[0].Score, in.Spec.Home, in.Status.MovedAt = fixture.StandbyMember("", "").Score, "west", fixture.Noon.Add(-2*time.Hour)
		}}, forestall.Migrate, ""},
	} {
		in := fixture.Base()
		in.Spec.Kind, in.Spec.Driver, in.Spec.Libvirt = forestall.VM, "libvirt", &forestall.LibvirtSpec{Storage: forestall.StorageShared}
		in.Members[0].VM = forestall.VMInfo{Domain: "shop", Definition: "stored"}
		for _, edit := range c.edits {
			edit(&in)
		}
		if d := Decide(in); d.Operation != c.want || FirstVeto(d) != c.veto {
			t.Errorf("%s: got %q with veto %q, want %q with %q: %s", name, d.Operation, FirstVeto(d), c.want, c.veto, d.Reason)
		}
	}
}
