package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// database returns a healthy single-writer group with one standby.
func database() Snapshot {
	in := base()
	in.Spec.WriterPolicy = forestall.Single
	in.Members[0] = activeMember("shop-1", "east", 20)
	in.Members[0].Role, in.Members[0].Fenceable = forestall.RoleWriter, "its guardian"
	return in
}

func TestRejoinCandidateSelection(t *testing.T) {
	before := func() Member {
		m := standbyMember("shop-0", "east")
		m.Role, m.Phase, m.Health, m.Seen.Running, m.Seen.Ready = forestall.RoleNone, forestall.Quarantine, forestall.HealthFailed, "no", false
		return m
	}
	lost := func() Member {
		m := standbyMember("shop-2", "west")
		m.Phase, m.Seen.Ready = forestall.Provisioning, false
		return m
	}
	for name, c := range map[string]struct {
		members []Member
		change  func(*Snapshot)
		want    forestall.ResourceID
	}{
		"former primary, no standby":            {[]Member{before()}, nil, "shop-0"},
		"former primary, enough standbys":       {[]Member{before(), standbyMember("shop-2", "west")}, nil, ""},
		"unready standby":                       {[]Member{lost()}, nil, "shop-2"},
		"unready standby before former primary": {[]Member{before(), lost()}, nil, "shop-2"},
		"host is disconnected":                  {[]Member{before()}, func(in *Snapshot) { in.Places[0].Nodes[0].Connected = false }, ""},
		"primary is not reporting":              {[]Member{before()}, func(in *Snapshot) { in.Members[0].Seen.At = noon.Add(-time.Minute) }, ""},
		"claimed by an operation":               {[]Member{lost()}, func(in *Snapshot) { in.Members[1].Claim = "op-1" }, ""},
		"three failed attempts": {[]Member{before()}, func(in *Snapshot) {
			in.Attempts = []Attempt{{Kind: forestall.PreProvision, Failures: 3, EndedAt: noon}}
		}, ""},
		"multi-writer group":                   {[]Member{lost()}, func(in *Snapshot) { in.Spec.WriterPolicy = forestall.Multi }, ""},
		"no approval under autonomy recommend": {[]Member{before()}, func(in *Snapshot) { in.Spec.Policy.Autonomy = forestall.Recommend }, "shop-0"},
	} {
		t.Run(name, func(t *testing.T) {
			in := database()
			in.Members = append(in.Members[:1], c.members...)
			if c.change != nil {
				c.change(&in)
			}
			d := Decide(in)
			if got := d.Operation == forestall.PreProvision && d.Class == "rejoin"; got != (c.want != "") || got && (d.Destination != c.want || d.Source != "shop-1") {
				t.Errorf("decided %s %s to %s: %s; want %q", d.Class, d.Operation, d.Destination, d.Reason, c.want)
			}
		})
	}
}

func TestStandbyOfFailedPrimaryIsReadyOnlyForFailover(t *testing.T) {
	in := database()
	in.Spec.Policy.OnFailure.Action = "move"
	in.Members[0].Health, in.Members[0].Seen.Running, in.Members[0].Restarts = forestall.HealthFailed, "no", 9
	in.Members[1].Seen.Ready, in.Members[1].Seen.ReadyAt = false, noon.Add(-20*time.Second)
	if d := Decide(in); d.Operation != forestall.Failover || d.Destination != "shop-2" {
		t.Errorf("decided %s: %s", d.Operation, d.Reason)
	}
	in.Spec.Policy.OnControlLoss = forestall.KeepWriting
	if d := Decide(in); d.Operation != forestall.Failover {
		t.Errorf("the agent reports that the primary exited, but decided %s: %s", d.Operation, d.Reason)
	}
	in.Members[0].Seen.Running, in.Members[0].Seen.FailingFrom, in.Members[0].Seen.PassingFrom = "unknown", []forestall.NodeID{"west-1", "west-2"}, nil
	if d := Decide(in); d.Operation != forestall.Failover {
		t.Errorf("a hung primary that its agent can stop is not replaced: %s", d.Reason)
	}
	in.Members[0].Seen.Silent = true
	if d := Decide(in); d.Operation != "" || !strings.Contains(d.Reason, "keep_writing") {
		t.Errorf("the primary may still be writing, but decided %s: %s", d.Operation, d.Reason)
	}
	in.Members[0].Seen.Running, in.Members[0].Seen.Silent = "no", false
	in.Members[1].Seen.Running = "unknown"
	in.Members[0].RestartedAt, in.Attempts = noon, []Attempt{{Kind: forestall.Restart, EndedAt: noon}}
	if d := Decide(in); d.Operation != "" || !strings.Contains(d.Reason, "destination-ready") {
		t.Errorf("decided %s: %s", d.Operation, d.Reason)
	}
	k := newSituation(in)
	in.Members[1].Seen.Running = "yes"
	if g := destinationReady(k, proposal{kind: forestall.Switchover, source: &in.Members[0], dest: &in.Members[1]}); g.OK {
		t.Errorf("a planned move is not vetoed: %s", g.Value)
	}
}

