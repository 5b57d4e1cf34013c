package reconcile

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// Each case feeds the scores of two models for shop-1 to the loop, second by second.
func TestAlarmsAreRaisedAndLabelledPerModel(t *testing.T) {
	const old, learned = "baseline/1", "learned/a"
	type span struct {
		seconds      int
		old, learned int // permille
		fails        bool
	}
	quiet := span{seconds: 60}
	for name, c := range map[string]struct {
		spans []span
		want  []string // for each alarm: its models, outcome and reason
	}{
		"no prediction":                {[]span{quiet}, nil},
		"a short peak raises no alarm": {[]span{{2, 900, 900, false}, quiet}, nil},
		"both models predict the failure": {
			[]span{{10, 100, 700, false}, {5, 800, 700, false}, {1, 800, 700, true}, quiet},
			[]string{"learned/a baseline/1 verified: shop-1 failed 13s later: killed"},
		},
		"false prediction of the learned model": {
			[]span{{10, 100, 700, false}, {41 * 60, 0, 0, false}},
			[]string{"learned/a refuted: shop-1 had not failed 40m1s later"},
		},
		"lasting false prediction": {[]span{{3 * 3600, 0, 700, false}}, []string{"learned/a refuted", "learned/a refuted", "learned/a refuted"}},
		"missed failure":           {[]span{{60, 399, 399, false}, {1, 0, 0, true}, quiet}, []string{" verified: shop-1 failed: killed"}},
		"outcome still open":       {[]span{{10, 700, 0, false}, quiet}, []string{"baseline/1 open"}},
	} {
		t.Run(name, func(t *testing.T) {
			s, now := fsm.New(), noon
			apply := func(commands ...fsm.Command) {
				t.Helper()
				next, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: now, Requests: []fsm.Request{{Actor: fsm.ActorLeader, Commands: commands}}})
				if results[0].Err != nil {
					t.Fatal(results[0].Err)
				}
				s = next
			}
			apply(fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest},
				fsm.PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"r", "east"}}},
				fsm.PutNode{Node: forestall.Node{ID: "e1", Environment: "east", Address: "10.0.0.1", Slots: 9, InstanceID: "i-1"}},
				fsm.PutGroup{Spec: forestall.GroupSpec{Schema: forestall.SchemaGroup, ID: "shop", Kind: forestall.Service, Driver: "process", WriterPolicy: forestall.Multi, Home: "east"}},
				fsm.StartOperation{Operation: forestall.Operation{ID: "make", Kind: forestall.PreProvision, Group: "shop", State: forestall.Running, Step: "first", RequestedBy: "ann"}},
				fsm.AddResource{Resource: forestall.Resource{ID: "shop-1", Group: "shop", Node: "e1", Tier: forestall.Hot}, Claim: "make"})
			l := New(Config{State: func() fsm.State { return s }})
			g, _ := s.Group("shop")
			for _, part := range c.spans {
				for range part.seconds {
					now = now.Add(time.Second)
					if part.fails {
						l.failed["shop-1"] = "killed"
					}
					r, _ := s.Resource("shop-1")
					predicted := scheduler.ModelPredictions{Resource: r, Policy: g.Spec.WithDefaults().Policy, By: map[string]int{old: part.old, learned: part.learned}, Acting: old, Why: "memory"}
					for _, a := range l.updatedAlarms(s, s.Alarms(), []scheduler.ModelPredictions{predicted}, now) {
						apply(fsm.RecordAlarm{Alarm: a})
					}
				}
			}
			all := s.Alarms()
			slices.SortFunc(all, func(a, b forestall.Alarm) int { return a.At.Compare(b.At) })
			if len(all) != len(c.want) {
				t.Fatalf("%d alarms: %+v", len(all), all)
			}
			for i, a := range all {
				got := strings.Join(a.By, " ") + " open"
				if a.Outcome != nil {
					got = strings.Join(a.By, " ") + " " + string(a.Outcome.Label) + ": " + a.Outcome.Reason
				}
				if !strings.HasPrefix(got, c.want[i]) || a.Reason == "" || a.Group != "shop" {
					t.Errorf("%s, since %s; want %s", got, a.Reason, c.want[i])
				}
			}
		})
	}
}

// The leader demotes the model immediately, without an operator.
func TestImpreciseModelIsDemoted(t *testing.T) {
	s := fsm.New()
	commit := func(_ context.Context, r fsm.Request) (fsm.Result, error) {
		next, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: noon, Requests: []fsm.Request{r}})
		s = next
		return results[0], results[0].Err
	}
	must := func(actor string, c fsm.Command) {
		t.Helper()
		if _, err := commit(t.Context(), fsm.Request{Actor: actor, Commands: []fsm.Command{c}}); err != nil {
			t.Fatal(err)
		}
	}
	seen, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	l := New(Config{State: func() fsm.State { return s }, Propose: commit, Seen: seen, Log: slog.New(slog.DiscardHandler)})
	must("ann", fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
	l.evaluateModels(t.Context(), noon)
	if len(s.Models()) != 3 {
		t.Fatalf("registered models: %+v", s.Models())
	}
	learned := s.Models()[1]
	learned.Standing, learned.Merit = forestall.Promoted, &forestall.Promotion{Known: 20, Least: 840, Bar: 800}
	must("ann", fsm.PutModel{Model: learned})
	for i, c := range []struct {
		label forestall.OutcomeLabel
		want  forestall.ModelRole
	}{{forestall.Verified, forestall.Promoted}, {forestall.Refuted, forestall.Promoted}, {forestall.Refuted, forestall.ModelShadow}} {
		for n := range []int{16, 4, 1}[i] {
			must("ann", fsm.RecordAlarm{Alarm: forestall.Alarm{ID: fmt.Sprint(i, n), At: noon.Add(time.Duration(i) * time.Hour), By: []string{learned.Version}, Outcome: &forestall.Outcome{Label: c.label}}})
		}
		l.evaluateModels(t.Context(), noon)
		if m, _ := s.Model(learned.Version); m.Standing != c.want {
			t.Errorf("after part %d it is %+v", i, m)
		}
	}
	strange := forestall.Model{Version: "learned/b", Standing: forestall.ModelShadow, Parameters: []byte("{")}
	must("ann", fsm.PutModel{Model: strange})
	strange.Standing, strange.Merit = forestall.Promoted, learned.Merit
	must("ann", fsm.PutModel{Model: strange})
	l.evaluateModels(t.Context(), noon)
	if m, _ := s.Model("learned/b"); m.Standing != forestall.ModelShadow || !strings.Contains(m.Reason, "cannot run the model") {
		t.Errorf("an unreadable model is %+v", m)
	}
	if m, _ := s.Model(learned.Version); m.Actor != fsm.ActorLeader || !strings.Contains(m.Reason, "only 15 of its last 20 predictions were correct; its promotion required more than 80.0 %") {
		t.Errorf("demotion reason %q, by %q", m.Reason, m.Actor)
	}
}

