package reconcile

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/scoring/canary"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
)

// warmUp is how long a new instance serves before its latency is compared. Any instance is
// slower just after it starts, whatever its release.
const warmUp = 10 * time.Second

// minSamples is the number of samples per side and per probe that a verdict requires.
const minSamples = 30

// latencySlack is the latency difference, in seconds, that is always tolerated. Two instances
// of one release differ by fractions of a millisecond if one is busier.
const latencySlack = 0.001

// canaryAnalysis compares the destination of a rollout or move with the instances that serve
// the same traffic. It uses only the reports that this leader received, so a new leader starts
// again.
type canaryAnalysis struct {
	canary.Trial
	clients         *clientChecks
	points          map[string]*canary.Points // by signal
	probes          *canary.Errors
	mirrored        *canary.Errors              // nil if no requests were mirrored
	counted         map[signalKey]time.Time     // time of the last sample that was counted
	timed           map[forestall.NodeID]uint64 // each router's last mirrored request whose latency was counted
	step            string                      // the operation's step at the last verdict
	checks          []forestall.CanaryCheck     // of the last verdict
	usesBaseline    bool                        // latency is compared with the rollout's baseline instead of the old instances
	maxLatencyRatio float64                     // tolerated latency ratio; 0 selects canary.Margin
}

type signalKey struct {
	resource forestall.ResourceID
	signal   string
}

func newCanaryAnalysis() *canaryAnalysis {
	t := &canaryAnalysis{
		points: map[string]*canary.Points{}, counted: map[signalKey]time.Time{}, timed: map[forestall.NodeID]uint64{},
		probes: &canary.Errors{Name: "probes", Least: minSamples},
	}
	t.Errors = []*canary.Errors{t.probes}
	return t
}

// verdict returns the current result of the canary analysis for a rollout's new release or a
// move's destination.
func (l *Loop) verdict(s fsm.State, op forestall.Operation, seen *operation.View, now time.Time) forestall.Verdict {
	t, totals := l.analyses[op.ID], l.cfg.Seen.TrafficTotals(op.Group)
	if t == nil {
		l.forgetAnalyses(s)
		t = newCanaryAnalysis()
		l.analyses[op.ID], t.clients = t, newClientChecks(op, totals, seen.Routers)
	}
	g, _ := s.Group(op.Group)
	dst, _ := s.Resource(op.Destination)
	peers, ramp := comparisonSet(g.Route, op, s.Resource), g.Spec.WithDefaults().Policy.Ramp
	limits := canary.Default()
	if operation.Planned(op.Kind) {
		limits.Beside, t.maxLatencyRatio = "elsewhere", ramp.MaxLatency
		t.Errors = nil // a move has its own error limit
	} else {
		limits.Others = 1 // the clients' checks
	}
	t.clients.MaxErrors = ramp.MaxErrors / 100
	more := t.clients.observe(op, totals, seen, peers, now)
	if dst.IsActive() && len(peers) > 0 && op.Step != "warm" { // the warm step only fills its caches
		if beside := peers[0].ID == op.Baseline; beside != t.usesBaseline { // discard the samples that were compared with other instances
			clients := t.clients
			t = newCanaryAnalysis()
			l.analyses[op.ID], t.usesBaseline, t.clients = t, beside, clients
		}
		if t.step != op.Step {
			t.step = op.Step
			t.More()
		}
		begins := dst.PhaseSince
		if t.usesBaseline && peers[0].PhaseSince.After(begins) {
			begins = peers[0].PhaseSince
		}
		begins = begins.Add(warmUp)
		t.addEvidence(l.cfg.Seen.Evidence, dst, peers, begins)
		if op.Step == "mirror" {
			t.addMirrorStats(more.Resources[dst.ID], seen.Routers, dst.ID, now.After(begins))
		}
	}
	if t.mirrored != nil && op.Step != "mirror" {
		t.mirrored.Least = 0 // mirroring has ended, so no more samples will arrive
	}
	return t.judge(limits, op, g.Spec.Listen != nil && g.Spec.WriterPolicy != forestall.Single && op.Weight > 0)
}

// forgetAnalyses drops those of the operations that have ended.
func (l *Loop) forgetAnalyses(s fsm.State) {
	for id := range l.analyses {
		if old, ok := s.Operation(id); !ok || old.State.Final() {
			delete(l.analyses, id)
			l.cfg.Seen.SetChecks(id, nil)
		}
	}
}

// judge returns the verdict, and sets t.checks.
func (t *canaryAnalysis) judge(limits canary.Limits, op forestall.Operation, hasClients bool) forestall.Verdict {
	v := t.Judge(limits)
	if t.checks = t.Checks(limits, checkName); !t.clients.Release && op.Step != "mirror" { // it does not wait for these
		t.checks = slices.DeleteFunc(t.checks, func(c forestall.CanaryCheck) bool { return c.Result == forestall.Inconclusive })
	}
	if hasClients {
		t.checks = append(t.clients.Checks(), t.checks...)
	}
	if v.Judgement == forestall.Pass {
		v.Why = "no check finds a regression"
	}
	if t.usesBaseline {
		v.Why += "; compared with " + string(op.Baseline)
	}
	if hasClients {
		return t.clients.apply(v, t.checks)
	}
	return v
}

// checkName returns the name of the check for a comparison.
func checkName(comparison string) string {
	return cmp.Or(checkNames[comparison], strings.TrimSuffix(comparison, " takes")+" latency")
}

var checkNames = map[string]string{
	"probes": "probe errors", "mirrored requests": "mirror errors", "a mirrored request takes": "mirror latency", "the slowest 1 % of responses take": "reported p99 latency",
}

