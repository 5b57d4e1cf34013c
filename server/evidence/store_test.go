package evidence

import (
	"bytes"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/scoring/detect"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

var _ State = fsm.State{}

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

const ttl = forestall.Duration(5 * time.Second)

// state is one group shop with shop-1 on east-1 (serving), shop-2 on west-1 (a
// standby) and shop-3 on east-2 (serving).
type state struct {
	resources []forestall.Resource
	models    []forestall.Model
}

func (s state) Groups() iter.Seq[forestall.Group] {
	return slices.Values([]forestall.Group{{Spec: forestall.GroupSpec{ID: "shop", Kind: forestall.Service, Driver: "process"}}})
}

func (s state) Nodes() iter.Seq[forestall.Node] {
	return slices.Values([]forestall.Node{{ID: "east-1"}, {ID: "east-2"}, {ID: "west-1"}})
}
func (s state) ResourcesOf(forestall.GroupID) []forestall.Resource { return s.resources }
func (s state) Models() []forestall.Model                          { return s.models }

var shop = state{resources: []forestall.Resource{
	{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleServing},
	{ID: "shop-2", Group: "shop", Node: "west-1", Role: forestall.RoleStandby},
	{ID: "shop-3", Group: "shop", Node: "east-2", Role: forestall.RoleServing},
}}

func newStore(t *testing.T) *Store {
	t.Helper()
	s, err := NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	s.Tick(shop, noon)
	return s
}

// counted returns the value of the counter whose only label has the given value.
func counted(t *testing.T, reg *prometheus.Registry, name, label string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && m.GetLabel()[0].GetValue() == label {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

func leak(at time.Time, p float64) forestall.Evidence {
	return forestall.Evidence{
		Resource: "shop-1", Signal: "memory.data.forecast", Vantage: "forged", Value: p, Cause: forestall.CauseHost, Reason: "memory data 93 MiB of 128 MiB",
		ToLimit: &forestall.Forecast{Lower: forestall.Duration(10 * time.Second), Median: forestall.Duration(12 * time.Second), Upper: forestall.Duration(14 * time.Second), Probability: p}, At: at, TTL: ttl,
	}
}

func probe(at time.Time, v float64) forestall.Evidence {
	return forestall.Evidence{Resource: "shop-1", Signal: "probe.work", Value: v, At: at, TTL: ttl}
}

func report(s *Store, n forestall.NodeID, at time.Time, e ...forestall.Evidence) {
	s.Report(n, at, e, nil, nil)
}

func at(seconds int) time.Time { return noon.Add(time.Duration(seconds) * time.Second) }

func TestViewConvertsScoresToIntegers(t *testing.T) {
	s := newStore(t)
	for i, p := range []float64{0.2, 0.6, 0.85} {
		report(s, "east-1", at(i), leak(at(i), p))
		s.Tick(shop, at(i))
	}
	got := s.observeAndView(shop, at(2)).Scores["shop-1"]
	if got.Permille != 850 || !slices.Equal(got.Recent, []int{850, 600, 200}) || got.Cause != forestall.CauseHost || got.LowerMS != 10000 || got.MedianMS != 12000 ||
		got.Signals != 1 || got.Hard || !got.At.Equal(at(2)) || got.Model != "baseline/1" || got.Confident != 1000 || got.Why != "memory data 93 MiB of 128 MiB" {
		t.Errorf("score %+v", got)
	}
	if e := s.Evidence("shop-1"); len(e) != 1 || e[0].Vantage != "east-1" {
		t.Errorf("the probing node came from the payload: %+v", e)
	}
	if sc, ok := s.Score("shop-1", at(2)); !ok || sc.Percent != 85 || sc.Stale {
		t.Errorf("score %+v", sc)
	}
}

func TestInvalidEvidenceIsRejectedWithReason(t *testing.T) {
	with := func(f func(*forestall.Evidence)) forestall.Evidence {
		e := leak(noon, 1)
		f(&e)
		return e
	}
	for _, c := range []struct {
		name, class, why string
		from             forestall.NodeID
		e                forestall.Evidence
	}{
		{"about another node's resource", "owner", "the resource is on east-1", "west-1", leak(noon, 1)},
		{"a hard fault about another node's resource", "owner", "only the resource's own node", "west-1", with(func(e *forestall.Evidence) { e.Signal, e.Hard = "probe.work", true })},
		{"about an unknown resource", "unknown", "no such resource", "east-1", with(func(e *forestall.Evidence) { e.Resource = "ghost" })},
		{"from the future", "future", "3s ahead", "east-1", leak(at(3), 1)},
		{"not a number", "absurd", "NaN", "east-1", leak(noon, math.NaN())},
		{"over one", "absurd", "outside", "east-1", leak(noon, 1.01)},
		{"an infinite measure", "absurd", "not a number", "east-1", with(func(e *forestall.Evidence) { e.Measure = math.Inf(1) })},
		{"without a time to live", "absurd", "missing TTL", "east-1", with(func(e *forestall.Evidence) { e.TTL = 0 })},
		{"an endless reason", "absurd", "too long", "east-1", with(func(e *forestall.Evidence) { e.Reason = strings.Repeat("x", 5000) })},
	} {
		t.Run(c.name, func(t *testing.T) {
			reg := prometheus.NewRegistry()
			s, err := NewStore(reg)
			if err != nil {
				t.Fatal(err)
			}
			s.Tick(shop, noon)
			report(s, c.from, noon, c.e)
			s.Tick(shop, noon)
			if len(s.Evidence("shop-1")) != 0 || s.observeAndView(shop, noon).Scores["shop-1"].Permille != 0 {
				t.Error("the evidence was accepted")
			}
			if n := counted(t, reg, "forestall_evidence_refused_total", c.class); n != 1 {
				t.Errorf("%v counted as %s", n, c.class)
			}
			if r := s.Refusals(); len(r) != 1 || r[0].Node != c.from || !strings.Contains(r[0].Reason, c.why) {
				t.Errorf("refusals %+v", r)
			}
		})
	}
}

func TestProbeResultsAreTrackedPerNode(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(0), probe(at(0), 1))
	report(s, "west-1", at(1), probe(at(1), 1))
	report(s, "east-2", at(1), probe(at(1), 0))
	got := s.observeAndView(shop, at(1)).Seen["shop-1"]
	if !slices.Equal(got.FailingFrom, []forestall.NodeID{"east-1", "west-1"}) || !slices.Equal(got.PassingFrom, []forestall.NodeID{"east-2"}) {
		t.Errorf("failing from %v, passing from %v", got.FailingFrom, got.PassingFrom)
	}
	if !got.FailingSince.Equal(at(0)) || !got.At.Equal(at(1)) || got.Running != "unknown" {
		t.Errorf("seen %+v", got)
	}
	report(s, "east-1", at(2), probe(at(2), 0))
	report(s, "west-1", at(2), probe(at(2), 0))
	if got := s.observeAndView(shop, at(2)).Seen["shop-1"]; !got.FailingSince.IsZero() || len(got.FailingFrom) != 0 {
		t.Errorf("after recovery: %+v", got)
	}
}

func TestPassingProbeOfLostHostExpires(t *testing.T) {
	for _, tt := range []struct {
		name    string
		ends    bool // its stream ends after 1 s; otherwise only its reports stop
		passing []int
	}{
		{"its agent's stream ended", true, []int{0}},
		{"its reports stopped", false, []int{0, 1, 2}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStore(t)
			s.Connected("east-1", true, noon)
			report(s, "east-1", at(0), probe(at(0), 0))
			report(s, "west-1", at(0), probe(at(0), 0))
			report(s, "east-2", at(0), probe(at(0), 0))
			if got := s.observeAndView(shop, at(0)).Seen["shop-1"].PassingFrom; len(got) != 3 {
				t.Fatalf("passing from %v", got)
			}
			var passing []int
			for i := range 5 {
				if i == 1 && tt.ends {
					s.Connected("east-1", false, at(1))
				}
				if i > 0 {
					report(s, "west-1", at(i), probe(at(i), 1))
					report(s, "east-2", at(i), probe(at(i), 1))
				}
				got := s.observeAndView(shop, at(i)).Seen["shop-1"]
				if slices.Contains(got.PassingFrom, "east-1") {
					passing = append(passing, i)
				}
				if i > 0 && (!slices.Equal(got.FailingFrom, []forestall.NodeID{"east-2", "west-1"}) || !got.FailingSince.Equal(at(1))) {
					t.Errorf("after %d s: failing from %v since %s", i, got.FailingFrom, got.FailingSince)
				}
			}
			if !slices.Equal(passing, tt.passing) {
				t.Errorf("its last passing probe counted after %v s, want %v", passing, tt.passing)
			}
			s.Connected("east-1", true, at(5)) // the host reconnects
			report(s, "east-1", at(5), probe(at(5), 0))
			if got := s.observeAndView(shop, at(5)).Seen["shop-1"].PassingFrom; !slices.Equal(got, []forestall.NodeID{"east-1"}) {
				t.Errorf("after reconnecting, probes pass from %v", got)
			}
		})
	}
}

func TestViewReflectsAgentTestCommits(t *testing.T) {
	s := newStore(t)
	s.Connected("east-1", true, noon)
	observe := func(after int, running string, commits bool) bool {
		s.Report("east-1", at(after), nil, []forestall.Observed{{Resource: "shop-1", Running: running, Commits: commits, At: at(after)}}, nil)
		return s.observeAndView(shop, at(after)).Seen["shop-1"].Commits
	}
	for _, c := range []struct {
		after         int
		running       string
		commits, want bool
	}{
		{0, "yes", false, false},
		{1, "yes", true, true},
		{2, "yes", false, true}, // one slow commit is tolerated
		{3, "yes", false, true},
		{4, "yes", false, false},
		{5, "yes", true, true},
		{6, "unknown", false, false}, // the process is suspended
		{7, "yes", true, true},
	} {
		if got := observe(c.after, c.running, c.commits); got != c.want {
			t.Errorf("after %d s: %t", c.after, got)
		}
	}
	if s.observeAndView(shop, at(10)).Seen["shop-1"].Commits {
		t.Error("Commits is true although its agent stopped reporting")
	}
	s.Connected("east-1", false, at(8))
	if s.observeAndView(shop, at(8)).Seen["shop-1"].Commits {
		t.Error("its agent's stream ended")
	}
}

func TestFailingProbeOfDisconnectedNodeIsIgnored(t *testing.T) {
	s := newStore(t)
	report(s, "west-1", at(0), probe(at(0), 1))
	s.Connected("west-1", false, at(1))
	report(s, "east-2", at(1), probe(at(1), 1))
	if got := s.observeAndView(shop, at(2)).Seen["shop-1"].FailingFrom; !slices.Equal(got, []forestall.NodeID{"east-2"}) {
		t.Errorf("failing from %v, want only the connected node", got)
	}
}

func TestProbeResultsAreCountedOnceAfterReadiness(t *testing.T) {
	s := newStore(t)
	probe := func(n forestall.NodeID, second int, value float64) {
		at := noon.Add(time.Duration(second) * time.Second)
		s.Report(n, at, []forestall.Evidence{{Resource: "shop-2", Signal: "probe.work", Value: value, At: at, TTL: ttl}}, nil, nil)
	}
	probe("east-1", 0, 1) // before it is ready
	s.Report("west-1", noon.Add(time.Second), nil, []forestall.Observed{{Resource: "shop-2", Running: "yes", Ready: true, At: noon.Add(time.Second)}}, nil)
	probe("east-1", 2, 0)
	probe("east-1", 2, 0) // a duplicate
	probe("west-1", 2, 0)
	probe("east-1", 3, 1)
	at := noon.Add(3 * time.Second)
	s.Report("east-1", at, []forestall.Evidence{{Resource: "shop-2", Signal: "probe.work.forecast", Value: 1, At: at, TTL: ttl}}, nil, nil)
	if seen := s.observeAndView(shop, at).Seen["shop-2"]; seen.Probed != 3 || seen.Passed != 2 {
		t.Errorf("%d of %d", seen.Passed, seen.Probed)
	}
}

func TestExpiredEvidenceDoesNotAffectScore(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(0), leak(at(0), 0.9))
	s.Tick(shop, at(0))
	for i := 1; i <= 9; i++ {
		s.Tick(shop, at(i))
	}
	v := s.observeAndView(shop, at(9)).Scores["shop-1"]
	if v.Permille != 0 || len(v.Recent) != 0 || !v.At.Equal(at(0)) {
		t.Errorf("nine seconds of silence later: %+v", v)
	}
	long := leak(at(10), 0.9)
	long.TTL = forestall.Duration(time.Hour)
	report(s, "east-1", at(10), long)
	s.Tick(shop, at(16))
	if v := s.observeAndView(shop, at(16)).Scores["shop-1"]; v.Permille != 0 {
		t.Errorf("the agent's TTL was not capped: %+v", v)
	}
}

