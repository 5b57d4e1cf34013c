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

// logStore wraps a raft.LogStore with three protections. It times writes for the stall
// watchdog. It prefixes each entry's data with a checksum, because a flipped bit went
// undetected in 54 of 150 trials with bbolt, and in 130 with raft-wal. It refuses to truncate
// committed entries, which one forged append made three unwrapped servers do.
type logStore struct {
	file        string
	inner       raft.LogStore
	snaps       raft.SnapshotStore
	watchdog    *watchdog
	disk        *diskWriter
	metrics     *metrics
	fail        func(error)
	log         *slog.Logger
	commitIndex atomic.Pointer[func() uint64] // nil until raft runs
}

var _ raft.MonotonicLogStore = (*logStore)(nil)

// The envelope of an entry's data is a version byte and a CRC-32C of the entry's index, term,
// type, data and extensions.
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
	err := recoverAsCorrupt(s.file, func() error { return s.inner.GetLog(index, l) })
	switch {
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, bolterrors.ErrDatabaseNotOpen), errors.Is(err, wal.ErrClosed), errors.Is(err, os.ErrClosed):
		return err // unwrapped, because raft compares ErrLogNotFound
	case err != nil:
		err = fmt.Errorf("entry at index %d is unreadable: %w", index, err)
	default:
		err = verifyChecksum(index, l)
	}
	if err != nil {
		s.metrics.damaged.Inc()
		s.fail(corruptf("%s: %w", s.file, err))
	}
	return err
}

// StoreLog stores one entry.
func (s *logStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs stores entries, monitored by the stall watchdog.
func (s *logStore) StoreLogs(logs []*raft.Log) error {
	withChecksums := make([]*raft.Log, len(logs))
	for i, l := range logs {
		withChecksums[i] = addChecksum(l)
	}
	start := time.Now()
	done := s.watchdog.begin()
	err := s.disk.write(func() error { return s.inner.StoreLogs(withChecksums) })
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
	covered, term, err := s.snapshotEnd()
	if err != nil {
		return fmt.Errorf("delete entries: %w", err)
	}
	committed := uint64(0) // unknown until raft runs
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
	// If the log begins after the snapshot, this truncation is for an ordinary entry conflict
	// and not for a snapshot installation. The transport never passes raft a snapshot that this
	// server already has.
	ahead := replaced && first <= covered && last >= covered
	if ahead && s.has(covered, term) {
		return nil // entries after the snapshot may have been acknowledged (Raft, figure 13, rule 6)
	}
	if err := s.inner.DeleteRange(lo, hi); err != nil {
		return fmt.Errorf("delete entries %d to %d: %w", lo, hi, err)
	}
	if ahead {
		// Reopen the node, because raft has cached the old last index. It would reject the entries
		// after the snapshot, and the leader would resend the snapshot forever (raft#697).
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

// extent returns the first and last index, which are 0 for an empty log.
func (s *logStore) extent() (first, last uint64, err error) {
	if first, err = s.inner.FirstIndex(); err == nil {
		last, err = s.inner.LastIndex()
	}
	return first, last, err
}

// snapshotEnd returns the last index and term of the newest snapshot, or zeros if there is
// none.
func (s *logStore) snapshotEnd() (index, term uint64, err error) {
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

// addChecksum returns a copy of l whose data begins with the envelope.
func addChecksum(l *raft.Log) *raft.Log {
	c := *l
	c.Data = make([]byte, envelope, envelope+len(l.Data))
	c.Data[0] = envelopeVersion
	binary.BigEndian.PutUint32(c.Data[1:], checksum(l, l.Data))
	c.Data = append(c.Data, l.Data...)
	return &c
}

// verifyChecksum verifies and removes the envelope of the entry read at index.
func verifyChecksum(index uint64, l *raft.Log) error {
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

// verify reads all stored state, and returns ErrPossiblyCorrupt if it is inconsistent. The log
// must be readable and without gaps, its terms must not decrease or exceed the stored term,
// and a snapshot must cover all entries before it.
func verify(s *logStore, votes *voteStore) error {
	first, last, err := s.extent()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	term := uint64(0)
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		if err := s.inner.GetLog(i, &l); err != nil {
			return corruptf("%s: entry at index %d: %w", s.file, i, err)
		}
		if err := verifyChecksum(i, &l); err != nil {
			return corruptf("%s: %w", s.file, err)
		}
		if l.Term < term {
			return corruptf("%s: entry at index %d has term %d but follows an entry with term %d", s.file, i, l.Term, term)
		}
		term = l.Term
	}
	if snapshots, ok := s.snaps.(*snapshotStore); ok {
		if err := snapshots.dropDamaged(first, last); err != nil {
			return err
		}
		if first, err = s.alignWithSnapshot(snapshots, first, last); err != nil {
			return err
		}
	}
	covered, coveredTerm, err := s.snapshotEnd()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	if term = max(term, coveredTerm); term > votes.saved.term {
		return corruptf("%s: there are entries of term %d, but the stored term is %d: the vote is lost or older than the log", s.file, term, votes.saved.term)
	}
	if first > covered+1 {
		return corruptf("%s: the log begins at index %d, but the newest snapshot ends at %d", s.file, first, covered)
	}
	return nil
}

// alignWithSnapshot ensures that the log continues from the newest snapshot, and returns the
// log's first index. A local snapshot must end within the log. A leader's snapshot replaces a
// log that lacks its last entry. If that log still exists, a crash interrupted the
// installation, so it is deleted now.
func (s *logStore) alignWithSnapshot(snapshots *snapshotStore, first, last uint64) (uint64, error) {
	k, ok := snapshots.newest()
	if !ok || first > k.Index || s.has(k.Index, k.Term) {
		return first, nil
	}
	if !k.Received {
		return 0, corruptf("%s: the log ends at index %d, but a snapshot of it goes up to %d", s.file, last, k.Index)
	}
	if last == 0 {
		return 0, nil
	}
	if err := s.inner.DeleteRange(first, last); err != nil {
		return 0, fmt.Errorf("delete what a snapshot replaced: %w", err)
	}
	return 0, nil
}

// recoverAsCorrupt runs f, which reads files that may be damaged, and turns a panic or memory
// fault into ErrPossiblyCorrupt. bbolt causes either on an invalid page.
func recoverAsCorrupt(file string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = corruptf("%s: cannot be read: %v", file, p)
		}
	}()
	return f()
}
