package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// timelineHistory reads the history file of a timeline. It returns nil if there is none.
func (p resourceDir) timelineHistory(timeline uint32) ([]fork, error) {
	content, err := os.ReadFile(filepath.Join(p.Data(), "pg_wal", fmt.Sprintf("%08X.history", timeline)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return parseHistory(string(content))
}

// collides reports whether the local data l and the source o use the same number for different
// timelines. That happens when a former primary is promoted again without having seen its
// successor's timeline. The two timelines may even have branched off at the same LSN.
func collides(l localData, o sourceInfo) bool {
	return l.promoted && l.at.Timeline == o.timeline || !slices.Equal(l.history, o.history[:min(len(l.history), len(o.history))])
}
