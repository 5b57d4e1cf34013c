package evidence

import (
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

// asyncPair is a database whose primary writes 100 bytes a second, and whose leader stores positions.
type asyncPair struct {
	state
	t              *testing.T
	leader         *Store
	maxLag         forestall.Bytes
	onControlLoss  string
	grace          time.Duration
	failover       forestall.Autonomy
	second, writes int
	written, has   uint64
	granted        forestall.StandbyPositions
	agentStarted   int  // the second since which the standby's agent knows of all grants
	legacy         bool // the feature version stores no positions
}

type pairFault int

const (
	primarySilent pairFault = 1 << iota
	primaryLost
	primaryCutOff
	standbySilent
	standbyStalled
	probesFail
	sessionsWork
	probesConnect
	probesPass
	leaseRenewed
)

func newAsyncPair(t *testing.T) *asyncPair {
	p := &asyncPair{t: t, state: state{resources: []forestall.Resource{
		{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleWriter, Address: "10.0.0.1:5432"},
		{ID: "shop-2", Group: "shop", Node: "west-1", Role: forestall.RoleStandby, Tier: forestall.Hot},
	}}}
	return p.elect().run(60, 0)
}

func (p *asyncPair) Groups() iter.Seq[forestall.Group] {
	spec := forestall.GroupSpec{ID: "shop", Kind: forestall.Database, Driver: "postgres", Postgres: &forestall.PostgresSpec{}}
	spec.Policy.OnFailure.MaxLag, spec.Policy.OnControlLoss = p.maxLag, p.onControlLoss
	if p.failover != "" {
		spec.Policy.OnFailure.Grace = forestall.Duration(p.grace)
		spec.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: p.failover}
	}
	return slices.Values([]forestall.Group{{Spec: spec}})
}

func (p *asyncPair) knownSince(second int) forestall.Duration {
	return forestall.Duration(time.Duration(max(p.second-second, 0)) * time.Second)
}

func (p *asyncPair) elect() *asyncPair {
	var err error
	if p.leader, err = NewStore(prometheus.NewRegistry()); err != nil {
		p.t.Fatal(err)
	}
	return p
}

func (p *asyncPair) run(seconds int, faults pairFault) *asyncPair {
	for range seconds {
		p.second++
		now := at(p.second)
		report := func(r forestall.Resource, offset uint64) {
			position := forestall.Position{Timeline: 1, Offset: offset}
			d := &forestall.DataState{Role: r.Role, Source: "10.0.0.1:5432", Received: position, Replayed: position}
			p.leader.Report(r.Node, now, nil, []forestall.Observed{{Resource: r.ID, At: now, Running: "yes", Ready: true, Data: d, Granted: p.granted, GrantsKnownFor: p.knownSince(p.agentStarted)}}, nil)
		}
		if p.leader.Tick(p, now); faults&primaryLost == 0 {
			p.written += 100
		}
		if faults&(standbyStalled|primaryLost|primaryCutOff) == 0 {
			p.has = p.written
		}
		if faults&primaryCutOff != 0 {
			p.leader.resources["shop-1"].unreachableSince = now
		}
		if faults&sessionsWork != 0 {
			p.leader.resources["shop-1"].clients.exchangedAt = now
		}
		if faults&probesFail != 0 {
			e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", Value: 1, PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
			if faults&probesConnect != 0 {
				e.Failure = forestall.ProbeNoResponse
			}
			p.leader.Report("north-1", now, []forestall.Evidence{e}, nil, nil)
		}
		if faults&probesPass != 0 {
			p.leader.Report("north-1", now, []forestall.Evidence{{Resource: "shop-1", Signal: "probe.write", At: now, TTL: forestall.Duration(TTL)}}, nil, nil)
		}
		if faults&leaseRenewed != 0 {
			p.leader.NoteRenewal("shop", now, 11*time.Second)
		}
		if faults&(primarySilent|primaryLost) == 0 {
			report(p.resources[0], p.written)
		}
		if faults&standbySilent == 0 {
			report(p.resources[1], p.has)
		}
		p.leader.observeAndView(p, now)
		if positions, due := p.leader.PositionsToStore(p.resources[1], false, now); due && !p.legacy {
			p.resources[1].Positions, p.writes = positions, p.writes+1
		}
	}
	return p
}