// synchronous returns a database whose commits wait for a standby.
func synchronous(policy string) Snapshot {
	in := database()
	in.Spec.Driver, in.Spec.Postgres = "postgres", &forestall.PostgresSpec{Sync: 1, SyncPolicy: policy}
	return in
}

func TestAutomaticFailoverLosesNoAcknowledgedWrite(t *testing.T) {
	held := forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2"}}
	for name, c := range map[string]struct {
		change func(*Snapshot)
		want   bool
	}{
		"standby has all commits": {func(in *Snapshot) { in.Status.Held = held }, true},
		"standby has all commits but is stale": {func(in *Snapshot) {
			in.Status.Held, in.Members[1].StaleSince = held, noon.Add(-time.Second)
		}, true},
		"no confirmed standby": {func(*Snapshot) {}, false},
		"one of two sync standbys is available": {func(in *Snapshot) {
			in.Status.Held = forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2", "shop-3"}}
		}, false},
		"asynchronous": {func(in *Snapshot) { in.Spec.Postgres.Sync = 0 }, false},
		"asynchronous, loss accepted in the spec": {func(in *Snapshot) { in.Spec.Postgres.Sync = 0; in.Spec.Policy.AutonomyFor = auto }, true},
		"asynchronous, with approval":             {func(in *Snapshot) { in.Spec.Postgres.Sync = 0; in.Spec.Policy.Autonomy = forestall.Approve }, true},
	} {
		t.Run(name, func(t *testing.T) {
			in := synchronous(forestall.StrictSync)
			in.Spec.Policy.OnFailure.Action = "move"
			in.Members[0].Health, in.Members[0].Seen.Running, in.Members[0].Restarts = forestall.HealthFailed, "no", 9
			c.change(&in)
			want := forestall.Failover
			if !c.want { // its host is up and has all acknowledged writes
				want = forestall.Restart
			}
			if d := Decide(in); d.Operation != want {
				t.Errorf("decided %q: %s", d.Operation, d.Reason)
			}
			for _, p := range in.Places {
				for i := range p.Nodes {
					p.Nodes[i].Connected = p.Nodes[i].Connected && p.Nodes[i].ID != in.Members[0].Node
				}
			}
			d := Decide(in)
			if got := d.Operation == forestall.Failover; got != c.want || !got && firstVeto(d) != "acknowledged-writes" {
				t.Errorf("without its host decided %q: %s", d.Operation, d.Reason)
			}
		})
	}
}

func TestRestartIsPreferredToLaggingStandby(t *testing.T) {
	for behind, want := range map[time.Duration]forestall.OperationKind{time.Second: forestall.Failover, 20 * time.Second: forestall.Restart} {
		in := synchronous("")
		in.Spec.Postgres.Sync, in.Spec.Policy.AutonomyFor, in.Spec.Policy.OnFailure.Action = 0, auto, "move"
		m := &in.Members[0]
		m.Health, m.HealthSince, m.Seen.Running, m.Restarts = forestall.HealthFailed, noon.Add(-time.Second), "no", 9
		in.Members[1].Seen.ReadyAt = m.HealthSince.Add(-behind)
		if d := Decide(in); d.Operation != want {
			t.Errorf("%s behind: decided %q: %s", behind, d.Operation, d.Reason)
		}
	}
}

func TestStandbyOfFormerPrimaryIsNotPromotedAutomatically(t *testing.T) {
	for stale, want := range map[time.Time]forestall.OperationKind{{}: forestall.Failover, noon.Add(-2 * time.Second): ""} {
		in := database()
		in.Spec.Policy.AutonomyFor = auto
		m := &in.Members[0]
		m.Health, m.HealthSince, m.Seen.Running, m.Seen.PassingFrom = forestall.HealthFailed, noon, "no", nil
		in.Places[0].Nodes[0].Connected = false // prevents a restart in place
		in.Members[1].StaleSince = stale
		d := Decide(in)
		if d.Operation != want || want == "" && firstVeto(d) != "acknowledged-writes" {
			t.Errorf("stale since %s: decided %q: %s", stale, d.Operation, d.Reason)
		}
		in.Asked = &Request{By: "ada", Reason: "what it has is enough", Kind: forestall.Failover}
		if d := Decide(in); d.Operation != want { // the operation would refuse to promote it
			t.Errorf("asked for without consent, stale since %s: decided %q: %s", stale, d.Operation, d.Reason)
		}
		in.Asked.AcceptDataLoss = true
		if d := Decide(in); d.Operation != forestall.Failover {
			t.Errorf("asked for, stale since %s: decided %q: %s", stale, d.Operation, d.Reason)
		}
	}
}