func TestSymptomOnAllInstancesHasCauseWorkload(t *testing.T) {
	slow := func(r forestall.ResourceID) forestall.Evidence {
		return forestall.Evidence{Resource: r, Signal: "app.p99.forecast", Value: 0.9, Cause: forestall.CauseHost, Unit: "seconds", At: noon, TTL: ttl}
	}
	s := newStore(t)
	report(s, "east-1", noon, slow("shop-1"))
	s.Tick(shop, noon)
	if c := s.observeAndView(shop, noon).Scores["shop-1"].Cause; c != forestall.CauseHost {
		t.Errorf("one slow instance: cause %q", c)
	}
	report(s, "east-2", noon, slow("shop-3"))
	s.Tick(shop, noon.Add(time.Second))
	if c := s.observeAndView(shop, noon).Scores["shop-1"].Cause; c != forestall.CauseWorkload {
		t.Errorf("all instances slow: cause %q", c)
	}
}

func TestObservedReturnsLatestValidReportFromOwner(t *testing.T) {
	s := newStore(t)
	see := func(n forestall.NodeID, now time.Time, o forestall.Observed) {
		s.Report(n, now, nil, []forestall.Observed{o}, nil)
	}
	see("east-1", at(1), forestall.Observed{Resource: "shop-1", Running: "yes", Ready: true, At: at(1)})
	see("west-1", at(2), forestall.Observed{Resource: "shop-1", Running: "no", At: at(2)})      // from another node
	see("east-1", at(2), forestall.Observed{Resource: "shop-1", Running: "no", At: at(0)})      // out of order
	see("east-1", at(2), forestall.Observed{Resource: "shop-1", Running: "no", At: at(9)})      // from the future
	see("east-1", at(2), forestall.Observed{Resource: "shop-1", Running: "perhaps", At: at(2)}) // invalid state
	if o, ok := s.Observed("shop-1"); !ok || o.Running != "yes" {
		t.Errorf("observed %+v", o)
	}
	if got := s.observeAndView(shop, at(3)).Seen["shop-1"]; got.Running != "yes" || !got.Ready || !got.ReadyAt.Equal(at(1)) {
		t.Errorf("seen %+v", got)
	}
	if got := s.observeAndView(shop, at(20)).Seen["shop-1"]; got.Running != "unknown" || got.Ready || !got.ReadyAt.Equal(at(1)) {
		t.Errorf("seen long after: %+v", got)
	}
}

