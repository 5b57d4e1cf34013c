package consensus

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/bbolt"
)

// storeOver returns a logStore that holds entries 11 to 13, and the failure that it reports.
func storeOver(t *testing.T, inner raft.LogStore) (*logStore, *error) {
	t.Helper()
	m, err := newMetrics(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	for index := uint64(11); index <= 13; index++ {
		if err := inner.StoreLog(addChecksum(&raft.Log{Index: index, Term: 1})); err != nil {
			t.Fatal(err)
		}
	}
	failure := new(error)
	return &logStore{inner: inner, snaps: raft.NewInmemSnapshotStore(), metrics: m, fail: func(err error) { *failure = err }, log: slog.New(slog.DiscardHandler)}, failure
}

func TestUndecodableEntryIsReportedAsDamage(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	path, stores := filepath.Join(t.TempDir(), "raft.db"), &Stores{}
	must(stores.openBolt(path))
	s, failure := storeOver(t, stores.Logs)
	if err := s.GetLog(14, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) || *failure != nil {
		t.Errorf("a missing entry: %v, failure %v", err, *failure)
	}
	must(stores.closers[0].Close())
	if err := s.GetLog(11, &raft.Log{}); err == nil || *failure != nil {
		t.Errorf("a closed store: %v, failure %v", err, *failure)
	}

	db, err := bbolt.Open(path, 0o600, nil)
	must(err)
	must(db.Update(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte("logs")).Put([]byte{7: 12}, []byte{0xc1}) // invalid MessagePack
	}), db.Close(), stores.openBolt(path))
	defer stores.closers[1].Close()
	s.inner = stores.Logs
	if err := s.GetLog(12, &raft.Log{}); err == nil || !errors.Is(*failure, ErrPossiblyCorrupt) {
		t.Errorf("an undecodable entry: %v, failure %v", err, *failure)
	}
}

func TestEntryConflictJustAfterSnapshotDoesNotRestartRaft(t *testing.T) {
	s, failure := storeOver(t, raft.NewInmemStore())
	if _, err := s.snaps.Create(1, 10, 1, raft.Configuration{}, 1, nil); err != nil {
		t.Fatal(err)
	}
	if err := s.DeleteRange(11, 13); err != nil || *failure != nil || s.has(11, 1) {
		t.Errorf("error %v, failure %v, entry kept: %t", err, *failure, s.has(11, 1))
	}
}
