package consensus

import "fmt"

// openLog refuses: bbolt and raft-wal map files into memory, which is not to be had here.
func (s *Stores) openLog(cfg Config) error {
	return fmt.Errorf("raft storage %q: replay supports only memory storage", cfg.Storage)
}