func TestEvidenceIsDroppedWhenResourceChangesNode(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", noon, leak(noon, 0.9))
	moved := state{resources: slices.Clone(shop.resources)}
	moved.resources[0].Node = "west-1"
	s.Tick(moved, at(1))
	if e := s.Evidence("shop-1"); len(e) != 0 {
		t.Errorf("it kept %+v", e)
	}
	s.Tick(state{}, at(2))
	if _, ok := s.Score("shop-1", at(2)); ok || s.Evidence("shop-1") != nil {
		t.Error("a removed resource still has evidence")
	}
}

func TestTaskResultsAreFinalAndBelongToTheirNode(t *testing.T) {
	s := newStore(t)
	s.Expect("op-1/drain/1", "east-1")
	s.TaskResult("west-1", forestall.TaskResult{ID: "op-1/drain/1", Done: true, OK: true, Empty: true})
	if _, ok := s.Task("op-1/drain/1"); ok {
		t.Fatal("a result from another node was accepted")
	}
	s.TaskResult("east-1", forestall.TaskResult{ID: "op-1/drain/1", Progress: 40})
	s.TaskResult("east-1", forestall.TaskResult{ID: "op-1/drain/1", Done: true, OK: true})
	s.TaskResult("east-1", forestall.TaskResult{ID: "op-1/drain/1", Progress: 10})
	if r, ok := s.Task("op-1/drain/1"); !ok || !r.Done || !r.OK {
		t.Errorf("result %+v", r)
	}
	for i := range MaxTasks + 5 {
		id := forestall.TaskID(fmt.Sprint("t", i))
		s.TaskResult("west-1", forestall.TaskResult{ID: id, Done: true, OK: true}) // unsolicited
		s.Expect(id, "east-1")
		s.TaskResult("east-1", forestall.TaskResult{ID: id})
		if r, _ := s.Task(id); r.OK {
			t.Fatal("an unsolicited result was accepted")
		}
	}
	if len(s.tasks) > MaxTasks || len(s.expected) > MaxTasks {
		t.Errorf("%d results and %d expectations are kept", len(s.tasks), len(s.expected))
	}
}

