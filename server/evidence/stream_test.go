package evidence

import (
	"errors"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/agent/collect"
	detectors "github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/heartbeat"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

// reporter sends the same measurements to two leaders: whole to one, and in heartbeats to the other.
type reporter struct {
	t           *testing.T
	node        forestall.NodeID
	pipeline    *detectors.Pipeline
	table       heartbeat.Table
	decoder     heartbeat.Decoder
	stream      *Stream
	latest      map[string]forestall.Evidence
	unsent      map[string]forestall.Evidence
	status      []forestall.Observed
	newStatus   []forestall.Observed
	items, sent int
}

func newReporter(t *testing.T, node forestall.NodeID, s *Store) *reporter {
	return &reporter{
		t: t, node: node, stream: s.Stream(node), pipeline: detectors.New(detectors.Config{Node: node}),
		latest: map[string]forestall.Evidence{}, unsent: map[string]forestall.Evidence{},
	}
}

func (a *reporter) measure(all ...forestall.Evidence) {
	for _, e := range all {
		a.table.SetEvidence(&e)
		a.latest[e.Signal], a.unsent[e.Signal] = e, e
	}
}

func (a *reporter) check(o forestall.Observed) {
	a.table.SetObserved(o)
	a.status = []forestall.Observed{o}
	a.newStatus = a.status
}

func (a *reporter) reconnect(s *Store, now time.Time) {
	a.table.Restart(now, func(forestall.ResourceID) bool { return true })
	a.decoder, a.stream, a.newStatus = heartbeat.Decoder{}, s.Stream(a.node), a.status
	for signal, e := range a.latest {
		if e.Fresh(now, time.Hour) {
			a.unsent[signal] = e
		}
	}
}

func (a *reporter) report(full *Store, now time.Time) {
	full.Report(a.node, now, slices.Collect(maps.Values(a.unsent)), a.newStatus, nil)
	sent, received := &forestallpb.Report{At: convert.Time(now)}, &forestallpb.Report{}
	a.table.Encode(sent, func(forestall.ResourceID) heartbeat.Format { return heartbeat.Incremental })
	wire, err := proto.Marshal(sent)
	err = errors.Join(err, proto.Unmarshal(wire, received))
	beat, invalid := a.decoder.Decode(received.GetHeartbeat(), now)
	if err := errors.Join(err, invalid); err != nil {
		a.t.Fatal(err)
	}
	a.stream.Report(now, Update{Heartbeat: beat})
	a.items, a.sent, a.newStatus = a.items+len(a.unsent), a.sent+len(beat.Changes), nil
	clear(a.unsent)
}

// sensor is a series that is noisy, and at times leaks, stops or has its limit changed.
type sensor struct {
	collect.Sample
	level, slope float64
	deadFor      int
}

func (s *sensor) read(random *rand.Rand) (_ collect.Sample, alive bool) {
	switch n := random.IntN(1000); {
	case n == 0:
		s.slope = random.Float64() / 60
	case n == 1:
		s.deadFor = random.IntN(90)
	case n < 10 || s.level > 1:
		s.level, s.slope = 0, 0
	case n < 30:
		s.Limit *= 1 + random.NormFloat64()/100
	}
	s.level, s.deadFor = s.level+s.slope, s.deadFor-1
	s.Value = s.Limit * (0.1 + s.level + random.Float64()/200)
	return s.Sample, s.deadFor < 0
}

func TestHeartbeatsLeadToTheSameDecisionsAsFullReports(t *testing.T) {
	outcomes, items, sent := map[string]bool{}, 0, 0
	for seed := range uint64(6) {
		own := compareLeaders(t, seed, outcomes)
		items, sent = items+own.items, sent+own.sent
	}
	for _, want := range []string{string(forestall.HealthDegraded), string(forestall.HealthFailed), string(forestall.Unknown), "low confidence"} {
		if !outcomes[want] {
			t.Errorf("no run had the outcome %s: %v", want, outcomes)
		}
	}
	if sent > items/3 {
		t.Errorf("%d of %d items were sent whole", sent, items)
	}
}

func compareLeaders(t *testing.T, seed uint64, outcomes map[string]bool) *reporter {
	random, state := rand.New(rand.NewPCG(seed, 1)), statetest.Build(t, statetest.Serving()...)
	g, _ := state.Group("shop")
	spec, full, incremental := g.Spec.WithDefaults(), newStore(t), newStore(t)
	both := func(f func(*Store)) { f(full); f(incremental) }
	agents := []*reporter{newReporter(t, "n1", incremental), newReporter(t, "n2", incremental), newReporter(t, "n3", incremental)}
	own := agents[0]
	sensors := []*sensor{
		{Sample: collect.Sample{Series: "host.disk.used", Limit: 1e11, Unit: "bytes", Role: collect.RoleUsage}},
		{Sample: collect.Sample{Series: "disk.used", Limit: 1e11, Unit: "bytes", Role: collect.RoleUsage}},
		{Sample: collect.Sample{Series: "memory.data", Limit: 1e9, Unit: "bytes", Role: collect.RoleUsage}},
		{Sample: collect.Sample{Series: "files.open", Limit: 1000, Unit: "count", Role: collect.RoleUsage}},
		{Sample: collect.Sample{Series: "app.latency_p99", Limit: 1, Unit: "seconds", Role: collect.RoleLatency}},
		{Sample: collect.Sample{Series: "app.requests", Limit: 1000, Role: collect.RoleRequests}},
		{Sample: collect.Sample{Series: "log.errors", Limit: 10, Unit: "per_second", Role: collect.RoleLog}},
	}
	var failsUntil, slowUntil, silentUntil int
	for second := range 500 {
		now := statetest.Noon.Add(time.Duration(second) * time.Second)
		measured := now.Add(-time.Duration(random.IntN(1e8)))
		switch random.IntN(500) {
		case 0: // a new leader, which rejects the first reports because it has not read the state
			both((*Store).Reset)
			for _, a := range agents {
				a.reconnect(incremental, now)
			}
		case 1, 2:
			agents[random.IntN(3)].reconnect(incremental, now)
		case 3:
			both(func(s *Store) { s.Restarted("shop-1", now) })
		case 4:
			own.pipeline.Forget("shop-1")
		case 5:
			failsUntil = second + random.IntN(15)
		case 6:
			slowUntil = second + random.IntN(120)
		case 7:
			silentUntil = second + random.IntN(70)
		case 8:
			measured = now.Add(3 * time.Second)
		}
		batches := []collect.Batch{{At: measured}, {Resource: "shop-1", At: measured}}
		for i, s := range sensors {
			if sample, alive := s.read(random); alive {
				batches[min(i, 1)].Samples = append(batches[min(i, 1)].Samples, sample)
			}
		}
		for _, b := range batches {
			own.measure(own.pipeline.Observe(b, spec)...)
		}
		own.check(forestall.Observed{Resource: "shop-1", Running: "yes", Ready: second >= failsUntil, CPU: random.Float64(), At: measured})
		for i, a := range agents {
			result := probes.Result{Verdict: probes.Pass, Took: time.Duration(1e6 + random.IntN(1e5))}
			if second < slowUntil && (i > 0 || slowUntil%2 == 0) {
				result.Took += 400 * time.Millisecond
			}
			if result.Reason = result.Took.String(); second < failsUntil || random.IntN(200) == 0 {
				result.Verdict = probes.Fail
			}
			a.measure(a.pipeline.ObserveProbe("shop-1", forestall.ProbeSpec{Name: "work"}, result, measured.Add(-result.Took), spec)...)
			if second >= silentUntil && random.IntN(20) > 0 {
				a.report(full, now)
			}
		}
		want, got := decide(full, state, now), decide(incremental, state, now)
		if !reflect.DeepEqual(want, got) {
			t.Fatalf("seed %d, second %d (-full +incremental):\n%s", seed, second, cmp.Diff(want, got))
		}
		for _, c := range want.Commands {
			if change, ok := c.(fsm.Transition); ok {
				outcomes[string(change.Health)] = true
			}
			state, _, _ = state.Apply(state.Index()+1, fsm.Entry{At: now, Requests: []fsm.Request{{Actor: "leader", Commands: []fsm.Command{c}}}})
		}
		if c := want.Score.Confidence; c > 0 && c < 1 {
			outcomes["low confidence"] = true
		}
	}
	return own
}

type conclusions struct {
	View      scheduler.View
	Score     forestall.FailureScore
	Observed  forestall.Observed
	Evidence  []forestall.Evidence
	Urgent    []forestall.GroupID
	Commands  []fsm.Command
	Decisions []forestall.Decision
}

func decide(s *Store, state fsm.State, now time.Time) conclusions {
	s.Tick(state, now)
	c := conclusions{View: s.observeAndView(state, now), Urgent: s.Urgent(), Evidence: s.Evidence("shop-1")}
	c.Score, _ = s.Score("shop-1", now)
	c.Observed, _ = s.Observed("shop-1")
	c.Commands, c.Decisions = scheduler.Assess(state, c.View, now), scheduler.Plan(state, c.View, now)
	for i := range c.Evidence { // canary analysis reads the rest
		e := &c.Evidence[i]
		if e.Reason = ""; heartbeat.Calm(e) {
			e.Measure, e.Limit = 0, 0
		}
	}
	return c
}

func TestNewLeaderGetsUnchangedEvidenceAtOnceAndNoticesADeadSensor(t *testing.T) {
	old, next, ignored := newStore(t), newStore(t), newStore(t)
	a := newReporter(t, "east-1", old)
	a.measure(probe(noon, 0), forestall.Evidence{Resource: "shop-1", Signal: "memory.data.forecast", At: noon, TTL: ttl})
	a.report(ignored, noon)
	a.reconnect(next, at(1))
	if a.report(ignored, at(1)); len(next.Evidence("shop-1")) != 2 {
		t.Fatalf("the new leader has %v", next.Evidence("shop-1"))
	}
	for second := 2; second <= 6; second++ {
		a.measure(probe(at(second), 0))
		a.report(ignored, at(second))
		next.Tick(shop, at(second))
		if score, _ := next.Score("shop-1", at(second)); (score.Confidence == 1) != (second <= 5) {
			t.Errorf("confidence %v, %d s after the last memory sample", score.Confidence, second)
		}
	}
}

func TestUnlistedRoutesKeepTheirStatusOrFollowTheAssignment(t *testing.T) {
	s, route := newStore(t), &forestall.Route{Group: "shop", Version: 4, Endpoints: []forestall.Endpoint{{Resource: "shop-1"}}}
	unused, broken := unusedStatus(route), forestall.RouterStatus{Group: "shop", Version: 3, Error: "address in use"}
	first, second := s.Stream("east-1"), s.Stream("east-1")
	s.Connected("east-1", true, noon)
	for i, step := range []struct {
		stream *Stream
		update Update
		want   forestall.RouterStatus
	}{
		{first, Update{}, unused},
		{first, Update{Routers: []forestall.RouterStatus{broken}}, broken},
		{first, Update{}, broken},
		{first, Update{Cleared: []forestall.GroupID{"shop"}}, unused},
		{first, Update{Routers: []forestall.RouterStatus{broken}}, broken},
		{second, Update{}, unused},
		{first, Update{Routers: []forestall.RouterStatus{broken}}, unused},
	} {
		step.update.Applied = func(forestall.GroupID) *forestall.Route { return route }
		step.stream.Report(noon, step.update)
		if diff := cmp.Diff(map[forestall.NodeID]forestall.RouterStatus{"east-1": step.want}, s.AllRouters("shop", shop.Nodes())); diff != "" {
			t.Errorf("step %d: %s", i, diff)
		}
		if faults := s.RouteFaults(noon); (len(faults) > 0) != (step.want.Error != "") {
			t.Errorf("step %d: faults %v", i, faults)
		}
	}
	second.Report(noon, Update{Routers: []forestall.RouterStatus{{Group: "shop", Endpoints: []forestall.EndpointStatus{{Resource: "shop-1", Failed: 1}}}}, Applied: s.nodes["east-1"].applied})
	if s.resources["shop-1"].clients.failedAt != noon {
		t.Error("the failure of the route's first client was not noticed")
	}
}
