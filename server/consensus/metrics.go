package consensus

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics answers: do we commit, how fast, and what did the guards catch?
type metrics struct {
	leader        prometheus.Gauge
	stalls        prometheus.Counter
	cutsRefused   prometheus.Counter
	damaged       prometheus.Counter
	refused       prometheus.Counter
	storeSeconds  prometheus.Histogram
	commitSeconds prometheus.Histogram
	entryRequests prometheus.Histogram
}

func newMetrics(r prometheus.Registerer) (*metrics, error) {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: "forestall_raft_" + name, Help: help})
	}
	seconds := prometheus.ExponentialBuckets(100e-6, 2, 18) // 0.1 ms to 13 s
	histogram := func(name, help string, buckets []float64) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{Name: "forestall_raft_" + name, Help: help, Buckets: buckets})
	}
	m := &metrics{
		leader:        prometheus.NewGauge(prometheus.GaugeOpts{Name: "forestall_raft_leader", Help: "Whether this server is the Raft leader (1) or not (0)."}),
		stalls:        counter("log_stalls_total", "Number of Raft log writes that stalled long enough to suspend replication and heartbeats."),
		cutsRefused:   counter("log_cuts_refused_total", "Number of rejected attempts to truncate committed entries. Any increase indicates a bug or an attack."),
		damaged:       counter("log_damaged_total", "Number of Raft log entries read from disk with a checksum mismatch."),
		refused:       counter("requests_refused_total", "Number of requests rejected because the queue was full."),
		storeSeconds:  histogram("log_store_seconds", "Duration of Raft log writes on this server.", seconds),
		commitSeconds: histogram("commit_seconds", "Time from proposing a Raft log entry to applying it.", seconds),
		entryRequests: histogram("entry_requests", "Number of requests batched into each Raft log entry.", prometheus.ExponentialBuckets(1, 2, 9)),
	}
	if r == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.leader, m.stalls, m.cutsRefused, m.damaged, m.refused, m.storeSeconds, m.commitSeconds, m.entryRequests} {
		if err := r.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics: %w", err)
		}
	}
	return m, nil
}