func TestComparisonOfPositionsSurvivesLeaderChangeAndFencing(t *testing.T) {
	for name, c := range map[string]struct {
		before             func(*asyncPair)
		behind, rolledBack bool
	}{
		"current":              {before: func(*asyncPair) {}},
		"briefly stalled":      {before: func(p *asyncPair) { p.run(8, standbyStalled) }},
		"caught up again":      {before: func(p *asyncPair) { p.run(40, standbyStalled).run(1, 0) }},
		"only its agent down":  {before: func(p *asyncPair) { p.run(40, standbySilent) }},
		"primary just cut off": {before: func(p *asyncPair) { p.run(12, primaryCutOff) }},

		"stalled":                   {before: func(p *asyncPair) { p.run(14, standbyStalled) }, behind: true},
		"cut off":                   {before: func(p *asyncPair) { p.run(15, standbyStalled|standbySilent) }, behind: true},
		"stalled after its agent":   {before: func(p *asyncPair) { p.run(40, standbySilent).run(15, standbyStalled|standbySilent) }, behind: true},
		"stalled under two leaders": {before: func(p *asyncPair) { p.run(8, standbyStalled).elect().run(8, standbyStalled) }, behind: true},
		"stalled unobserved":        {before: func(p *asyncPair) { p.run(40, standbyStalled|primarySilent).run(1, standbyStalled).run(3, primaryLost) }, behind: true},
		"stalled before a cut":      {before: func(p *asyncPair) { p.run(40, standbyStalled).run(12, primaryCutOff) }, behind: true},
		"primary long cut off":      {before: func(p *asyncPair) { p.run(60, primaryCutOff) }, behind: true},
		"partly caught up":          {before: func(p *asyncPair) { p.run(60, standbyStalled); p.has += 3000 }, behind: true},
		"above max_lag":             {before: func(p *asyncPair) { p.maxLag = 200; p.run(7, standbyStalled|standbySilent) }, behind: true},

		"disk rolled back": {before: func(p *asyncPair) { p.run(4, standbyStalled|standbySilent); p.has -= 200 }, rolledBack: true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, event := range []string{"nothing", "leader change", "fencing"} {
				p := newAsyncPair(t)
				switch c.before(p); event {
				case "leader change":
					p.elect()
				case "fencing":
					p.resources[0].Role = forestall.RoleNone
				}
				if seen := p.run(5, primaryLost).leader.observeAndView(p, at(p.second)).Seen["shop-2"]; seen.Behind != c.behind || seen.RolledBack != c.rolledBack {
					t.Errorf("after %s: behind %t, rolled back %t", event, seen.Behind, seen.RolledBack)
				}
			}
		})
	}
}

