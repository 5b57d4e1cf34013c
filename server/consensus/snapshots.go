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

// keySeals is where the seals of the snapshots are, in the stable store.
var keySeals = []byte("forestall/snapshots/1")

// snapshotSeal is what we know of a snapshot besides its files. Those say themselves
// how long the state is and which checksum it has, but nothing vouches for
// them: of a flipped bit in meta.json raft takes no notice, or drops the whole
// snapshot without a word and goes on with an older one.
type snapshotSeal struct {
	ID    string `json:"id"` // its directory
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	Meta  uint32 `json:"meta"` // CRC-32C of meta.json
	// Received: it came from a leader, in place of a log that ends before it or
	// disagrees with it. Any other is of our own state, and the log goes beyond it.
	Received bool `json:"received,omitempty"`
}

// snapshotStore is raft's FileSnapshotStore with seals. It shows raft only the
// newest snapshot: whether an older one will do depends on the log (settle).
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir    string
	stable raft.StableStore
	fail   func(error)
	log    *slog.Logger

	mu    sync.Mutex     // guards seals
	seals []snapshotSeal // newest first
}

var _ raft.SnapshotStore = (*snapshotStore)(nil)

func openSnapshots(dir string, stable raft.StableStore, fail func(error), log *slog.Logger) (*snapshotStore, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, newLogger(log))
	if err != nil {
		return nil, fmt.Errorf("open the snapshots in %s: %w", dir, err)
	}
	s := &snapshotStore{FileSnapshotStore: files, dir: filepath.Join(dir, "snapshots"), stable: stable, fail: fail, log: log}
	b, err := read(stable, keySeals)
	if err != nil {
		return nil, fmt.Errorf("read snapshot checksums: %w", err)
	}
	if b == nil {
		return s, s.adopt()
	}
	if len(b) < 4 || binary.BigEndian.Uint32(b) != crc32.Checksum(b[4:], castagnoli) || json.Unmarshal(b[4:], &s.seals) != nil {
		return nil, doubt("the checksum record for %s is damaged", s.dir)
	}
	return s, s.sweep()
}

// adopt seals what is there from before there were seals.
func (s *snapshotStore) adopt() error {
	metas, err := s.FileSnapshotStore.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	for _, m := range slices.Backward(metas) {
		if err := s.seal(snapshotSeal{ID: m.ID, Index: m.Index, Term: m.Term, Received: true}); err != nil {
			return err
		}
	}
	return nil
}

// sweep removes what no seal knows: snapshots that a crash left unfinished.
func (s *snapshotStore) sweep() error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	for _, e := range entries {
		if !slices.ContainsFunc(s.seals, func(k snapshotSeal) bool { return k.ID == e.Name() }) {
			if err := os.RemoveAll(filepath.Join(s.dir, e.Name())); err != nil {
				return fmt.Errorf("remove an unfinished snapshot: %w", err)
			}
		}
	}
	return nil
}

func (s *snapshotStore) write(seals []snapshotSeal) error {
	b, err := json.Marshal(seals)
	if err == nil {
		err = s.stable.Set(keySeals, append(binary.BigEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...))
	}
	if err != nil {
		return fmt.Errorf("store snapshot checksums: %w", err)
	}
	s.seals = seals
	return nil
}

// seal makes a snapshot that is whole on disk one that counts.
func (s *snapshotStore) seal(k snapshotSeal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	meta, err := os.ReadFile(filepath.Join(s.dir, k.ID, "meta.json"))
	if err != nil {
		return fmt.Errorf("seal snapshot %s: %w", k.ID, err)
	}
	k.Meta = crc32.Checksum(meta, castagnoli)
	kept := append([]snapshotSeal{k}, s.seals...)
	return s.write(kept[:min(len(kept), snapshotsKept)])
}

// newest is the snapshot that counts; false if there is none.
func (s *snapshotStore) newest() (snapshotSeal, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.seals) == 0 {
		return snapshotSeal{}, false
	}
	return s.seals[0], true
}

