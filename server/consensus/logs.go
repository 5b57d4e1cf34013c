package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	bolterrors "go.etcd.io/bbolt/errors"
)

// logStore guards a raft.LogStore: it times writes for the stall gate, puts a
// checksum before each entry's data (a flipped bit was returned as good data by
// bbolt in 54 of 150 tries, by raft-wal in 130), and refuses to cut what is
// committed (one forged append made three bare servers do so).
type logStore struct {
	file        string
	inner       raft.LogStore
	snaps       raft.SnapshotStore
	dog         *watchdog
	disk        *diskWriter
	metrics     *metrics
	fail        func(error)
	log         *slog.Logger
	commitIndex atomic.Pointer[func() uint64] // nil until raft runs
}

var _ raft.MonotonicLogStore = (*logStore)(nil)

// The envelope of an entry's data: version, then CRC-32C of all that counts.
const (
	envelope        = 5
	envelopeVersion = 1
)

func (s *logStore) FirstIndex() (uint64, error) { return s.inner.FirstIndex() }
func (s *logStore) LastIndex() (uint64, error)  { return s.inner.LastIndex() }

// IsMonotonic forbids gaps in the log, so raft deletes the whole log when it installs
// a snapshot. Otherwise entries that conflict with the snapshot would survive and
// could later be replicated as if they were committed.
func (s *logStore) IsMonotonic() bool { return true }

// GetLog reads and verifies an entry. A damaged one stops the process.
func (s *logStore) GetLog(index uint64, l *raft.Log) error {
	err := caught(s.file, func() error { return s.inner.GetLog(index, l) })
	switch {
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, bolterrors.ErrDatabaseNotOpen), errors.Is(err, wal.ErrClosed), errors.Is(err, os.ErrClosed):
		return err // unwrapped, because raft compares ErrLogNotFound
	case err != nil:
		err = fmt.Errorf("entry at index %d is unreadable: %w", index, err)
	default:
		err = open(index, l)
	}
	if err != nil {
		s.metrics.damaged.Inc()
		s.fail(doubt("%s: %w", s.file, err))
	}
	return err
}