func TestUnknownLagExceedsLimit(t *testing.T) {
	const agentStopped = primarySilent | leaseRenewed | standbyStalled
	afterOutage := func(p *asyncPair) *asyncPair { p.elect().leader.SetLeaderless(time.Minute, false); return p }
	for name, c := range map[string]struct {
		play    func(*asyncPair)
		unknown bool
	}{
		"the agent restarts":             {func(p *asyncPair) { p.run(12, agentStopped) }, false},
		"the agent stays stopped":        {func(p *asyncPair) { p.run(16, agentStopped) }, true},
		"the agent has returned":         {func(p *asyncPair) { p.run(40, agentStopped).run(1, 0) }, false},
		"stopped under two leaders":      {func(p *asyncPair) { p.run(12, agentStopped).elect().run(6, agentStopped) }, true},
		"it needs no lease, and serves":  {func(p *asyncPair) { p.run(16, primarySilent|probesPass|standbyStalled) }, true},
		"its grants carry its position":  {func(p *asyncPair) { p.runOnGrants(40, probesPass); p.has = p.written }, false},
		"long lost":                      {func(p *asyncPair) { p.run(60, primaryLost) }, false},
		"lost with the leader":           {func(p *asyncPair) { p.elect() }, false},
		"lost without servers":           {func(p *asyncPair) { afterOutage(p) }, false},
		"lost with all agents":           {func(p *asyncPair) { afterOutage(p).agentStarted = p.second }, true},
		"lost in another site":           {func(p *asyncPair) { p.elect().leader.SetLeaderless(time.Minute, true) }, true},
		"lost under keep_writing":        {func(p *asyncPair) { afterOutage(p).onControlLoss = forestall.KeepWriting }, true},
		"lost without servers, on grant": {func(p *asyncPair) { afterOutage(p.runOnGrants(40, standbySilent)); p.has = p.written }, false},
		"back after an outage":           {func(p *asyncPair) { afterOutage(p).agentStarted = p.second; p.run(5, primarySilent).run(4, 0) }, false},
	} {
		p := newAsyncPair(t)
		p.maxLag = 1 << 20
		c.play(p)
		for _, leader := range []string{"this", "the next"} {
			if behind := p.run(5, primaryLost).leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind; behind != c.unknown {
				t.Errorf("%s: behind is %t for %s leader", name, behind, leader)
			}
			p.elect()
		}
	}
}

func TestHealthyGroupStoresPositionsRarely(t *testing.T) {
	if p := newAsyncPair(t).elect().run(400, 0); p.writes != 2 {
		t.Errorf("%d writes, want the first and one after five minutes", p.writes)
	}
}

func TestNewLeaderWithoutStoredPositionsKeepsFailoverBlocked(t *testing.T) {
	p := newAsyncPair(t)
	p.legacy, p.resources[1].Positions = true, forestall.StandbyPositions{}
	p.run(40, standbyStalled)
	p.resources[0].Health, p.resources[0].HealthSince = forestall.HealthFailed, at(p.second)
	if !p.elect().run(5, primaryLost).leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind {
		t.Error("the standby counts as current")
	}
}

// Without servers, a primary needs the grants of all members, so one agent that was running has all of its positions.
func TestAnotherAgentVouchesForRestartedOne(t *testing.T) {
	for name, c := range map[string]struct {
		node           forestall.NodeID
		after, started int
		unknown        bool
	}{
		"it reports first":              {node: "west-2"},
		"it reports later":              {node: "west-2", after: 6},
		"it has restarted too":          {node: "west-2", started: 58, unknown: true},
		"it makes no statement":         {node: "west-2", started: 1000, unknown: true},
		"it runs on the primary's host": {node: "east-1", unknown: true},
	} {
		p := newAsyncPair(t)
		p.maxLag, p.agentStarted = 1<<20, p.second
		other := forestall.Resource{ID: "shop-3", Group: "shop", Node: c.node, Role: forestall.RoleStandby, Positions: p.resources[1].Positions}
		p.resources = append(p.resources, other)
		p.elect().leader.SetLeaderless(time.Minute, false)
		p.leader.Tick(p, at(p.second))
		behind := false
		for second := range 20 {
			if now := at(p.second); second >= c.after {
				p.leader.Report(other.Node, now, nil, []forestall.Observed{{Resource: other.ID, At: now, Running: "yes", GrantsKnownFor: p.knownSince(c.started)}}, nil)
			}
			behind = p.run(1, primaryLost).leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind
		}
		if next := p.elect().run(5, primaryLost).leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind; behind != c.unknown || next != c.unknown {
			t.Errorf("%s: behind is %t, and %t for the next leader", name, behind, next)
		}
	}
}
