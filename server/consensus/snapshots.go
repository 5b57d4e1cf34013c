package consensus

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// keySnapshotRecords is the key of the snapshot records in the stable store.
var keySnapshotRecords = []byte("forestall/snapshots/1")

// snapshotRecord describes a snapshot independently of its files. meta.json has the state's
// size and checksum, but no checksum of its own. If a bit in it flips, raft either does not
// notice, or silently skips the snapshot and uses an older one.
type snapshotRecord struct {
	ID    string `json:"id"` // name of its directory
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	Meta  uint32 `json:"meta"` // CRC-32C of meta.json
	// Received is true for a leader's snapshot, which replaces a shorter or conflicting log. Any
	// other snapshot is local, and the log reaches at least its end.
	Received bool `json:"received,omitempty"`
}

// snapshotStore adds snapshot records to raft's FileSnapshotStore. It shows raft only the
// newest snapshot, because an older one is usable only with a matching log (see dropDamaged).
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir    string
	stable raft.StableStore
	fail   func(error)
	log    *slog.Logger

	mu      sync.Mutex       // guards records
	records []snapshotRecord // newest first
}

var _ raft.SnapshotStore = (*snapshotStore)(nil)

func openSnapshots(dir string, stable raft.StableStore, fail func(error), log *slog.Logger) (*snapshotStore, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, newLogger(log))
	if err != nil {
		return nil, fmt.Errorf("open the snapshots in %s: %w", dir, err)
	}
	s := &snapshotStore{FileSnapshotStore: files, dir: filepath.Join(dir, "snapshots"), stable: stable, fail: fail, log: log}
	b, err := read(stable, keySnapshotRecords)
	if err != nil {
		return nil, fmt.Errorf("read snapshot checksums: %w", err)
	}
	if b == nil {
		return s, s.registerExisting()
	}
	if len(b) < 4 || binary.BigEndian.Uint32(b) != crc32.Checksum(b[4:], castagnoli) || json.Unmarshal(b[4:], &s.records) != nil {
		return nil, corruptf("the checksum record for %s is damaged", s.dir)
	}
	return s, s.sweep()
}

// registerExisting creates records for the snapshots of a release that stored none.
func (s *snapshotStore) registerExisting() error {
	metas, err := s.FileSnapshotStore.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	for _, m := range slices.Backward(metas) {
		if err := s.register(snapshotRecord{ID: m.ID, Index: m.Index, Term: m.Term, Received: true}); err != nil {
			return err
		}
	}
	return nil
}

// sweep removes snapshots without a record, such as those that a crash left unfinished.
func (s *snapshotStore) sweep() error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	for _, e := range entries {
		if !slices.ContainsFunc(s.records, func(k snapshotRecord) bool { return k.ID == e.Name() }) {
			if err := os.RemoveAll(filepath.Join(s.dir, e.Name())); err != nil {
				return fmt.Errorf("remove an unfinished snapshot: %w", err)
			}
		}
	}
	return nil
}

func (s *snapshotStore) write(records []snapshotRecord) error {
	b, err := json.Marshal(records)
	if err == nil {
		err = s.stable.Set(keySnapshotRecords, append(binary.BigEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...))
	}
	if err != nil {
		return fmt.Errorf("store snapshot checksums: %w", err)
	}
	s.records = records
	return nil
}

// register stores the record of a completely written snapshot, which makes it visible.
func (s *snapshotStore) register(k snapshotRecord) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	meta, err := os.ReadFile(filepath.Join(s.dir, k.ID, "meta.json"))
	if err != nil {
		return fmt.Errorf("seal snapshot %s: %w", k.ID, err)
	}
	k.Meta = crc32.Checksum(meta, castagnoli)
	kept := append([]snapshotRecord{k}, s.records...)
	return s.write(kept[:min(len(kept), snapshotsKept)])
}

// newest returns the record of the newest snapshot, if there is one.
func (s *snapshotStore) newest() (snapshotRecord, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.records) == 0 {
		return snapshotRecord{}, false
	}
	return s.records[0], true
}

// Create starts a snapshot, which becomes visible when its sink is closed.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	return &recordingSink{SnapshotSink: sink, store: s, record: snapshotRecord{ID: sink.ID(), Index: index, Term: term, Received: true}}, nil
}