func TestIrreplaceablePrimaryRestartsWithBackOff(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	in.Spec.Policy.OnFailure.Action = "move"
	in.Members[0].Health, in.Members[0].Seen.Running, in.Members[0].Restarts = forestall.HealthFailed, "no", 3
	in.Spec.Policy.OnFailure.Restarts = 1
	const pause = retryAfter << 2
	for ago, want := range map[time.Duration]forestall.OperationKind{pause - time.Second: "", pause: forestall.Restart} {
		in.Members[0].RestartedAt = noon.Add(-ago)
		if d := Decide(in); d.Operation != want {
			t.Errorf("%s after the last one decided %q: %s", ago, d.Operation, d.Reason)
		}
	}
}

var auto = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}

func TestSwitchoverRequiresSyncStandbyForNewPrimary(t *testing.T) {
	ask := func(in Snapshot, hold bool) forestall.Decision {
		in.Asked = &Request{By: "ada", Reason: "a new kernel", Kind: forestall.Switchover}
		if hold {
			in.Holds = []forestall.Hold{{Mode: forestall.Maintenance, Scope: forestall.ScopeNode, Name: string(in.Members[0].Node)}}
		}
		return Decide(in)
	}
	if d := ask(synchronous(forestall.StrictSync), false); d.Operation != forestall.Switchover { // the former primary becomes the standby
		t.Errorf("decided %q: %s", d.Operation, d.Reason)
	}
	if d := ask(synchronous(forestall.StrictSync), true); d.Operation != "" || firstVeto(d) != "synchrony" {
		t.Errorf("decided %q: %s", d.Operation, d.Reason)
	}
	if d := ask(synchronous("degrade_after 5s"), true); d.Operation != forestall.Switchover {
		t.Errorf("decided %q: %s", d.Operation, d.Reason)
	}
}

func TestExternallyStartedPrimaryIsFailedAndRestarted(t *testing.T) {
	in := database()
	m := &in.Members[0]
	m.PhaseSince, m.HealthSince = noon.Add(-time.Minute), noon.Add(-time.Minute)
	m.Seen.ReadOnly, m.Seen.Ready, m.Seen.PassingFrom = true, false, nil // no probe result for a standby that is not receiving WAL
	p := assessment{Resource: m.Resource, policy: in.Spec.Policy, score: m.Score, seen: m.Seen, now: noon}
	if c, ok := p.assess(); !ok || c.Health != forestall.HealthFailed {
		t.Errorf("it is %q by %s: %s", c.Health, c.Trigger, c.Reason)
	}
	p.PhaseSince = noon.Add(-time.Second)
	if c, ok := p.assess(); ok && c.Health == forestall.HealthFailed {
		t.Errorf("a second after it became the writer: %s", c.Reason)
	}
	m.Health = forestall.HealthFailed
	p.Resource = m.Resource
	if c, ok := p.assess(); ok {
		t.Errorf("still read-only, but became %q: %s", c.Health, c.Reason)
	}
	p.HealthSince, p.seen.At = noon.Add(-p.policy.OnFailure.Grace.D()), noon.Add(-500*time.Millisecond)
	if c, ok := p.assess(); ok {
		t.Errorf("still read-only after the grace, but became %q: %s", c.Health, c.Reason)
	}
	if d := Decide(in); d.Operation != forestall.Restart {
		t.Errorf("decided %q: %s", d.Operation, d.Reason)
	}
}

// A standby on the primary's host would fail together with it.
func TestStandbyIsNotPlacedOnPrimaryHost(t *testing.T) {
	in := database()
	home := &in.Places[0]
	home.Nodes = home.Nodes[:1]
	home.Nodes[0].ID = in.Members[0].Node
	if p := newSituation(in).placeHome(); p.node != "" {
		t.Errorf("beside the writer on %s", p.node)
	}
	home.Nodes = append(home.Nodes, home.Nodes[0])
	home.Nodes[1].ID = "another"
	if p := newSituation(in).placeHome(); p.node != "another" {
		t.Errorf("on %q", p.node)
	}
}