// StoreLog stores one entry.
func (s *logStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs stores entries, monitored by the stall watchdog.
func (s *logStore) StoreLogs(logs []*raft.Log) error {
	sealed := make([]*raft.Log, len(logs))
	for i, l := range logs {
		sealed[i] = seal(l)
	}
	start := time.Now()
	done := s.dog.begin()
	err := s.disk.write(func() error { return s.inner.StoreLogs(sealed) })
	done()
	s.metrics.storeSeconds.Observe(time.Since(start).Seconds())
	if err != nil {
		return fmt.Errorf("store %d entries from index %d: %w", len(logs), logs[0].Index, err)
	}
	return nil
}

// ErrReopen is returned by Run when the node must be opened again. It does not
// indicate damage.
var ErrReopen = errors.New("a snapshot replaced uncommitted log entries; the log must be reopened")

// DeleteRange deletes entries lo through hi. It refuses to truncate committed entries
// from the end of the log, which a correct leader never requests. The exception is a
// leader's snapshot, which replaces the whole log.
func (s *logStore) DeleteRange(lo, hi uint64) error {
	first, last, err := s.extent()
	if err != nil {
		return fmt.Errorf("delete entries: %w", err)
	}
	covered, term, err := s.covered()
	if err != nil {
		return fmt.Errorf("delete entries: %w", err)
	}
	committed := uint64(0) // none is known until raft runs
	if f := s.commitIndex.Load(); f != nil {
		committed = (*f)()
	}
	replaced := lo <= first && hi >= last && covered >= committed
	if hi >= last && !replaced && lo <= committed {
		s.metrics.cutsRefused.Inc()
		err := fmt.Errorf("invalid request to truncate the log from index %d: entries up to %d are committed", lo, committed)
		s.log.Error("refused to truncate committed entries", "index", lo, "err", err)
		return err
	}
	if lo <= first && hi < last {
		return s.compact(first, hi)
	}
	// A log that begins after the snapshot is being truncated for an ordinary conflict.
	// The transport does not pass on a snapshot that this server already has.
	ahead := replaced && first <= covered && last >= covered
	if ahead && s.has(covered, term) {
		return nil // what follows the snapshot may be acknowledged (Raft, figure 13, rule 6)
	}
	if err := s.inner.DeleteRange(lo, hi); err != nil {
		return fmt.Errorf("delete entries %d to %d: %w", lo, hi, err)
	}
	if ahead {
		// Raft remembers the last entry that the log had, refuses what follows the
		// snapshot for its sake, and would be sent the snapshot for ever (raft#697).
		s.fail(ErrReopen)
	}
	return nil
}

// compact deletes the oldest entries, up to hi, in short transactions. bbolt has one writer,
// and reads every page that it frees. One long transaction would delay appends until the
// stall watchdog ends the leadership. A crash in between leaves a log without gaps.
func (s *logStore) compact(first, hi uint64) error {
	const batch = 256
	for lo := first; lo <= hi; lo += batch {
		if err := s.inner.DeleteRange(lo, min(lo+batch-1, hi)); err != nil {
			return fmt.Errorf("delete entries %d to %d: %w", lo, hi, err)
		}
	}
	return nil
}

// extent is the first and the last index; 0 and 0 for an empty log.
func (s *logStore) extent() (first, last uint64, err error) {
	if first, err = s.inner.FirstIndex(); err == nil {
		last, err = s.inner.LastIndex()
	}
	return first, last, err
}

// covered is where the newest snapshot ends; 0 without one.
func (s *logStore) covered() (index, term uint64, err error) {
	metas, err := s.snaps.List()
	if err != nil || len(metas) == 0 {
		return 0, 0, err
	}
	return metas[0].Index, metas[0].Term, nil
}

// has reports whether the log has the entry of that index and term.
func (s *logStore) has(index, term uint64) bool {
	var l raft.Log
	return s.inner.GetLog(index, &l) == nil && l.Term == term
}

// seal returns a copy of l whose data begins with the envelope.
func seal(l *raft.Log) *raft.Log {
	c := *l
	c.Data = make([]byte, envelope, envelope+len(l.Data))
	c.Data[0] = envelopeVersion
	binary.BigEndian.PutUint32(c.Data[1:], checksum(l, l.Data))
	c.Data = append(c.Data, l.Data...)
	return &c
}

// open verifies and removes the envelope of the entry read at index.
func open(index uint64, l *raft.Log) error {
	if l.Index != index {
		return fmt.Errorf("entry at index %d is damaged: it contains index %d", index, l.Index)
	}
	if len(l.Data) < envelope || l.Data[0] != envelopeVersion {
		return fmt.Errorf("entry at index %d has no checksum: it is damaged or from another version", index)
	}
	data := l.Data[envelope:]
	if binary.BigEndian.Uint32(l.Data[1:]) != checksum(l, data) {
		return fmt.Errorf("entry at index %d is damaged: checksum mismatch", index)
	}
	l.Data = data
	return nil
}

func checksum(l *raft.Log, data []byte) uint32 {
	var head [17]byte
	binary.BigEndian.PutUint64(head[:], l.Index)
	binary.BigEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	c := crc32.Update(0, castagnoli, head[:])
	c = crc32.Update(c, castagnoli, data)
	return crc32.Update(c, castagnoli, l.Extensions)
}

// verify reads everything that Open found and returns why it is in doubt. The
// log must be whole, readable, in order of terms and not ahead of the stored
// term, and what it no longer holds must be in a snapshot.
func verify(s *logStore, votes *voteStore) error {
	first, last, err := s.extent()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	term := uint64(0)
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		if err := s.inner.GetLog(i, &l); err != nil {
			return doubt("%s: entry at index %d: %w", s.file, i, err)
		}
		if err := open(i, &l); err != nil {
			return doubt("%s: %w", s.file, err)
		}
		if l.Term < term {
			return doubt("%s: entry at index %d has term %d but follows an entry with term %d", s.file, i, l.Term, term)
		}
		term = l.Term
	}
	if sealed, ok := s.snaps.(*snapshotStore); ok {
		if err := sealed.settle(first, last); err != nil {
			return err
		}
		if first, err = s.follow(sealed, first, last); err != nil {
			return err
		}
	}
	covered, coveredTerm, err := s.covered()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	if term = max(term, coveredTerm); term > votes.saved.term {
		return doubt("%s: there are entries of term %d, but the stored term is %d: the vote is lost or older than the log", s.file, term, votes.saved.term)
	}
	if first > covered+1 {
		return doubt("%s: the log begins at index %d, but the newest snapshot ends at %d", s.file, first, covered)
	}
	return nil
}

// follow makes sure that the log goes on from the newest snapshot. One of our
// own state ends within the log. One that a leader sent took the place of a log
// that does not have its last entry: a crash came between the two, if that is
// still there. It returns where the log begins then.
func (s *logStore) follow(sealed *snapshotStore, first, last uint64) (uint64, error) {
	k, ok := sealed.newest()
	if !ok || first > k.Index || s.has(k.Index, k.Term) {
		return first, nil
	}
	if !k.Received {
		return 0, doubt("%s: the log ends at index %d, but a snapshot of it goes up to %d", s.file, last, k.Index)
	}
	if last == 0 {
		return 0, nil
	}
	if err := s.inner.DeleteRange(first, last); err != nil {
		return 0, fmt.Errorf("delete what a snapshot replaced: %w", err)
	}
	return 0, nil
}

// caught runs f, which reads files that may be damaged: bbolt panics on a page
// that makes no sense, and follows it outside of its map.
func caught(file string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = doubt("%s: cannot be read: %v", file, p)
		}
	}()
	return f()
}