func TestEvidenceAndRecentScoresAreBounded(t *testing.T) {
	s := newStore(t)
	var flood []forestall.Evidence
	for i := range MaxPerReport + 100 {
		e := leak(noon, 0.1)
		e.Signal = fmt.Sprint("s", i)
		flood = append(flood, e)
	}
	report(s, "east-1", noon, flood...)
	if n := len(s.Evidence("shop-1")); n != MaxPerResource {
		t.Errorf("%d pieces of evidence are kept", n)
	}
	for i := range 100 {
		report(s, "east-1", at(i), leak(at(i), 0.5))
		s.Tick(shop, at(i))
	}
	if n := len(s.observeAndView(shop, at(99)).Scores["shop-1"].Recent); n != MaxRecent {
		t.Errorf("%d recent scores", n)
	}
}

func TestHardFaultReplacesScoreOfSameSecond(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(0), leak(at(0), 0.5))
	s.Tick(shop, at(0))
	now := at(0).Add(200 * time.Millisecond)
	report(s, "east-1", now, forestall.Evidence{Resource: "shop-1", Signal: "process.gone", Value: 1, Hard: true, Reason: "all 3 processes are gone", At: now, TTL: ttl})
	s.Tick(shop, now)
	if v := s.observeAndView(shop, now).Scores["shop-1"]; !slices.Equal(v.Recent, []int{1000}) || !v.Hard || v.Permille != 1000 {
		t.Errorf("score %+v", v)
	}
}

