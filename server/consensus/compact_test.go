package consensus

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// coldStore has one writer at a time, like bbolt, and reads each deleted entry from disk.
type coldStore struct {
	*raft.InmemStore
	writer chan struct{}
}

func (s coldStore) StoreLogs(logs []*raft.Log) error {
	s.writer <- struct{}{}
	defer func() { <-s.writer }()
	return s.InmemStore.StoreLogs(logs)
}

func (s coldStore) DeleteRange(lo, hi uint64) error {
	s.writer <- struct{}{}
	defer func() { <-s.writer }()
	time.Sleep(time.Duration(hi-lo+1) * 200 * time.Microsecond)
	return s.InmemStore.DeleteRange(lo, hi)
}

func TestLogCompactionDoesNotStallAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, err := newMetrics(prometheus.NewRegistry())
		if err != nil {
			t.Fatal(err)
		}
		stalled := func(limit time.Duration) bool {
			t.Errorf("an append waited for more than %s", limit)
			return true
		}
		s := &logStore{
			inner: coldStore{raft.NewInmemStore(), make(chan struct{}, 1)}, snaps: raft.NewInmemSnapshotStore(),
			watchdog: newWatchdog(500*time.Millisecond, stalled, func() {}), metrics: m, log: slog.New(slog.DiscardHandler),
		}
		last := uint64(0)
		appendOne := func() {
			last++
			if err := s.StoreLog(&raft.Log{Index: last, Term: 1}); err != nil {
				t.Fatal(err)
			}
		}
		for range 9000 {
			appendOne()
		}
		compacted := make(chan error)
		go func() { compacted <- s.DeleteRange(1, 8200) }()
		for range 200 {
			time.Sleep(10 * time.Millisecond)
			appendOne()
		}
		if err := <-compacted; err != nil {
			t.Fatal(err)
		}
		if first, end, err := s.extent(); first != 8201 || end != last || err != nil {
			t.Errorf("the log holds %d to %d (%v), want 8201 to %d", first, end, err, last)
		}
	})
}