// Models do not predict for standbys, so a standby's failure is not a missed prediction.
func TestOnlyActiveResourcesCountAsMissedFailures(t *testing.T) {
	s, now := fsm.New(), noon.Add(-time.Hour)
	commit := func(_ context.Context, r fsm.Request) (fsm.Result, error) {
		next, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: now, Requests: []fsm.Request{r}})
		s = next
		return results[0], results[0].Err
	}
	standby := forestall.Operation{ID: "beside", Kind: forestall.PreProvision, Group: "shop", State: forestall.Running, Step: "first", RequestedBy: "ann"}
	if _, err := commit(t.Context(), fsm.Request{Actor: "ann", Commands: append(serving(),
		fsm.StartOperation{Operation: standby},
		fsm.AddResource{Resource: forestall.Resource{ID: "shop-2", Group: "shop", Node: "e1", Tier: forestall.Hot}, Claim: "beside"},
		fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerReady, Operation: "beside", Epoch: 2, Address: "10.0.0.1:2", ReadyAt: now},
		fsm.EndOperation{ID: "beside", State: forestall.Succeeded})}); err != nil {
		t.Fatal(err)
	}
	seen, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	now = noon
	seen.Tick(s, now)
	seen.Report("e1", now, nil, []forestall.Observed{{Resource: "shop-1", Running: "no", At: now}, {Resource: "shop-2", Running: "no", At: now}}, nil)
	seen.Tick(s, now)
	l := New(Config{State: func() fsm.State { return s }, Propose: commit, Seen: seen, Log: slog.New(slog.DiscardHandler)})
	l.assess(t.Context(), l.cfg.Seen.View(l.cfg.State(), now), l.cfg.State().GroupIDs(), now)
	for r := range s.Resources() {
		if r.Health != forestall.HealthFailed {
			t.Errorf("%s is %s", r.ID, r.Health)
		}
	}
	if len(l.failed) != 1 || l.failed["shop-1"] == "" {
		t.Errorf("recorded failures: %v", l.failed)
	}
}

// No more alarms are raised than can be tracked until their outcome.
func TestOpenAlarmsAreBounded(t *testing.T) {
	l, kept, state := New(Config{}), map[string]forestall.Alarm{}, stateWithGroups(t, 2*maxOpenAlarms)
	for second := range 20 {
		var predicted []scheduler.ModelPredictions
		for i := range 2 * maxOpenAlarms {
			id := fmt.Sprintf("g%d", i)
			predicted = append(predicted, scheduler.ModelPredictions{Resource: forestall.Resource{ID: forestall.ResourceID(id), Group: forestall.GroupID(id)}, Policy: (forestall.GroupSpec{}).WithDefaults().Policy, By: map[string]int{"baseline/1": 900}})
		}
		var known []forestall.Alarm
		for _, a := range kept {
			known = append(known, a)
		}
		for _, a := range l.updatedAlarms(state, known, predicted, noon.Add(time.Duration(second)*time.Second)) {
			kept[a.ID] = a
		}
	}
	if len(kept) != maxOpenAlarms {
		t.Errorf("%d alarms", len(kept))
	}
}

// stateWithGroups returns a state with the given number of groups, each with one resource.
func stateWithGroups(t *testing.T, groups int) fsm.State {
	all := []fsm.Command{
		fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest},
		fsm.PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"r", "east"}}},
		fsm.PutNode{Node: forestall.Node{ID: "e1", Environment: "east", Address: "10.0.0.1", Slots: groups, InstanceID: "i-1"}},
	}
	for i := range groups {
		g := forestall.GroupID(fmt.Sprintf("g%d", i))
		make := forestall.OperationID("make-" + g)
		all = append(all,
			fsm.PutGroup{Spec: forestall.GroupSpec{Schema: forestall.SchemaGroup, ID: g, Kind: forestall.Service, Driver: "process", WriterPolicy: forestall.Multi, Home: "east"}},
			fsm.StartOperation{Operation: forestall.Operation{ID: make, Kind: forestall.PreProvision, Group: g, State: forestall.Running, Step: "first", RequestedBy: "ann"}},
			fsm.AddResource{Resource: forestall.Resource{ID: forestall.ResourceID(g), Group: g, Node: "e1", Tier: forestall.Hot}, Claim: make})
	}
	s, results, _ := fsm.New().Apply(1, fsm.Entry{At: noon, Requests: []fsm.Request{{Actor: fsm.ActorLeader, Commands: all}}})
	if results[0].Err != nil {
		t.Fatal(results[0].Err)
	}
	return s
}
