package consensus

import "fmt"

// openLog always fails, because bbolt and raft-wal need mmap, which WASI lacks.
func (s *Stores) openLog(cfg Config) error {
	return fmt.Errorf("raft storage %q: replay supports only memory storage", cfg.Storage)
}
