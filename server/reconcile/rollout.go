package reconcile

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/scoring/canary"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
)

// warmUp is how long a new release serves before it is compared: what has just
// started is slower for a while, whichever release it is of.
const warmUp = 10 * time.Second

// enough are the points of each side, of each probe, without which there is no verdict.
const enough = 30

// unnoticed is how much longer an answer may take: two copies of one release, of which
// one is busier, differ by parts of a millisecond, in seconds.
const unnoticed = 0.001

// trial compares the new release of one rollout with those that do the same work, by
// what this leader was told of both. A new leader begins anew.
type trial struct {
	canary.Trial
	clients             *clientErrors
	points              map[string]*canary.Points // by signal
	copies              *canary.Errors            // nil: there were none
	probes, connections *canary.Errors
	counted             map[measured]time.Time // until when
	served              map[served]canary.Count
	copied              map[forestall.NodeID]forestall.MirrorStats
	step                string  // in which it was looked at last
	beside              bool    // the rollout's baseline, not the old copies
	times               float64 // as long as elsewhere an answer may take; 0: as canary.Margin says
}

type measured struct {
	resource forestall.ResourceID
	signal   string
}

type served struct {
	router   forestall.NodeID
	resource forestall.ResourceID
}

func newTrial() *trial {
	t := &trial{
		clients: &clientErrors{},
		points:  map[string]*canary.Points{}, counted: map[measured]time.Time{}, served: map[served]canary.Count{}, copied: map[forestall.NodeID]forestall.MirrorStats{},
		probes: &canary.Errors{Name: "probes", Least: enough}, connections: &canary.Errors{Name: "requests through the routers"},
	}
	t.Errors = []*canary.Errors{t.probes, t.connections}
	return t
}

// judge is what the new release of op comes to by now, or a move's destination.
func (l *Loop) judge(s fsm.State, op forestall.Operation, now time.Time) forestall.Verdict {
	t := l.trials[op.ID]
	if t == nil {
		maps.DeleteFunc(l.trials, func(id forestall.OperationID, _ *trial) bool {
			old, ok := s.Operation(id)
			return !ok || old.State.Final()
		})
		t = newTrial()
		l.trials[op.ID] = t
	}
	g, _ := s.Group(op.Group)
	dst, _ := s.Resource(op.Destination)
	peers, alike := rivals(g.Route, op, s.Resource)
	limits := canary.Default()
	if operation.Planned(op.Kind) {
		limits.Beside = "elsewhere"
		t.times = g.Spec.WithDefaults().Policy.Ramp.MaxLatency
		t.Errors = nil // of those a move has a limit of its own
	}
	if dst.IsActive() && len(peers) > 0 && op.Step != "warm" { // for that its caches are to fill
		if beside := alike[0].ID == op.Baseline; beside != t.beside { // what was measured beside others says nothing of these
			clients := t.clients
			t = newTrial()
			l.trials[op.ID], t.beside, t.clients = t, beside, clients
		}
		if t.step != op.Step {
			t.step = op.Step
			t.More()
		}
		begins, routers := dst.PhaseSince, l.cfg.Seen.Routers(dst.Group)
		if t.beside && alike[0].PhaseSince.After(begins) {
			begins = alike[0].PhaseSince
		}
		begins = begins.Add(warmUp)
		t.look(l.cfg.Seen.Evidence, dst, alike, begins)
		if op.Step == "mirror" {
			t.compare(routers, dst.ID, now.After(begins))
		} else {
			t.connect(routers, dst, peers) // callers that get an error get it from the first second on
		}
	}
	if t.copies != nil && op.Step != "mirror" {
		t.copies.Least = 0 // there come no more
	}
	v := t.Judge(limits)
	if t.beside {
		v.Why += "; compared with " + string(op.Baseline)
	}
	t.clients.observe(l.cfg.Seen.Routers(op.Group), op)
	if g.Spec.Listen == nil || g.Spec.WriterPolicy == forestall.Single || op.Weight == 0 {
		return v
	}
	return t.clients.apply(v, g.Spec.WithDefaults().Policy.Ramp.MaxErrors)
}

// rivals are with whom the new release of op is compared: all that have at least as much
// work, of another release if any are; and alike, by how long answers take, its baseline
// alone while that is one of them. What fails callers is worse than the old copies are,
// even where any new copy would.
func rivals(route forestall.Route, op forestall.Operation, find func(forestall.ResourceID) (forestall.Resource, bool)) (all, alike []forestall.Resource) {
	dst, _ := find(op.Destination)
	for _, id := range routing.Peers(route, dst.ID) {
		r, _ := find(id)
		all = append(all, r)
	}
	if slices.ContainsFunc(all, func(r forestall.Resource) bool { return r.Artifact != dst.Artifact }) { // others have been replaced before
		all = slices.DeleteFunc(all, func(r forestall.Resource) bool { return r.Artifact == dst.Artifact })
	}
	if i := slices.IndexFunc(all, func(r forestall.Resource) bool { return r.ID == op.Baseline }); i >= 0 {
		return all, all[i : i+1]
	}
	return all, all
}

