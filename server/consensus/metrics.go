package consensus

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the Prometheus metrics for leadership, commit latency and storage errors.
type metrics struct {
	leader        prometheus.Gauge
	writeFailing  prometheus.Gauge
	stalls        prometheus.Counter
	cutsRefused   prometheus.Counter
	damaged       prometheus.Counter
	refused       prometheus.Counter
	storeSeconds  prometheus.Histogram
	commitSeconds prometheus.Histogram
	entryRequests prometheus.Histogram
}

func newMetrics(r prometheus.Registerer) (*metrics, error) {
	seconds := prometheus.ExponentialBuckets(100e-6, 2, 18) // 0.1 ms to 13 s
	m := &metrics{
		leader:        prometheus.NewGauge(prometheus.GaugeOpts{Name: "forestall_raft_leader", Help: "Whether this server is the Raft leader (1) or not (0)."}),
		writeFailing:  prometheus.NewGauge(prometheus.GaugeOpts{Name: "forestall_raft_log_write_failing", Help: "Whether the disk is rejecting writes to the Raft log (1) or not (0)."}),
		stalls:        prometheus.NewCounter(prometheus.CounterOpts{Name: "forestall_raft_log_stalls_total", Help: "Number of Raft log writes that stalled long enough to suspend replication and heartbeats."}),
		cutsRefused:   prometheus.NewCounter(prometheus.CounterOpts{Name: "forestall_raft_log_cuts_refused_total", Help: "Number of rejected attempts to truncate committed entries. Any increase indicates a bug or an attack."}),
		damaged:       prometheus.NewCounter(prometheus.CounterOpts{Name: "forestall_raft_log_damaged_total", Help: "Number of Raft log entries read from disk with a checksum mismatch."}),
		refused:       prometheus.NewCounter(prometheus.CounterOpts{Name: "forestall_raft_requests_refused_total", Help: "Number of requests rejected because the queue was full."}),
		storeSeconds:  prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_raft_log_store_seconds", Help: "Duration of Raft log writes on this server.", Buckets: seconds}),
		commitSeconds: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_raft_commit_seconds", Help: "Time from proposing a Raft log entry to applying it.", Buckets: seconds}),
		entryRequests: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_raft_entry_requests", Help: "Number of requests batched into each Raft log entry.", Buckets: prometheus.ExponentialBuckets(1, 2, 9)}),
	}
	if r == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.leader, m.writeFailing, m.stalls, m.cutsRefused, m.damaged, m.refused, m.storeSeconds, m.commitSeconds, m.entryRequests} {
		if err := r.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return m, nil
}