func TestOneScoreIsKeptPerSecond(t *testing.T) {
	s := newStore(t)
	s.Tick(shop, at(0))
	for i := range 12 { // three seconds, with a tick every 250 ms
		now := at(0).Add(time.Duration(i) * 250 * time.Millisecond)
		report(s, "east-1", now, leak(now, 0.5))
		s.Tick(shop, now)
	}
	if got := s.observeAndView(shop, at(3)).Scores["shop-1"].Recent; len(got) != 3 {
		t.Errorf("in three seconds %d scores count: %v", len(got), got)
	}
}

func TestResetClearsStore(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", noon, leak(noon, 0.9))
	s.Connected("east-1", true, noon)
	s.Activated(forestall.Hot, 3*time.Second)
	s.Report("east-1", noon, nil, nil, []forestall.RouterStatus{{Group: "shop", Version: 3}})
	if n := len(s.Routers("shop")); n != 1 {
		t.Fatalf("%d routers", n)
	}
	s.Tick(shop, noon)
	s.Reset()
	s.Tick(shop, at(5))
	v := s.observeAndView(shop, at(5))
	if len(v.Scores)+len(v.Seen)+len(v.Nodes)+len(v.Activation) != 0 || len(s.Routers("shop")) != 0 || !v.Since.Equal(at(5)) {
		t.Errorf("after Reset: %+v", v)
	}
}

func TestNodeLivenessCombinesGossipAndStream(t *testing.T) {
	s := newStore(t)
	s.Alive("east-1", true, at(1))
	s.Connected("east-1", true, at(2))
	s.Connected("east-1", true, at(9)) // no change
	if got, ok := s.Node("east-1", at(3)); !ok || cmp.Diff(got, NodeInfo{Alive: true, Connected: true, Since: at(2)}) != "" {
		t.Errorf("node %+v", got)
	}
	s.Report("east-1", at(9), nil, nil, nil)
	if v := s.observeAndView(shop, at(9)); !v.Nodes["east-1"].Alive || !v.Nodes["east-1"].Connected || len(v.Nodes) != 1 {
		t.Errorf("nodes %+v", v.Nodes)
	}
}

func TestAgentWithoutGossipIsAliveWhileReporting(t *testing.T) {
	s := newStore(t)
	s.Connected("east-1", true, at(1))
	s.Report("east-1", at(1), nil, nil, nil)
	if n := s.observeAndView(shop, at(2)).Nodes["east-1"]; !n.Alive || !n.Connected {
		t.Errorf("nothing could ever be placed on it: %+v", n)
	}
	if n := s.observeAndView(shop, at(20)).Nodes["east-1"]; n.Alive || n.Connected {
		t.Errorf("silent, and still taken for alive: %+v", n)
	}
}

