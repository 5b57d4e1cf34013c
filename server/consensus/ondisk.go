//go:build !wasip1

package consensus

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"go.etcd.io/bbolt"

	"github.com/forestall/forestall/internal/file/durable"
)

// openLog opens the log store and the stable store in cfg.Dir.
func (s *Stores) openLog(cfg Config) error {
	switch cfg.Storage {
	case Bolt, "":
		return s.openBolt(cfg.file())
	case WAL:
		return s.openWAL(cfg.file(), cfg)
	}
	return fmt.Errorf("raft storage %q: use bolt or wal", cfg.Storage)
}

// lockTimeout is how long to wait for another process on the same directory.
const lockTimeout = time.Second

func (s *Stores) openBolt(path string) error {
	if err := checkBolt(path); err != nil {
		return err
	}
	b, err := raftboltdb.New(raftboltdb.Options{
		Path: path,
		// Despite its name, this selects the encoding of all releases. They cannot read the default.
		MsgpackUseNewTimeFormat: true,
		BoltOptions: &bbolt.Options{
			Timeout:        lockTimeout,
			NoFreelistSync: true, // otherwise each commit rewrites the whole free list
			FreelistType:   bbolt.FreelistMapType,
		},
	})
	if err != nil {
		return fmt.Errorf("open %s (is another server running on this directory?): %w", path, err)
	}
	s.Logs, s.Stable, s.closers = b, b, append(s.closers, b)
	return nil
}

// openWAL opens raft-wal with a separate lock and metadata store. Without them, it blocks
// forever on a directory in use, and never releases its own.
func (s *Stores) openWAL(dir string, cfg Config) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create the log directory: %w", err)
	}
	lock, err := durable.Lock(filepath.Join(dir, "lock"))
	if err != nil {
		return fmt.Errorf("lock %s (is another server running on this directory?): %w", dir, err)
	}
	s.closers = append(s.closers, lock)
	if err := checkBolt(filepath.Join(dir, metadb.FileName)); err != nil {
		return err
	}
	meta := &metadb.BoltMetaDB{}
	w, err := wal.Open(dir, wal.WithLogger(newLogger(cfg.Log)), wal.WithMetaStore(meta))
	if err != nil {
		return fmt.Errorf("open the log in %s: %w", dir, err)
	}
	s.Logs, s.Stable, s.closers = w, walStable{w}, []io.Closer{w, meta, lock}
	return nil
}

// walStable copies the values that it returns, because raft-wal returns slices of its memory
// map.
type walStable struct{ *wal.WAL }

func (w walStable) Get(key []byte) ([]byte, error) {
	b, err := w.WAL.Get(key)
	return append([]byte(nil), b...), err
}
