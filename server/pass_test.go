package server

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
)

// BenchmarkPassAfterOneChange measures the reconcile pass that follows a change of one
// resource's health, with one group and two resources per node. It includes assignments.
func BenchmarkPassAfterOneChange(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint("nodes=", n), func(b *testing.B) {
			f, registry := newAssignedFleet(b, n), prometheus.NewRegistry()
			for _, op := range f.state.RunningOperations() {
				f.commit(fsm.EndOperation{ID: op.ID, State: "succeeded"})
			}
			seen, err := evidence.NewStore(registry)
			if err != nil {
				b.Fatal(err)
			}
			for id, s := range f.agents.sessions {
				s.deltas = true
				seen.Connected(id, true, noon)
			}
			loop := reconcile.New(reconcile.Config{
				Since: noon.Add(-time.Minute), State: func() fsm.State { return f.state }, Seen: seen, Leases: lease.New(4*time.Second, noon),
				Agents: f.agents, Listener: newMetrics(registry), Log: slog.New(slog.DiscardHandler),
				Propose: func(_ context.Context, r fsm.Request) (fsm.Result, error) {
					next, results, _ := f.state.Apply(f.state.Index()+1, fsm.Entry{At: noon, Requests: []fsm.Request{r}})
					f.state = next
					return results[0], nil
				},
			})
			loop.Pass(b.Context(), noon)
			for b.Loop() {
				b.StopTimer()
				if len(f.pass()) == 0 {
					b.Fatal("the previous pass sent no assignment")
				}
				f.flap()
				b.StartTimer()
				loop.Pass(b.Context(), noon)
			}
		})
	}
}