func TestFrozenAgentIsDisconnectedAndItsScoreStale(t *testing.T) {
	s := newStore(t)
	s.Connected("east-1", true, noon)
	s.Report("east-1", noon, []forestall.Evidence{leak(noon, 0.4)}, nil, []forestall.RouterStatus{{Group: "shop", Error: "address already in use"}})
	s.Tick(shop, noon)
	if f := s.RouteFaults(at(1)); len(f) != 1 || f[0] != (forestall.RouteFault{Group: "shop", Node: "east-1", Error: "address already in use"}) {
		t.Errorf("routes not offered: %+v", f)
	}
	for i := range 20 { // its stream stays open, and other nodes keep probing
		report(s, "west-1", at(i), probe(at(i), 0))
		s.Tick(shop, at(i))
	}
	for _, tt := range []struct {
		after     int
		connected bool
	}{{5, true}, {6, false}, {19, false}} {
		n, _ := s.Node("east-1", at(tt.after))
		if n.Connected != tt.connected || s.observeAndView(shop, at(tt.after)).Nodes["east-1"].Connected != tt.connected || !tt.connected && !n.Since.Equal(noon) {
			t.Errorf("after %d s it is seen as %+v", tt.after, n)
		}
		if sc, ok := s.Score("shop-1", at(tt.after)); !ok || sc.Stale == tt.connected || sc.Age.D() != at(tt.after).Sub(noon) {
			t.Errorf("after %d s the score is %+v", tt.after, sc)
		}
	}
	if f := s.RouteFaults(at(19)); len(f) != 0 {
		t.Errorf("got route faults of a node that is not reporting: %+v", f)
	}
	report(s, "east-1", at(20), leak(at(20), 0.4))
	s.Tick(shop, at(20))
	if sc, _ := s.Score("shop-1", at(20)); sc.Stale {
		t.Errorf("it reports again and the score is %+v", sc)
	}
	if n, _ := s.Node("east-1", at(20)); !n.Connected {
		t.Errorf("it reports again and is seen as %+v", n)
	}
}

func TestStaleScoreKeepsValueAndReportsAge(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", noon, leak(noon, 0.4))
	for i := range 90 {
		s.Tick(shop, at(i))
	}
	if sc, ok := s.Score("shop-1", at(90)); !ok || !sc.Stale || sc.Percent < 10 || sc.Confidence != 0 || sc.Age.D() != 90*time.Second {
		t.Errorf("score %+v", sc)
	}
}

func TestUnreportedRouteIsRemoved(t *testing.T) {
	s := newStore(t)
	s.Report("east-1", noon, nil, nil, []forestall.RouterStatus{{Group: "shop", Version: 3, Error: "in use"}})
	s.Report("west-1", noon, nil, nil, []forestall.RouterStatus{{Group: "shop", Version: 3}})
	s.Report("east-1", at(1), nil, nil, nil)
	if got := s.Routers("shop"); len(got) != 1 || got["west-1"].Version != 3 {
		t.Errorf("routers %+v", got)
	}
}

func TestConcurrentReports(t *testing.T) {
	s := newStore(t)
	var wg sync.WaitGroup
	for _, n := range []forestall.NodeID{"east-1", "west-1", "east-2"} {
		wg.Go(func() {
			for i := range 200 {
				report(s, n, at(i), leak(at(i), 0.5), probe(at(i), 0))
				s.Tick(shop, at(i))
				s.observeAndView(shop, at(i))
				s.Evidence("shop-1")
			}
		})
	}
	wg.Wait()
	if len(s.Evidence("shop-1")) != 4 {
		t.Errorf("evidence %+v", s.Evidence("shop-1"))
	}
}

func TestRestartDiscardsEarlierEvidence(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(1), leak(at(1), 0.99))
	s.Report("east-1", at(1), nil, []forestall.Observed{{Resource: "shop-1", Running: "no", At: at(1)}}, nil)
	s.Tick(shop, at(1))
	s.Restarted("shop-1", at(2))
	report(s, "east-1", at(3), leak(at(1), 0.99)) // delayed from before the restart
	s.Report("east-1", at(3), nil, []forestall.Observed{{Resource: "shop-1", Running: "no", At: at(1)}}, nil)
	s.Tick(shop, at(3))
	v := s.observeAndView(shop, at(3))
	if sc := v.Scores["shop-1"]; sc.Permille != 0 || len(sc.Recent) > 1 {
		t.Errorf("scored %d permille, %v, from evidence before the restart", sc.Permille, sc.Recent)
	}
	if seen := v.Seen["shop-1"]; seen.Running == "no" {
		t.Errorf("seen %+v, which is from before the restart", seen)
	}
	report(s, "east-1", at(4), leak(at(4), 0.99))
	s.Tick(shop, at(4))
	if sc := s.observeAndView(shop, at(4)).Scores["shop-1"]; sc.Permille < 500 {
		t.Errorf("scored %d permille from evidence after the restart", sc.Permille)
	}
}

