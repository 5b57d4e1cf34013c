package reconcile

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
)

// labelling is a fixture with a reconcile loop for the group shop. At noon, its instance
// shop-1 was predicted to fail.
type labelling struct {
	*Loop
	t   *testing.T
	s   fsm.State
	now time.Time
}

func newLabelling(t *testing.T, horizon time.Duration) *labelling {
	seen, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	l := &labelling{t: t, s: fsm.New(), now: noon.Add(-time.Hour)}
	l.Loop = New(Config{State: func() fsm.State { return l.s }, Propose: l.propose, Seen: seen, Log: slog.New(slog.DiscardHandler)})
	l.apply(serving()...)
	l.now = noon
	l.apply(fsm.RecordAlarm{Alarm: forestall.Alarm{ID: "a", Group: "shop", Resource: "shop-1", At: noon, By: []string{"m"}, Horizon: forestall.Duration(horizon)}})
	return l
}

func (l *labelling) propose(_ context.Context, r fsm.Request) (fsm.Result, error) {
	next, results, _ := l.s.Apply(l.s.Index()+1, fsm.Entry{At: l.now, Requests: []fsm.Request{r}})
	l.s = next
	return results[0], results[0].Err
}

func (l *labelling) apply(commands ...fsm.Command) {
	l.t.Helper()
	if _, err := l.propose(l.t.Context(), fsm.Request{Actor: "ann", Commands: commands}); err != nil {
		l.t.Fatal(err)
	}
}

// labelAfter returns the label of the prediction at the given time after noon.
func (l *labelling) labelAfter(d time.Duration) forestall.OutcomeLabel {
	l.t.Helper()
	switch all := l.updatedAlarms(l.s, l.s.Alarms(), nil, noon.Add(d)); len(all) {
	case 0:
		return ""
	case 1:
		return all[0].Outcome.Label
	default:
		l.t.Fatalf("more than one result: %+v", all)
		return ""
	}
}

func TestIntentionalStopIsNotLabelledAsFailure(t *testing.T) {
	for name, c := range map[string]struct {
		before func(*labelling)
		want   forestall.OutcomeLabel
	}{
		"crash": {func(*labelling) {}, forestall.Verified},
		"group deletion": {func(l *labelling) {
			l.apply(fsm.DeleteGroup{ID: "shop", Disposition: forestall.Stop, Operation: "delete"})
		}, forestall.Censored},
		"host shutdown":  {func(l *labelling) { l.cfg.Seen.ReportShutdown("e1", true, nil, l.now) }, forestall.Censored},
		"after a reboot": {func(l *labelling) { l.cfg.Seen.ReportShutdown("e1", false, []forestall.ResourceID{"shop-1"}, l.now) }, forestall.Censored},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLabelling(t, 0)
			l.now = noon.Add(time.Minute)
			l.cfg.Seen.Tick(l.s, l.now)
			c.before(l)
			l.cfg.Seen.Report("e1", l.now, nil, []forestall.Observed{{Resource: "shop-1", Running: "no", At: l.now}}, nil)
			l.cfg.Seen.Tick(l.s, l.now)
			l.assess(t.Context(), l.cfg.Seen.View(l.s, l.now), l.s.GroupIDs(), l.now)
			if r, _ := l.s.Resource("shop-1"); r.Health != forestall.HealthFailed {
				t.Fatalf("shop-1 is %s", r.Health)
			}
			if got := l.labelAfter(time.Minute); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestStopDuringOperationCountsAsIntentional(t *testing.T) {
	l := newLabelling(t, 0)
	r, _ := l.s.Resource("shop-1")
	for phase, want := range map[forestall.Phase]bool{forestall.Steady: false, forestall.Draining: true, forestall.Fencing: true, forestall.Retiring: true} {
		if r.Phase = phase; (stopCause(l.s, r, l.cfg.Seen.View(l.s, noon)) != "") != want {
			t.Errorf("a stop in phase %s: want intended %t", phase, want)
		}
	}
}

func TestLongTermPredictionIsEvaluatedOverItsOwnHorizon(t *testing.T) {
	l := newLabelling(t, 3*time.Hour)
	if early, late := l.labelAfter(5*time.Hour), l.labelAfter(7*time.Hour); early != "" || late != forestall.Refuted {
		t.Errorf("got %q after 5 h and %q after 7 h", early, late)
	}

	g, _ := l.s.Group("shop")
	g.Spec.Remedies = []forestall.RemedySpec{{Signal: "disk", Command: []string{"grow"}}}
	l.apply(fsm.PutGroup{Spec: g.Spec},
		fsm.StartOperation{Operation: forestall.Operation{ID: "grow", Kind: forestall.Remedy, Group: "shop", Source: "shop-1", Signal: "disk", State: forestall.Running, Step: "remedy", RequestedBy: fsm.ActorPlanner}},
		fsm.EndOperation{ID: "grow", State: forestall.Succeeded})
	if got := l.labelAfter(time.Minute); got != "" {
		t.Errorf("got %q before the command's result is known", got)
	}
	l.apply(fsm.JudgeRemedy{Group: "shop", Operation: "grow", Result: forestall.RemedyCured})
	if got := l.labelAfter(2 * time.Minute); got != forestall.Censored {
		t.Errorf("got %q after a command removed the risk", got)
	}
}

func TestRemedyAttemptsAreBoundedAndOutdatedBySpecChange(t *testing.T) {
	l := newLabelling(t, 0)
	g, _ := l.s.Group("shop")
	for _, signal := range "abcdefgh" {
		g.Spec.Remedies = append(g.Spec.Remedies, forestall.RemedySpec{Signal: string(signal), Command: []string{"grow"}})
	}
	l.apply(fsm.PutGroup{Spec: g.Spec})
	for _, r := range g.Spec.Remedies {
		for _, n := range "123456" {
			id := forestall.OperationID(r.Signal + string(n))
			l.apply(fsm.StartOperation{Operation: forestall.Operation{ID: id, Kind: forestall.Remedy, Group: "shop", Source: "shop-1", Signal: r.Signal, State: forestall.Running, Step: "remedy", RequestedBy: fsm.ActorPlanner}},
				fsm.EndOperation{ID: id, State: forestall.FailedOperation, Error: "exit status 1"})
		}
	}
	l.apply(fsm.PutGroup{Spec: g.Spec})
	if g, _ = l.s.Group("shop"); len(g.Remedies) != 24 || g.Remedies[0].Operation != "c3" || g.Remedies[23].Result != forestall.RemedyIneffective || g.Remedies[23].Outdated {
		t.Errorf("after applying the same spec: %+v", g.Remedies)
	}
	g.Spec.Priority++
	l.apply(fsm.PutGroup{Spec: g.Spec})
	if g, _ = l.s.Group("shop"); !g.Remedies[23].Outdated {
		t.Error("a spec change did not outdate the attempts")
	}
}