type recordingSink struct {
	raft.SnapshotSink
	store      *snapshotStore
	record     snapshotRecord
	registered bool
}

// Close finishes the snapshot. It is called twice for locally created snapshots.
func (k *recordingSink) Close() error {
	if k.registered {
		return nil
	}
	if err := k.SnapshotSink.Close(); err != nil {
		return err
	}
	if err := k.store.register(k.record); err != nil {
		return errors.Join(err, os.RemoveAll(filepath.Join(k.store.dir, k.record.ID)))
	}
	k.registered = true
	return nil
}

// List returns only the newest snapshot.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	k, ok := s.newest()
	if !ok {
		return nil, nil
	}
	m, err := s.meta(k)
	if err != nil {
		return nil, s.failIfDamaged(err)
	}
	return []*raft.SnapshotMeta{m}, nil
}

// Open verifies and opens a snapshot.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	i := slices.IndexFunc(s.records, func(k snapshotRecord) bool { return k.ID == id })
	if i < 0 {
		s.mu.Unlock()
		return nil, nil, fmt.Errorf("open snapshot %s: not found", id)
	}
	k := s.records[i]
	s.mu.Unlock()
	meta, state, err := s.open(k)
	return meta, state, s.failIfDamaged(err)
}

// failIfDamaged stops the node if err reports a damaged snapshot. At the next start,
// dropDamaged decides whether the server can continue without it.
func (s *snapshotStore) failIfDamaged(err error) error {
	if errors.Is(err, errDamaged) {
		s.fail(corruptf("%w", err))
	}
	return err
}

var errDamaged = errors.New("damaged")

// wrapDamage wraps err in errDamaged, unless it is an I/O error that may be temporary.
func (s *snapshotStore) wrapDamage(k snapshotRecord, err error) error {
	path := filepath.Join(s.dir, k.ID)
	if system := (*fs.PathError)(nil); errors.As(err, &system) && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("open snapshot %s: %w", path, err)
	}
	return fmt.Errorf("snapshot %s is %w: %w", path, errDamaged, err)
}

func (s *snapshotStore) meta(k snapshotRecord) (*raft.SnapshotMeta, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, k.ID, "meta.json"))
	if err == nil && crc32.Checksum(b, castagnoli) != k.Meta {
		err = errors.New("checksum mismatch in meta.json")
	}
	m := &raft.SnapshotMeta{}
	if err == nil {
		err = json.Unmarshal(b, m)
	}
	if err != nil {
		return nil, s.wrapDamage(k, err)
	}
	return m, nil
}

func (s *snapshotStore) open(k snapshotRecord) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if _, err := s.meta(k); err != nil {
		return nil, nil, err
	}
	meta, state, err := s.FileSnapshotStore.Open(k.ID) // compares the checksum of the state with meta.json
	if err != nil {
		return nil, nil, s.wrapDamage(k, err)
	}
	return meta, state, nil
}

// dropDamaged verifies the snapshots at start-up, given an intact log from first to last. It
// discards a damaged snapshot if the log reaches from an older one, or from the beginning, to
// the end of the damaged one. Otherwise this server may have lost acknowledged entries, and it
// returns ErrPossiblyCorrupt.
func (s *snapshotStore) dropDamaged(first, last uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var damage []error
	for len(damage) < len(s.records) {
		_, state, err := s.open(s.records[len(damage)])
		if err == nil {
			_ = state.Close()
			break
		}
		if !errors.Is(err, errDamaged) {
			return err
		}
		damage = append(damage, err)
	}
	if len(damage) == 0 {
		return nil
	}
	newest, rest := s.records[0], slices.Clone(s.records[len(damage):])
	covered := uint64(0)
	if len(rest) > 0 {
		covered = rest[0].Index
	}
	if first == 0 || first > covered+1 || last < newest.Index {
		return corruptf("%w, and it cannot be rebuilt from the log", damage[0])
	}
	s.log.Warn("ignoring a damaged snapshot; the log contains all its entries", "index", newest.Index, "err", errors.Join(damage...))
	if err := s.write(rest); err != nil {
		return err
	}
	return s.sweep()
}