func TestProbeSentBeforeRestartIsIgnored(t *testing.T) {
	s := newStore(t)
	s.Restarted("shop-1", at(2))
	timedOut := func(second int) forestall.Evidence {
		e := probe(at(second), 1)
		e.Measure, e.Unit = 1.5, "seconds"
		return e
	}
	for _, n := range []forestall.NodeID{"east-1", "west-1", "east-2"} {
		report(s, n, at(3), timedOut(3)) // these probes were sent to the previous process
	}
	s.Tick(shop, at(3))
	if v := s.observeAndView(shop, at(3)); v.Scores["shop-1"].Permille != 0 || len(v.Seen["shop-1"].FailingFrom) != 0 {
		t.Errorf("scored %d permille, failing from %v, from probes sent before the restart", v.Scores["shop-1"].Permille, v.Seen["shop-1"].FailingFrom)
	}
	report(s, "west-1", at(4), timedOut(4))
	if got := s.observeAndView(shop, at(4)).Seen["shop-1"].FailingFrom; !slices.Equal(got, []forestall.NodeID{"west-1"}) {
		t.Errorf("failing from %v, want the probe sent after the restart", got)
	}
}

func TestExternalRestartDiscardsEarlierEvidence(t *testing.T) {
	s := newStore(t)
	exited := func(second int, v float64) forestall.Evidence {
		return forestall.Evidence{Resource: "shop-1", Signal: "process.gone", Value: v, Hard: v > 0, At: at(second), TTL: forestall.Duration(5 * time.Second)}
	}
	report(s, "east-1", at(1), exited(1, 1), leak(at(1), 0.9))
	report(s, "west-1", at(1), probe(at(1), 1))
	s.Tick(shop, at(1))
	report(s, "west-1", at(2), exited(2, 0)) // rejected, because other nodes may only report probes
	s.Tick(shop, at(2))
	if sc := s.observeAndView(shop, at(2)).Scores["shop-1"]; sc.Permille != 1000 {
		t.Errorf("scored %d permille while it is gone", sc.Permille)
	}
	report(s, "east-1", at(3), exited(3, 0))
	s.Tick(shop, at(3))
	if v := s.observeAndView(shop, at(3)); v.Scores["shop-1"].Permille != 0 || len(v.Scores["shop-1"].Recent) != 1 || len(v.Seen["shop-1"].FailingFrom) != 0 {
		t.Errorf("scored %v, failing from %v, from evidence before the restart", v.Scores["shop-1"].Recent, v.Seen["shop-1"].FailingFrom)
	}
	report(s, "east-1", at(4), leak(at(4), 0.99), exited(4, 1)) // a second crash shows immediately
	s.Tick(shop, at(4))
	if sc := s.observeAndView(shop, at(4)).Scores["shop-1"]; sc.Permille != 1000 || !sc.Hard {
		t.Errorf("scored %+v: it is gone again", sc)
	}
}

func TestWaitingReasonIsSetAndCleared(t *testing.T) {
	s := newStore(t)
	s.SetWaiting("op", "soak")
	if got := s.Waiting("op"); got != "soak" {
		t.Errorf("waits for %q", got)
	}
	s.SetWaiting("op", "")
	if got := s.Waiting("op"); got != "" {
		t.Errorf("waits for %q still", got)
	}
}