// comparisonSet returns the instances with at least as much traffic as the destination of op, limited to other
// releases if there are any. If the baseline instance is among them, it returns only that.
func comparisonSet(route forestall.Route, op forestall.Operation, find func(forestall.ResourceID) (forestall.Resource, bool)) (all []forestall.Resource) {
	dst, _ := find(op.Destination)
	for _, id := range routing.Peers(route, dst.ID) {
		r, _ := find(id)
		all = append(all, r)
	}
	if slices.ContainsFunc(all, func(r forestall.Resource) bool { return r.Version() != dst.Version() }) { // skip instances that the rollout has already replaced
		all = slices.DeleteFunc(all, func(r forestall.Resource) bool { return r.Version() == dst.Version() })
	}
	if i := slices.IndexFunc(all, func(r forestall.Resource) bool { return r.ID == op.Baseline }); i >= 0 {
		return all[i : i+1]
	}
	return all
}

// addEvidence adds the probe results and latencies of both sides that are new since the last
// call and not older than begins.
func (t *canaryAnalysis) addEvidence(evidence func(forestall.ResourceID) []forestall.Evidence, dst forestall.Resource, peers []forestall.Resource, begins time.Time) {
	var probes [2]canary.Count
	took := map[string]*[2][]float64{} // by signal
	for i, r := range append([]forestall.Resource{dst}, peers...) {
		side := 0
		if i == 0 {
			side = 1
		}
		for _, e := range evidence(r.ID) {
			m := signalKey{r.ID, e.Signal}
			// Use only measurements from each instance's own host, to exclude network latency.
			if e.Vantage != r.Node || e.At.Before(begins) || !e.At.After(t.counted[m]) {
				continue
			}
			name, probe := strings.CutPrefix(e.Signal, "probe.")
			if probe = probe && !strings.Contains(name, "."); !probe && e.Signal != "latency.level" {
				continue
			}
			t.counted[m] = e.At
			if probe {
				probes[side].Total++
			}
			if probe && e.Value >= 0.5 { // ignore the latency of a failed probe
				probes[side].Failed++
				continue
			}
			if took[e.Signal] == nil {
				took[e.Signal] = &[2][]float64{}
			}
			took[e.Signal][side] = append(took[e.Signal][side], e.Measure)
		}
	}
	t.probes.Add(probes[0], probes[1])
	for _, signal := range slices.Sorted(maps.Keys(took)) {
		p := t.points[signal]
		if p == nil {
			p = &canary.Points{Metric: metric(signal)}
			p.Times = t.maxLatencyRatio
			t.points[signal], t.Points = p, append(t.Points, p)
		}
		p.Add(took[signal][0], took[signal][1])
	}
}

func metric(signal string) canary.Metric {
	if probe, ok := strings.CutPrefix(signal, "probe."); ok {
		return canary.Metric{Name: "probe " + probe + " takes", Unit: "seconds", Least: minSamples, Slack: latencySlack}
	}
	return canary.Metric{Name: "the slowest 1 % of responses take", Unit: "seconds", Slack: latencySlack}
}

// addMirrorStats adds the results of mirrored requests and their originals since the last
// call. Latency counts only once the destination is warm.
func (t *canaryAnalysis) addMirrorStats(more traffic.Counts, routers map[forestall.NodeID]forestall.RouterStatus, dst forestall.ResourceID, warm bool) {
	if t.mirrored == nil {
		t.mirrored = &canary.Errors{Name: "mirrored requests", Least: minSamples}
		t.Errors = append(t.Errors, t.mirrored)
		t.points[mirrorSignal] = &canary.Points{Metric: canary.Metric{Name: "a mirrored request takes", Unit: "seconds", Slack: latencySlack}}
		t.Points = append(t.Points, t.points[mirrorSignal])
	}
	var took [2][]float64
	for node, st := range routers {
		for _, e := range st.Endpoints {
			if e.Resource != dst || e.Copies == nil {
				continue
			}
			now := e.Copies
			fresh := now.Total - min(now.Total, t.timed[node])
			t.timed[node] = now.Total
			if n := len(now.Took) - int(min(fresh, uint64(len(now.Took)))); len(now.Reads) == len(now.Took) {
				took[0], took[1] = append(took[0], now.Reads[n:]...), append(took[1], now.Took[n:]...)
			}
		}
	}
	t.mirrored.Add(canary.Count{Total: more.Mirrored, Failed: more.OriginalFailed}, canary.Count{Total: more.Mirrored, Failed: more.MirrorFailed})
	if warm {
		t.points[mirrorSignal].Add(took[0], took[1])
	}
}

// mirrorSignal is the key of the mirrored requests' latency in canaryAnalysis.points. No agent
// sends a signal of that name.
const mirrorSignal = "copies"

// removeLeftovers removes the instances that rollouts have left behind.
func (l *Loop) removeLeftovers(ctx context.Context, groups []forestall.GroupID, now time.Time) {
	s := l.cfg.State()
	for res := range s.ResourcesIn(groups) {
		if !operation.IsLeftover(res) || s.Recovers(res.Group) {
			continue
		}
		step := operation.RemoveLeftover(s, res, l.view(s, res.Group, operation.ClearTasks(res, now)...), now)
		l.sendTasks(s, step.Tasks, now)
		if len(step.Commands) == 0 {
			continue
		}
		if err := l.Commit(ctx, step.Commands...); err != nil {
			l.cfg.Log.Warn("removal of an instance left by a rollout not committed", "group", res.Group, "resource", res.ID, "err", err)
		}
	}
}
