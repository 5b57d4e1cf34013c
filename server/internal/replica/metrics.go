package replica

import (
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/scheduler"
)

// metrics are the leader's metrics. They do not change on a follower.
type metrics struct {
	forecasts    *forecasts.Gauges
	resources    *prometheus.GaugeVec
	running      prometheus.Gauge
	connected    prometheus.Gauge
	decisions    *prometheus.CounterVec
	operations   *prometheus.CounterVec
	leadTime     prometheus.Histogram
	passDuration prometheus.Histogram
	counted      map[forestall.GroupID][]forestall.State // series of the resources gauge
	mark         fsm.Mark                                // of that gauge's state
}

func newMetrics(r prometheus.Registerer) *metrics {
	m := &metrics{
		counted:      map[forestall.GroupID][]forestall.State{},
		forecasts:    forecasts.NewGauges(r),
		resources:    prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "forestall_resources", Help: "Number of resources, by group and state."}, []string{"group", "state"}),
		running:      prometheus.NewGauge(prometheus.GaugeOpts{Name: "forestall_operations_running", Help: "Number of unfinished operations."}),
		connected:    prometheus.NewGauge(prometheus.GaugeOpts{Name: "forestall_agents_connected", Help: "Number of agents connected to this leader."}),
		decisions:    prometheus.NewCounterVec(prometheus.CounterOpts{Name: "forestall_decisions_total", Help: "Number of planner decisions, by operation (empty for no action) and reason class."}, []string{"operation", "class"}),
		operations:   prometheus.NewCounterVec(prometheus.CounterOpts{Name: "forestall_operations_total", Help: "Number of finished operations, by kind and outcome."}, []string{"operation", "outcome"}),
		leadTime:     prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_activation_lead_time_seconds", Help: "Time between the completion of a predictive move and the failure of its source.", Buckets: []float64{1, 3, 10, 30, 100, 300, 1000, 3600, 10800}}),
		passDuration: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_leader_round_seconds", Help: "Duration of the leader's reconcile passes.", Buckets: prometheus.ExponentialBuckets(0.001, 3, 8)}),
	}
	r.MustRegister(m.resources, m.running, m.connected, m.decisions, m.operations, m.leadTime, m.passDuration)
	return m
}

// setGauges updates the gauges from the current state.
func (m *metrics) setGauges(s fsm.State, v scheduler.View) {
	changes, known := s.ChangedSince(m.mark)
	if m.mark = s.Mark(); !known {
		changes.Groups = slices.AppendSeq(s.GroupIDs(), maps.Keys(m.counted))
	}
	for _, id := range changes.Groups {
		m.countResources(s, id)
	}
	m.running.Set(float64(s.RunningCount()))
	n := 0
	for _, seen := range v.Nodes {
		if seen.Connected {
			n++
		}
	}
	m.connected.Set(float64(n))
}

func (m *metrics) countResources(s fsm.State, id forestall.GroupID) {
	counts := map[forestall.State]int{}
	for _, r := range s.ResourcesOf(id) {
		counts[r.State()]++
	}
	for state, n := range counts { // a reset would let a scrape see only some of the series
		m.resources.WithLabelValues(string(id), string(state)).Set(float64(n))
	}
	for _, state := range m.counted[id] {
		if counts[state] == 0 {
			m.resources.DeleteLabelValues(string(id), string(state))
		}
	}
	if m.counted[id] = slices.Collect(maps.Keys(counts)); len(counts) == 0 {
		delete(m.counted, id)
	}
}

// clear resets the gauges when a leadership ends, because a follower has no observations.
func (m *metrics) clear() {
	clear(m.counted)
	m.mark = fsm.Mark{}
	m.resources.Reset()
	m.forecasts.Clear()
	m.running.Set(0)
	m.connected.Set(0)
}

// Decided implements reconcile.Listener.
func (m *metrics) Decided(d forestall.Decision) {
	m.decisions.WithLabelValues(string(d.Operation), d.Class).Inc()
}

// Ended implements reconcile.Listener.
func (m *metrics) Ended(op forestall.Operation) {
	m.operations.WithLabelValues(string(op.Kind), string(op.State)).Inc()
}

// Foretold implements reconcile.Listener.
func (m *metrics) Foretold(lead time.Duration) { m.leadTime.Observe(lead.Seconds()) }