// Create starts a snapshot, which becomes visible when its sink is closed.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	return &sealedSink{SnapshotSink: sink, store: s, seal: snapshotSeal{ID: sink.ID(), Index: index, Term: term, Received: true}}, nil
}

type sealedSink struct {
	raft.SnapshotSink
	store  *snapshotStore
	seal   snapshotSeal
	sealed bool
}

// Close finishes the snapshot. It is called twice for locally created snapshots.
func (k *sealedSink) Close() error {
	if k.sealed {
		return nil
	}
	if err := k.SnapshotSink.Close(); err != nil {
		return err
	}
	if err := k.store.seal(k.seal); err != nil {
		return errors.Join(err, os.RemoveAll(filepath.Join(k.store.dir, k.seal.ID)))
	}
	k.sealed = true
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
		return nil, s.stop(err)
	}
	return []*raft.SnapshotMeta{m}, nil
}

// Open verifies and opens a snapshot.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.mu.Lock()
	i := slices.IndexFunc(s.seals, func(k snapshotSeal) bool { return k.ID == id })
	if i < 0 {
		s.mu.Unlock()
		return nil, nil, fmt.Errorf("open snapshot %s: not found", id)
	}
	k := s.seals[i]
	s.mu.Unlock()
	meta, state, err := s.open(k)
	return meta, state, s.stop(err)
}

// stop ends the process if err is that a snapshot is damaged: what to do without
// it is decided at the start (settle).
func (s *snapshotStore) stop(err error) error {
	if errors.Is(err, errDamaged) {
		s.fail(doubt("%w", err))
	}
	return err
}

var errDamaged = errors.New("damaged")

// damaged says that of a snapshot, unless it only could not be read just now.
func (s *snapshotStore) damaged(k snapshotSeal, err error) error {
	path := filepath.Join(s.dir, k.ID)
	if system := (*fs.PathError)(nil); errors.As(err, &system) && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("open snapshot %s: %w", path, err)
	}
	return fmt.Errorf("snapshot %s is %w: %w", path, errDamaged, err)
}

func (s *snapshotStore) meta(k snapshotSeal) (*raft.SnapshotMeta, error) {
	b, err := os.ReadFile(filepath.Join(s.dir, k.ID, "meta.json"))
	if err == nil && crc32.Checksum(b, castagnoli) != k.Meta {
		err = errors.New("checksum mismatch in meta.json")
	}
	m := &raft.SnapshotMeta{}
	if err == nil {
		err = json.Unmarshal(b, m)
	}
	if err != nil {
		return nil, s.damaged(k, err)
	}
	return m, nil
}

func (s *snapshotStore) open(k snapshotSeal) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if _, err := s.meta(k); err != nil {
		return nil, nil, err
	}
	meta, state, err := s.FileSnapshotStore.Open(k.ID) // compares the checksum of the state with meta.json
	if err != nil {
		return nil, nil, s.damaged(k, err)
	}
	return meta, state, nil
}

// settle decides at the start what counts of the snapshots, given a log of the
// entries first to last that is whole. A damaged snapshot is done without where
// the log goes back to an older one, or to the beginning, and on to where the
// damaged one ended; else this server may have forgotten what it acknowledged.
func (s *snapshotStore) settle(first, last uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var damage []error
	for len(damage) < len(s.seals) {
		_, state, err := s.open(s.seals[len(damage)])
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
	newest, rest := s.seals[0], slices.Clone(s.seals[len(damage):])
	covered := uint64(0)
	if len(rest) > 0 {
		covered = rest[0].Index
	}
	if first == 0 || first > covered+1 || last < newest.Index {
		return doubt("%w, and it cannot be rebuilt from the log", damage[0])
	}
	s.log.Warn("ignoring a damaged snapshot; the log contains all its entries", "index", newest.Index, "err", errors.Join(damage...))
	if err := s.write(rest); err != nil {
		return err
	}
	return s.sweep()
}