func TestLearnedModelRunsInShadowMode(t *testing.T) {
	reg := prometheus.NewRegistry()
	s, err := NewStore(reg)
	if err != nil {
		t.Fatal(err)
	}
	s.Tick(shop, noon)
	unusual := func(x ...float32) forestall.Evidence {
		return forestall.Evidence{Resource: "shop-1", Signal: detect.SignalUnusual, Signals: x, Reason: "cpu busy 95 %", At: noon, TTL: ttl}
	}
	for _, bad := range [][]float32{{1}, slices.Repeat([]float32{float32(math.NaN())}, detect.Width), slices.Repeat([]float32{1e30}, detect.Width)} {
		report(s, "east-1", noon, unusual(bad...))
	}
	if r := s.Refusals(); len(r) != 1 || r[0].Count != 3 || len(s.Evidence("shop-1")) != 0 {
		t.Errorf("rejections of unreadable signals: %+v", r)
	}
	report(s, "east-1", noon, leak(noon, 0.25), probe(noon, 0), unusual(slices.Repeat([]float32{2.5}, detect.Width)...))
	s.Tick(shop, noon)
	sc, _ := s.Score("shop-1", noon)
	if sc.Percent != 25 || sc.Shadow == nil || !sc.Shadow.Known || sc.Shadow.Percent <= 0 {
		t.Fatalf("score %+v, in shadow %+v", sc, sc.Shadow)
	}
	want := scheduler.Inputs{Signals: map[string]int{"memory.data.forecast": 250}, Model: sc.Shadow.Model, Shadow: permille(sc.Shadow.Percent), Unusual: slices.Repeat([]int{2500}, detect.Width)}
	if d := cmp.Diff(want, s.observeAndView(shop, noon).Scores["shop-1"].Inputs); d != "" {
		t.Errorf("kept with a decision:\n%s", d)
	}
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	shown := 0.0
	for _, f := range families {
		if f.GetName() == "forestall_shadow_score_ratio" {
			shown = f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	if shown != sc.Shadow.Percent/100 {
		t.Errorf("the metric is %v, want %v %%", shown, sc.Shadow.Percent)
	}
	promoted := state{shop.resources, s.Models()}
	promoted.models[1].Standing = forestall.Promoted
	other := promoted.models[1] // a newer copy that differs only in its name
	other.Version, other.Standing, other.Since = "learned/b", forestall.ModelShadow, noon
	other.Parameters = bytes.Replace(other.Parameters, []byte(sc.Shadow.Model), []byte(other.Version), 1)
	unreadable := forestall.Model{Version: "learned/c", Parameters: []byte(`{"experts":[{}]}`), Since: noon.Add(time.Hour)}
	promoted.models = append(promoted.models, unreadable, other)
	s.Tick(promoted, noon)
	if louder, _ := s.Score("shop-1", noon); louder.Percent <= 25 || louder.Shadow.Model != sc.Shadow.Model || s.observeAndView(promoted, noon).Scores["shop-1"].Inputs.Without != 250 {
		t.Errorf("promoted, it makes the score %v; kept with it: %+v", louder.Percent, s.observeAndView(promoted, noon).Scores["shop-1"].Inputs)
	}
	if others := s.observeAndView(promoted, noon).Scores["shop-1"].Inputs.Others; len(others) != 2 || others[s.Models()[2].Version] == 0 || others["learned/b"] != permille(sc.Shadow.Percent) {
		t.Errorf("scores of the other models: %v", others)
	}
}

func TestInputsKeepStrongestSignals(t *testing.T) {
	values := map[string]float64{"quiet": 0}
	for i := range scheduler.MaxInputs + 5 {
		values[fmt.Sprint(i)] = float64(i+1) / 100
	}
	in := inputs(values, consolidate.Report{})
	if len(in.Signals) != scheduler.MaxInputs || in.Signals["4"] != 0 || in.Signals["5"] != 60 {
		t.Errorf("%v", in.Signals)
	}
}

func TestViewReportsLargestWeightReduction(t *testing.T) {
	s := newStore(t)
	for node, lost := range map[forestall.NodeID]float64{"east-1": 40, "east-2": 93.7, "west-1": math.NaN()} {
		s.Connected(node, true, noon)
		s.Report(node, noon, nil, []forestall.Observed{{Resource: "shop-1", Running: "yes", At: noon}}, []forestall.RouterStatus{
			{Group: "shop", Endpoints: []forestall.EndpointStatus{{Resource: "shop-1", Lost: lost}, {Resource: "shop-3"}}},
		})
	}
	if got := s.observeAndView(shop, noon).Seen["shop-1"].Avoided; got != 937 {
		t.Errorf("%d permille, want 937, the largest reduction by a connected router", got)
	}
	s.Connected("east-2", false, noon)
	if got := s.observeAndView(shop, noon).Seen["shop-1"].Avoided; got != 400 {
		t.Errorf("%d permille, want 400, because a disconnected router does not count", got)
	}
}
