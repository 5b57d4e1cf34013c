package evidence

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/server/scheduler"
)

// gone is after how long silent evidence is dropped; until then it lowers the
// confidence, because it was expected.
const gone = time.Minute

// Tick updates resource ownership from state, drops deleted resources and scores the
// rest. The leader calls it on every reconcile pass. The k-of-m window keeps the last
// score of each second that had fresh evidence.
func (s *Store) Tick(state State, now time.Time) {
	type job struct {
		in      consolidate.Input
		group   forestall.GroupID
		carries bool
		values  map[string]float64 // of what carries work
		report  consolidate.Report
		inputs  scheduler.Inputs
		policy  forestall.Policy // CoolDown and Suspicion
		failed  time.Time        // since when it does; zero: it works
	}
	var jobs []job
	known := map[forestall.ResourceID]bool{}
	groups := map[forestall.GroupID]bool{}
	s.mu.Lock()
	learned, promoted := s.run(state.Models())
	if s.ticked = now; s.since.IsZero() {
		s.since = now
	}
	for g := range state.Groups() {
		groups[g.Spec.ID] = true
		spec := g.Spec.WithDefaults()
		members := state.ResourcesOf(g.Spec.ID)
		first := len(jobs)
		var peers []consolidate.Peer
		for _, m := range members {
			known[m.ID] = true
			r := s.resources[m.ID]
			if r == nil || r.owner != m.Node { // new, or placed anew: nothing carries over
				r = &resource{owner: m.Node, evidence: map[key]forestall.Evidence{}, toldAt: now}
				s.resources[m.ID] = r
			}
			maps.DeleteFunc(r.evidence, func(_ key, e forestall.Evidence) bool { return now.Sub(e.At) > gone })
			s.failing(r, now)
			r.describe(m, spec, members)
			list := r.list()
			j := job{group: g.Spec.ID, carries: m.Carries(), in: consolidate.Input{
				Resource: m.ID, Kind: spec.Kind, Workload: spec.Workload, Horizon: spec.Policy.Horizon.D(), Evidence: list, Learned: learned, Promoted: promoted, Now: now,
			}}
			j.policy.CoolDown, j.policy.Suspicion = spec.Policy.CoolDown, spec.Policy.Suspicion
			if m.Health == forestall.Broken {
				j.failed = m.HealthSince
			}
			if j.carries {
				j.values = values(list, now)
				peers = append(peers, consolidate.Peer{Resource: m.ID, Values: j.values})
			}
			jobs = append(jobs, j)
		}
		for i := first; i < len(jobs); i++ {
			for _, p := range peers {
				if p.Resource != jobs[i].in.Resource && jobs[i].carries {
					jobs[i].in.Peers = append(jobs[i].in.Peers, p)
				}
			}
		}
	}
	s.former = former(state)
	maps.DeleteFunc(s.resources, func(id forestall.ResourceID, _ *resource) bool { return !known[id] })
	maps.DeleteFunc(s.calls, func(id forestall.GroupID, _ *calls) bool { return !groups[id] })
	maps.DeleteFunc(s.looks, func(id forestall.GroupID, _ looks) bool { return !groups[id] })
	maps.DeleteFunc(s.routers, func(id forestall.GroupID, _ map[forestall.NodeID]forestall.RouterStatus) bool { return !groups[id] })
	s.mu.Unlock()

	worst, shadow := map[forestall.GroupID]float64{}, map[[2]string]float64{}
	for i := range jobs { // the long part, without the lock
		j := &jobs[i]
		j.report = consolidate.Consolidate(j.in)
		j.inputs = inputs(j.values, j.report)
		if j.carries && j.report.Fresh > 0 { // of what nobody knows there is no number
			worst[j.group] = math.Max(worst[j.group], j.report.Score.Percent/100)
		}
		for model, percent := range j.report.Learned {
			if of := [2]string{string(j.group), model}; j.carries {
				shadow[of] = math.Max(shadow[of], percent/100)
			}
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range jobs {
		r := s.resources[j.in.Resource]
		if r == nil {
			continue
		}
		if j.report.Fresh == 0 {
			// Nothing known is neither good nor bad news: no score is added, and
			// the last one keeps its date, by which it is stale.
			j.report.Score.At = r.report.Score.At
			if now.Sub(r.report.Score.At) > TTL {
				r.recent = nil
			}
			r.report, r.shown.Confidence = j.report, 0
			continue
		}
		r.report, r.shown, r.inputs = j.report, j.report.Score, j.inputs
		second := now.Truncate(time.Second)
		if len(r.recent) > 0 && second.Equal(r.scoredAt) {
			r.recent[0] = permille(j.report.Score.Percent)
			continue
		}
		r.scoredAt = second
		r.recent = slices.Insert(r.recent, 0, permille(j.report.Score.Percent))
		r.recent = r.recent[:min(len(r.recent), MaxRecent)]
		l := look{id: j.in.Resource, failed: j.failed, horizon: j.in.Horizon, coolDown: j.policy.CoolDown.D()}
		if j.carries {
			l.called = calledAt(r, j.policy.Suspicion)
		}
		c := s.calls[j.group]
		if c == nil {
			c = new(calls)
			s.calls[j.group] = c
		}
		c.observe(l, now)
	}
	s.metrics.score.Reset()
	for g, p := range worst {
		s.metrics.score.WithLabelValues(string(g)).Set(p)
	}
	s.metrics.shadow.Reset()
	for of, p := range shadow {
		s.metrics.shadow.WithLabelValues(of[:]...).Set(p)
	}
}

// inputs are what a report was made of, for the record.
func inputs(values map[string]float64, r consolidate.Report) (in scheduler.Inputs) {
	for signal, v := range values {
		if p := permille(100 * v); p > 0 {
			if in.Signals == nil {
				in.Signals = map[string]int{}
			}
			in.Signals[signal] = p
		}
	}
	if over := len(in.Signals) - scheduler.MaxInputs; over > 0 {
		weakest := slices.SortedFunc(maps.Keys(in.Signals), func(a, b string) int {
			return cmp.Or(cmp.Compare(in.Signals[a], in.Signals[b]), cmp.Compare(a, b))
		})
		for _, signal := range weakest[:over] {
			delete(in.Signals, signal)
		}
	}
	if r.Without != r.Score.Percent {
		in.Without = permille(r.Without)
	}
	if sc := r.Score.Shadow; sc != nil && sc.Known {
		in.Model, in.Shadow = sc.Model, permille(sc.Percent)
		for model, percent := range r.Learned {
			if model == in.Model {
				continue
			}
			if in.Others == nil {
				in.Others = map[string]int{}
			}
			in.Others[model] = permille(percent)
		}
		for _, x := range r.Unusual {
			in.Unusual = append(in.Unusual, int(math.Round(float64(x)*1000)))
		}
	}
	return in
}

// values is the highest fresh value of each signal.
func values(list []forestall.Evidence, now time.Time) map[string]float64 {
	out := map[string]float64{}
	for _, e := range list {
		if e.Fresh(now, consolidate.Skew) {
			out[e.Signal] = math.Max(out[e.Signal], e.Value)
		}
	}
	return out
}

// vantages sorts the points whose fresh probes fail from those that pass; one
// failing probe makes a point fail. A point that is mute is neither: a host that
// died cannot take its last good word back.
func (s *Store) vantages(r *resource, now time.Time) (failing, passing []forestall.NodeID, newest time.Time) {
	for k, e := range r.evidence {
		if !probing(k.signal) || !e.Fresh(now, consolidate.Skew) {
			continue
		}
		if e.At.After(newest) {
			newest = e.At
		}
		switch seen := slices.Contains(failing, k.vantage); {
		case s.node(k.vantage).mute(now) || seen:
		case e.Value >= 0.5:
			failing = append(failing, k.vantage)
			passing = slices.DeleteFunc(passing, func(n forestall.NodeID) bool { return n == k.vantage })
		case !slices.Contains(passing, k.vantage):
			passing = append(passing, k.vantage)
		}
	}
	slices.Sort(failing)
	slices.Sort(passing)
	return failing, passing, newest
}

// failing is vantages, and keeps the time since when some point sees the resource fail.
func (s *Store) failing(r *resource, now time.Time) (failing, passing []forestall.NodeID, newest time.Time) {
	failing, passing, newest = s.vantages(r, now)
	switch {
	case len(failing) == 0:
		r.failingSince = time.Time{}
	case r.failingSince.IsZero():
		r.failingSince = now
		for k, e := range r.evidence {
			if slices.Contains(failing, k.vantage) && strings.HasPrefix(k.signal, "probe.") && e.Value >= 0.5 && e.At.Before(r.failingSince) {
				r.failingSince = e.At
			}
		}
	}
	return failing, passing, newest
}

// View returns a copy of the planner's inputs at now, converted to integers. Resources
// without data have no entry.
func (s *Store) View(state State, now time.Time) scheduler.View {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := scheduler.View{
		Scores:     map[forestall.ResourceID]scheduler.Score{},
		Seen:       map[forestall.ResourceID]scheduler.Seen{},
		Nodes:      map[forestall.NodeID]scheduler.NodeSeen{},
		Activation: maps.Clone(s.activated),
		Since:      s.since,
	}
	for n := range state.Nodes() {
		if x := s.nodes[n.ID]; x != nil {
			connected, since := x.reporting(now)
			// Who reports is alive, whatever gossip says: an agent may well have none.
			v.Nodes[n.ID] = scheduler.NodeSeen{Alive: x.alive || connected, Connected: connected, Since: since, Fence: x.usableFence()}
		}
	}
	avoided := s.avoided(now)
	for id, r := range s.resources {
		if sc := r.report.Score; !sc.At.IsZero() {
			v.Scores[id] = r.integers()
		}
		failing, passing, newest := s.failing(r, now)
		seen := scheduler.Seen{
			Running: r.observed.Running, Ready: r.observed.Ready, ReadyAt: r.readyAt, Why: r.observed.ReadyWhy,
			FailingFrom: failing, PassingFrom: passing, FailingSince: r.failingSince, At: newest,
			Probed: r.probed, Passed: r.passed, Avoided: avoided[id],
		}
		if b := r.observed.Glass; b != nil {
			seen.Glass = b.String()
		}
		if r.observed.At.After(seen.At) {
			seen.At = r.observed.At
		}
		if seen.Running == "" || now.Sub(r.observed.At) > TTL || r.observed.At.After(now.Add(consolidate.Skew)) { // old news is no news
			seen.Running, seen.Ready = "unknown", false
		}
		// One whose host has no CPU left may not commit for its agent each second.
		seen.Commits = seen.Running == "yes" && now.Sub(r.committedAt) <= muteAfter && !s.node(r.owner).mute(now)
		seen.ReadOnly = seen.Running == "yes" && r.observed.Data != nil && r.observed.Data.Role == forestall.RoleStandby
		s.observe(r, &seen, now)
		if !seen.At.IsZero() {
			v.Seen[id] = seen
		}
	}
	return v
}

// avoided is how much of its weight routers keep from each endpoint, permille.
func (s *Store) avoided(now time.Time) map[forestall.ResourceID]int {
	out := map[forestall.ResourceID]int{}
	for _, nodes := range s.routers {
		for node, st := range nodes {
			if connected, _ := s.node(node).reporting(now); !connected {
				continue // what it said last is not what is
			}
			for _, e := range st.Endpoints {
				if !(e.Lost <= 100) || e.Lost <= 0 { // absurd, or none
					continue
				}
				out[e.Resource] = max(out[e.Resource], permille(e.Lost))
			}
		}
	}
	return out
}

// former are the resources that have no part in their group any more, by address.
// One that somebody starts by other means still serves the standbys that were not told
// yet of its successor, and they take themselves for ready.
func former(state State) map[string]forestall.ResourceID {
	old := map[string]forestall.ResourceID{}
	for g := range state.Groups() {
		for _, m := range state.ResourcesOf(g.Spec.ID) {
			if m.Role == forestall.RoleNone && m.Address != "" {
				old[m.Address] = m.ID
			}
		}
	}
	return old
}

// follows takes readiness from a standby that receives from a former member.
func (s *Store) follows(o forestall.Observed) forestall.Observed {
	if d := o.Data; d != nil && o.Ready && d.Role == forestall.RoleStandby {
		if from := s.former[d.Source]; from != "" && from != o.Resource {
			o.Ready, o.ReadyWhy = false, fmt.Sprintf("replicating from %s, which no longer has a role in the group", from)
		}
	}
	return o
}

// integers is the score as the planner computes with it.
func (r *resource) integers() scheduler.Score {
	sc := r.report.Score
	out := scheduler.Score{
		Permille: permille(sc.Percent), Recent: slices.Clone(r.recent), Cause: sc.Cause, Model: sc.Model, At: sc.At,
		Signals: r.report.Signals, Hard: r.report.Hard, Confident: int(math.Round(sc.Confidence * 1000)), Why: why(sc.Why), Inputs: r.inputs,
	}
	if f := sc.ToFailure; f != nil {
		// 0 means none, so that "at once" is one millisecond.
		out.LowerMS, out.MedianMS = max(1, f.Lower.D().Milliseconds()), max(1, f.Median.D().Milliseconds())
	}
	return out
}

func permille(percent float64) int { return int(math.Round(percent * 10)) }

// why is the largest contributions in words.
func why(parts []forestall.Contribution) string {
	var b strings.Builder
	for i, c := range parts[:min(len(parts), 3)] {
		if i > 0 {
			b.WriteString("; ")
		}
		b.WriteString(c.Reason)
	}
	return b.String()
}
