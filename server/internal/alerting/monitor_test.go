package alerting

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/reconcile"
	"github.com/forestall/forestall/server/scheduler"
)

// newSilentCluster returns the monitor of a leader whose agents are all not reporting, with
// its commit count and its log. Each commit takes 5 ms.
func newSilentCluster(t *testing.T, hosts int) (l *Monitor, commits *int, logged *bytes.Buffer) {
	t.Helper()
	entry := fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{
		{Actor: "ann", Commands: []fsm.Command{fsm.PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"east"}}}}},
	}}
	for i := range hosts {
		id := fmt.Sprintf("n%d", i)
		entry.Requests = append(entry.Requests, fsm.Request{Actor: "ann", Commands: []fsm.Command{
			fsm.PutNode{Node: forestall.Node{ID: forestall.NodeID(id), Environment: "east", Address: "10.0.0.1", Slots: 2, InstanceID: id}},
		}})
	}
	state, _, _ := statetest.Build(t).Apply(100, entry)
	logged, commits = new(bytes.Buffer), new(int)
	log := slog.New(slog.NewTextHandler(logged, nil))
	registry := prometheus.NewRegistry()
	m := NewMetrics(registry)
	seen, err := evidence.NewStore(registry)
	if err != nil {
		t.Fatal(err)
	}
	return NewMonitor(Config{
		Planner: reconcile.New(reconcile.Config{Propose: func(_ context.Context, r fsm.Request) (fsm.Result, error) {
			time.Sleep(5 * time.Millisecond)
			*commits++
			next, results, _ := state.Apply(state.Index()+1, fsm.Entry{At: time.Now().UTC(), Requests: []fsm.Request{r}})
			state = next
			return results[0], nil
		}}),
		State: func() fsm.State { return state }, Evidence: seen, Metrics: m, Log: log,
		Forecasts: &forecasts.Monitor{Store: new(forecasts.Store), Gauges: forecasts.NewGauges(registry), Fleet: func() forecasts.Fleet { return forecasts.Fleet{Local: state} }},
		Servers:   func() ServerHealth { return ServerHealth{Leader: "s1"} },
		Capacity:  func() []forestall.Alert { return nil }, Scanned: func(fsm.State, scheduler.View) {},
		Cluster: "c1", Since: time.Now(),
	}), commits, logged
}

func TestScanDoesNotWaitForAlertCommits(t *testing.T) {
	for _, tt := range []struct {
		hosts, kept, commits int
	}{
		{300, 300, 3},
		{fsm.MaxAlerts + 4, fsm.MaxAlerts, fsm.MaxAlerts / maxChanges},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, commits, logged := newSilentCluster(t, tt.hosts)
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- l.commitAlerts(ctx) }()
			for range tt.commits + 4 {
				began := time.Now()
				l.scan(began.Add(time.Hour))
				if took := time.Since(began); took != 0 {
					t.Fatalf("the scan waited %s", took)
				}
				time.Sleep(reconcile.TickEvery)
				synctest.Wait()
			}
			cancel()
			<-done
			if kept := len(l.cfg.State().Alerts()); kept != tt.kept || *commits != tt.commits {
				t.Errorf("%d hosts: %d alerts kept after %d commits, want %d after %d", tt.hosts, kept, *commits, tt.kept, tt.commits)
			}
			var dropped dto.Metric
			if err := l.cfg.Metrics.dropped.Write(&dropped); err != nil || int(dropped.GetGauge().GetValue()) != tt.hosts-tt.kept {
				t.Errorf("%d hosts: %v alerts dropped, %v", tt.hosts, dropped.GetGauge().GetValue(), err)
			}
			if warnings := strings.Count(logged.String(), "level=WARN"); warnings != min(1, tt.hosts-tt.kept) {
				t.Errorf("%d hosts: %d warnings:\n%s", tt.hosts, warnings, logged)
			}
		})
	}
}

func TestBatchPutsResolutionsFirstAndRespectsAlertLimit(t *testing.T) {
	var kept []forestall.Alert
	for i := range fsm.MaxAlerts - 2 {
		kept = append(kept, forestall.Alert{Name: "AgentSilent", Subject: fmt.Sprint(i)})
	}
	kept[0].Ended, kept[1].Ended = statetest.Noon.Add(-fsm.KeptAlert), statetest.Noon.Add(-fsm.KeptAlert+time.Second)
	raise := fsm.RaiseAlert{Alert: forestall.Alert{Name: "Storm"}}
	fit, left := nextBatch(kept, []fsm.Command{raise, raise, raise, raise, fsm.EndAlert{Name: "AgentSilent", Subject: "7"}}, statetest.Noon)
	if _, ends := fit[0].(fsm.EndAlert); !ends || len(fit) != 4 || left != 1 {
		t.Errorf("%d commands, first %T, %d left; want the end and three of four alerts", len(fit), fit[0], left)
	}
}

func TestOneScanCommitsAllAlertsMostUrgentFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _, _ := newSilentCluster(t, 0)
		var alerts []forestall.Alert
		for i := range 1000 {
			alerts = append(alerts, forestall.Alert{Name: GroupDown, Severity: "critical", Group: forestall.GroupID(fmt.Sprint("g", i))})
		}
		storm := forestall.Alert{Name: "Storm", Severity: "critical", Subject: "east"}
		l.results <- scanResult{alerts: append(alerts, storm), at: time.Now()}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		first := l.cfg.State().Index() + 1
		if err := l.commitAlerts(ctx); err != nil {
			t.Fatal(err)
		}
		if a, _ := l.cfg.State().Alert(storm.Key()); a.Index != first || len(l.cfg.State().Alerts()) != 1001 {
			t.Errorf("%d alerts, with the storm at index %d; want 1001 and index %d", len(l.cfg.State().Alerts()), a.Index, first)
		}
	})
}

func TestOnlyProtectionAlertsWaitForTheFirstSurvey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, _ := newSilentCluster(t, 0)
		for _, name := range []string{groupUnprotected, GroupDown} {
			if err := m.cfg.Planner.Commit(t.Context(), fsm.RaiseAlert{Alert: forestall.Alert{Name: name, Severity: "warning", Summary: "test"}}); err != nil {
				t.Fatal(err)
			}
		}
		go func() { _ = m.commitAlerts(t.Context()) }()
		time.Sleep(resolveDelay)
		m.scan(time.Now())
		time.Sleep(time.Second)
		synctest.Wait()
		for _, a := range m.cfg.State().Alerts() {
			if firing := a.Ended.IsZero(); firing != (a.Name == groupUnprotected) {
				t.Errorf("%s: firing is %t", a.Name, firing)
			}
		}
	})
}
