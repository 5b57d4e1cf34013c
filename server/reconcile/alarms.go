package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/calibrate"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// call is a model that speaks of a resource.
type call struct {
	resource forestall.ResourceID
	model    string
}

// models keeps what the alarms of each model came to, on the same terms for all of them,
// and demotes one that does worse than what it was promoted over.
func (l *Loop) models(ctx context.Context, now time.Time) {
	s := l.cfg.State()
	if !s.Has(fsm.Models) {
		return
	}
	var all []fsm.Command
	alarms := s.Alarms()
	for _, m := range s.Models() {
		if m.Standing != forestall.Promoted {
			continue
		}
		if m.Reason = against(m, alarms); m.Reason != "" {
			m.Standing = forestall.ModelShadow
			all = append(all, fsm.PutModel{Model: m})
		}
	}
	commit := func(c ...fsm.Command) {
		if err := l.Commit(ctx, c...); err != nil {
			l.cfg.Log.Warn("model results not committed", "reason", fmt.Sprintf("%d of %T", len(c), c[0]), "err", err)
		}
	}
	if missing := missingModels(s, l.cfg.Seen.Models()); missing != nil {
		commit(missing...) // together, so that exactly one acts
	}
	for _, c := range all {
		commit(c)
	}
	var records []fsm.Command
	for _, a := range l.alarms(s, alarms, l.notableSayings(), now) {
		if s.Has(fsm.ScoringModels) {
			a.Examples = l.cfg.Seen.Examples(a)
		}
		records = append(records, fsm.RecordAlarm{Alarm: a})
	}
	for some := range slices.Chunk(records, 64) {
		commit(some...)
	}
}

// notableSayings returns the predictions that are positive, or were recently.
func (l *Loop) notableSayings() (notable []scheduler.ModelPredictions) {
	for _, sayings := range l.sayings {
		for i := range sayings {
			say := &sayings[i]
			for model, permille := range say.By {
				if permille >= say.Policy.PreProvision*10 || l.calls[call{say.Resource.ID, model}] != 0 {
					notable = append(notable, *say)
					break
				}
			}
		}
	}
	slices.SortFunc(notable, func(a, b scheduler.ModelPredictions) int { return cmp.Compare(a.Resource.ID, b.Resource.ID) })
	return notable
}

// mostOpen alarms are followed at once; as many more that ended are kept.
const mostOpen = 512

// against is why a promoted model may have no say any more; empty: it may.
func against(m forestall.Model, alarms []forestall.Alarm) string {
	if err := consolidate.Runnable(m); err != nil {
		return "this release cannot run the model: " + err.Error()
	}
	if t := calibrate.Lately(m.Version, alarms); calibrate.Fallen(t, *m.Merit) {
		return fmt.Sprintf("only %[2]d of its last %[1]d predictions were correct; its promotion required more than %.1[3]f %%", t.Known(), t.True, float64(m.Merit.Bar)/10)
	}
	return ""
}

// alarms are those that are new, or of which more is known.
func (l *Loop) alarms(s fsm.State, known []forestall.Alarm, sayings []scheduler.ModelPredictions, now time.Time) []forestall.Alarm {
	open := map[forestall.ResourceID]forestall.Alarm{} // one of a resource at a time
	last := map[call]time.Time{}
	for _, a := range known {
		if a.Outcome == nil {
			open[a.Resource] = a
		}
		for _, model := range a.By {
			if c := (call{a.Resource, model}); a.At.After(last[c]) {
				last[c] = a.At
			}
		}
	}
	var out []forestall.Alarm
	ended := func(a forestall.Alarm, o forestall.Outcome) {
		o.At, a.Outcome = now, &o
		delete(open, a.Resource)
		out = append(out, a)
	}
	for _, id := range slices.Sorted(maps.Keys(l.failed)) {
		a, foretold := open[id]
		why := fmt.Sprintf("%s failed %s later: %s", id, now.Sub(a.At).Round(time.Second), l.failed[id])
		if !foretold {
			r, _ := s.Resource(id)
			why = fmt.Sprintf("%s failed: %s", id, l.failed[id])
			a = forestall.Alarm{ID: fmt.Sprintf("%s-failure-%d", id, now.Unix()), Group: r.Group, Resource: id, At: now, Reason: "no model predicted the failure"}
		}
		ended(a, forestall.Outcome{Label: forestall.Verified, Reason: why})
	}
	clear(l.failed)
	for _, id := range slices.Sorted(maps.Keys(open)) {
		a := open[id]
		if o, is := l.outcome(s, prediction{group: a.Group, source: id, made: a.At, from: a.At, horizon: a.Horizon}, now); is {
			ended(a, o)
		}
	}
	heard, room := map[call]bool{}, mostOpen-len(open)
	for _, say := range sayings {
		id := say.Resource.ID
		a, there := open[id]
		if !there {
			a = forestall.Alarm{ID: fmt.Sprintf("%s-alarm-%d", id, now.Unix()), Group: say.Resource.Group, Resource: id, At: now}
		}
		raised := false
		for _, model := range slices.Sorted(maps.Keys(say.By)) {
			c := call{id, model}
			heard[c] = true
			l.calls[c] <<= 1
			if say.By[model] >= say.Policy.PreProvision*10 {
				l.calls[c] |= 1
			}
			again := !last[c].IsZero() && now.Sub(last[c]) < say.Policy.CoolDown.D() // as no second move would be made
			if !calls(l.calls[c], say.Policy.Suspicion) || again || slices.Contains(a.By, model) || !there && room <= 0 {
				continue
			}
			if raised = true; a.Reason != "" {
				a.Reason += "; "
			}
			a.By = append(slices.Clone(a.By), model)
			a.Reason += fmt.Sprintf("%s predicts %.1f %%", model, float64(say.By[model])/10)
			if model == say.Acting && say.Why != "" {
				a.Reason += ": " + say.Why
			}
		}
		if s.Has(fsm.Remedies) && say.Horizon > 0 && a.Horizon == 0 { // the long-term forecast may come later
			a.Horizon, raised = forestall.Duration(now.Sub(a.At))+say.Horizon, raised || there
		}
		if raised {
			out = append(out, a)
			if !there {
				room--
			}
		}
	}
	maps.DeleteFunc(l.calls, func(c call, _ uint32) bool { return !heard[c] })
	return out
}

// calls is the planner's own suspicion: k of the last m seconds, the newest among them.
func calls(seconds uint32, of forestall.Suspicion) bool {
	return seconds&1 == 1 && bits.OnesCount32(seconds&(1<<of.M-1)) >= of.K
}
