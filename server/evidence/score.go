package evidence

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/server/scheduler"
)

// dropAfter is the age at which evidence is dropped. Until then, expired evidence lowers the
// confidence, because an update was expected.
const dropAfter = time.Minute

// tick scores the groups in existing, and drops the stored data of groups in known that no
// longer exist.
func (s *Store) tick(state State, existing iter.Seq[forestall.Group], known []forestall.GroupID, now time.Time) {
	type job struct {
		in        consolidate.Input
		group     forestall.GroupID
		active    bool
		reused    bool               // see idleScore
		values    map[string]float64 // only for active resources
		report    consolidate.Report
		inputs    scheduler.Inputs
		coolDown  time.Duration
		suspicion forestall.Suspicion
		clear     int       // percent
		failed    time.Time // when it failed; zero if it has not
	}
	jobs := make([]job, 0, 2*len(known))
	groups := map[forestall.GroupID]bool{}
	s.mu.Lock()
	models := s.modelInput(state.Models())
	s.models, now = models, s.present(now)
	if s.ticked = now; s.since.IsZero() {
		s.since = now
	}
	for g := range existing {
		groups[g.Spec.ID] = true
		spec := g.Spec.WithDefaults()
		members := state.ResourcesOf(g.Spec.ID)
		s.setMembers(g.Spec.ID, members)
		first := len(jobs)
		var peers []consolidate.Peer
		for _, m := range members {
			r := s.resources[m.ID]
			if r != nil && spec.Capabilities().Unmanaged { // only the watching node can change
				r.owner = m.Node
			}
			if r == nil || r.owner != m.Node { // new, or moved to another node: discard its evidence
				s.dropResource(m.ID)
				r = &resource{owner: m.Node, reportedAt: now}
				s.resources[m.ID] = r
			}
			if r.scoredAt.IsZero() && m.Health == forestall.HealthDegraded {
				r.elevatedAt = now
			}
			if m.Health != forestall.Unknown {
				r.wasDegraded = m.Health == forestall.HealthDegraded
			}
			if spec.Stopped() && (m.Stopped || !m.IsActive()) {
				r.evidence, r.calm = nil, nil
			}
			r.evidence.remove(func(e forestall.Evidence) bool { return now.Sub(e.At) > dropAfter })
			r.discardStopped(m)
			if !r.failingSince.IsZero() || r.evidence.indicatesFailure() {
				s.trackFailing(r, now)
			}
			r.describe(m, spec, members)
			r.trackRooms(state, &g, m.ID)
			r.reserved = m.Role == forestall.RoleStandby && m.Tier == forestall.Cold && spec.Process != nil
			j := job{group: g.Spec.ID, active: m.IsActive(), in: consolidate.Input{
				Resource: m.ID, Kind: spec.Kind, Workload: spec.Workload, Horizon: spec.Policy.Horizon.D(), Now: now,
				Learned: models.Learned, Promoted: models.Promoted, Scorer: models.Scorer, Candidates: models.Candidates, Anomaly: models.Anomaly,
			}}
			j.in.Calm = r.calm.summarize(now)
			j.in.Deadlines = r.deadlines(state, g.Spec, now)
			j.in.Shared = s.sharedSymptoms(m.ID, now)
			j.coolDown, j.suspicion, j.clear = spec.Policy.CoolDown.D(), spec.Policy.Suspicion, spec.Policy.Clear
			if m.Health == forestall.HealthFailed {
				j.failed = m.HealthSince
			}
			if idle, newest := r.idleness(&j.in, j.active); r.idle.covers(&idle) {
				j.reused, j.values, j.report, j.inputs = true, r.idle.values, r.report, r.inputs
				j.report.Score.At = newest
			} else {
				if j.in.Evidence = r.list(); j.active {
					j.values = values(j.in.Evidence, now)
				}
				r.idle, r.idle.values = idle, j.values
			}
			if j.active {
				peers = append(peers, consolidate.Peer{Resource: m.ID, Values: j.values})
			}
			jobs = append(jobs, j)
		}
		for i := first; i < len(jobs); i++ {
			for _, p := range peers {
				if p.Resource != jobs[i].in.Resource && jobs[i].active {
					jobs[i].in.Peers = append(jobs[i].in.Peers, p)
				}
			}
		}
	}
	for _, id := range known {
		if !groups[id] {
			s.dropGroup(id)
		}
	}
	s.mu.Unlock()

	worst, shadow := map[forestall.GroupID]float64{}, map[[2]string]float64{}
	for i := range jobs { // the slow part, without the lock
		j := &jobs[i]
		if !j.reused {
			j.report = consolidate.Consolidate(j.in)
			j.inputs = inputs(j.values, j.report)
		}
		if j.active && j.report.Fresh > 0 { // publish no gauge without fresh evidence
			worst[j.group] = math.Max(worst[j.group], j.report.Score.Percent/100)
		}
		for model, percent := range j.report.Learned {
			if of := [2]string{string(j.group), model}; j.active {
				shadow[of] = math.Max(shadow[of], percent/100)
			}
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range jobs {
		j := &jobs[i]
		r := s.resources[j.in.Resource]
		if r == nil {
			continue
		}
		s.noteSymptoms(j.in.Resource, j.report.Symptoms, now)
		if j.report.Fresh == 0 {
			// Without fresh evidence, add no score. The last one keeps its timestamp, so that it
			// becomes stale.
			j.report.Score.At = r.report.Score.At
			if now.Sub(r.report.Score.At) > TTL {
				r.recent = nil
			}
			r.report, r.shown.Confidence = j.report, 0
			continue
		}
		r.report, r.shown, r.inputs = j.report, j.report.Score, j.inputs
		if permille(j.report.Score.Percent) >= 10*j.clear {
			r.elevatedAt = now
		}
		if !r.addRecent(now) {
			continue
		}
		s.keepExample(&j.in, &j.report)
		l := scoreSample{id: j.in.Resource, failed: j.failed, horizon: j.report.Score.Horizon.D(), coolDown: j.coolDown}
		if j.active {
			l.threshold = moveThreshold(r, j.suspicion)
		}
		c := s.falsePositives[j.group]
		if c == nil {
			c = new(falsePositiveCounter)
			s.falsePositives[j.group] = c
		}
		c.observe(l, now)
	}
	for id := range groups {
		s.observeGroup(id, now)
	}
	s.publish(maps.Keys(groups), worst, shadow)
}

// addRecent makes the current score that of this second, and reports whether it is the first.
func (r *resource) addRecent(now time.Time) (first bool) {
	second := now.Truncate(time.Second)
	if first = len(r.recent) == 0 || !second.Equal(r.scoredAt); first {
		r.scoredAt, r.recent = second, slices.Insert(r.recent[:min(len(r.recent), MaxRecent-1)], 0, 0)
	}
	r.recent[0] = permille(r.report.Score.Percent)
	return first
}

// inputs returns the values from which a report was computed, to be stored with decisions.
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
	}
	for model, percent := range r.Learned {
		if model == in.Model || percent == 0 {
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
	return in
}

// values returns the highest fresh value of each signal.
func values(list []forestall.Evidence, now time.Time) map[string]float64 {
	out := map[string]float64{}
	for _, e := range list {
		if e.Fresh(now, consolidate.Skew) {
			out[e.Signal] = math.Max(out[e.Signal], e.Value)
			if key, share := consolidate.Rise(&e); key != "" {
				out[key] = max(out[key], share)
			}
		}
	}
	return out
}