// look takes what agents measured since the last look, of both sides from begins on.
func (t *trial) look(evidence func(forestall.ResourceID) []forestall.Evidence, dst forestall.Resource, peers []forestall.Resource, begins time.Time) {
	var probes [2]canary.Count
	took := map[string]*[2][]float64{} // by signal
	for i, r := range append([]forestall.Resource{dst}, peers...) {
		side := 0
		if i == 0 {
			side = 1
		}
		for _, e := range evidence(r.ID) {
			m := measured{r.ID, e.Signal}
			// Each by its own host: from elsewhere the way there would be compared.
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
			if probe && e.Value >= 0.5 { // how long a failure takes says nothing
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
			p.Times = t.times
			t.points[signal], t.Points = p, append(t.Points, p)
		}
		p.Add(took[signal][0], took[signal][1])
	}
}

func metric(signal string) canary.Metric {
	if probe, ok := strings.CutPrefix(signal, "probe."); ok {
		return canary.Metric{Name: "probe " + probe + " takes", Unit: "seconds", Least: enough, Slack: unnoticed}
	}
	return canary.Metric{Name: "the slowest 1 % of responses take", Unit: "seconds", Slack: unnoticed}
}

// connect counts the connections that routers made since the last look, and those that
// failed or were answered with an error.
func (t *trial) connect(routers map[forestall.NodeID]forestall.RouterStatus, dst forestall.Resource, peers []forestall.Resource) {
	var sides [2]canary.Count
	for node, st := range routers {
		for _, e := range st.Endpoints {
			side := 0
			switch {
			case e.Resource == dst.ID:
				side = 1
			case !slices.ContainsFunc(peers, func(r forestall.Resource) bool { return r.ID == e.Resource }):
				continue
			}
			at, now := served{node, e.Resource}, canary.Count{Total: e.Total + e.Failed, Failed: e.Failed + e.Errors}
			old, known := t.served[at]
			t.served[at] = now
			if !known || now.Total < old.Total || now.Failed < old.Failed { // a router that started anew
				continue
			}
			sides[side].Total += now.Total - old.Total
			sides[side].Failed += now.Failed - old.Failed
		}
	}
	t.connections.Add(sides[0], sides[1])
}

// compare takes what came of copies of reads since the last look, beside the reads
// themselves. Who has just started is not compared by how long it takes.
func (t *trial) compare(routers map[forestall.NodeID]forestall.RouterStatus, dst forestall.ResourceID, warm bool) {
	if t.copies == nil {
		t.copies = &canary.Errors{Name: "mirrored requests", Least: enough}
		t.Errors = append(t.Errors, t.copies)
		t.points[copied] = &canary.Points{Metric: canary.Metric{Name: "a mirrored request takes", Unit: "seconds", Slack: unnoticed}}
		t.Points = append(t.Points, t.points[copied])
	}
	var reads, copies canary.Count
	var took [2][]float64
	for node, st := range routers {
		for _, e := range st.Endpoints {
			if e.Resource != dst || e.Copies == nil {
				continue
			}
			old, now := t.copied[node], *e.Copies
			t.copied[node] = now
			if now.Total < old.Total || now.Failed < old.Failed || now.Without < old.Without { // a router that started anew
				continue
			}
			more := now.Total - old.Total
			reads.Total, copies.Total = reads.Total+more, copies.Total+more
			reads.Failed, copies.Failed = reads.Failed+now.Without-old.Without, copies.Failed+now.Failed-old.Failed
			if n := len(now.Took) - int(min(more, uint64(len(now.Took)))); len(now.Reads) == len(now.Took) {
				took[0], took[1] = append(took[0], now.Reads[n:]...), append(took[1], now.Took[n:]...)
			}
		}
	}
	t.copies.Add(reads, copies)
	if warm {
		t.points[copied].Add(took[0], took[1])
	}
}

// copied names what copies of reads take among the signals; no agent sends one of that name.
const copied = "copies"

// clear removes what rollouts have left behind.
func (l *Loop) clear(ctx context.Context, groups []forestall.GroupID, now time.Time) {
	s := l.cfg.State()
	for res := range s.ResourcesIn(groups) {
		if !operation.IsLeftover(res) || s.Recovers(res.Group) {
			continue
		}
		step := operation.RemoveLeftover(s, res, l.view(s, res.Group, operation.ClearTasks(res, now)...), now)
		l.order(s, step.Tasks, now)
		if len(step.Commands) == 0 {
			continue
		}
		if err := l.Commit(ctx, step.Commands...); err != nil {
			l.cfg.Log.Warn("removal of an instance left by a rollout not committed", "group", res.Group, "resource", res.ID, "err", err)
		}
	}
}
