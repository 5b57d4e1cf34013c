package postgres

import (
	"fmt"
	"os"
	"strings"
	"time"
)

func historyName(timeline uint32) string { return fmt.Sprintf("%08X.history", timeline) }

// newestTimeline returns the highest timeline that has a history file in a WAL directory, or 0.
// An empty file marks a skipped timeline, and does not count.
func newestTimeline(wal string) (newest uint32) {
	entries, _ := os.ReadDir(wal) // none, if the data is lost
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".history") {
			continue
		}
		if info, err := e.Info(); err == nil && info.Size() > 0 {
			newest = max(newest, timelineOf(e.Name()))
		}
	}
	return newest
}

// replacedNote is a comment in a history file that records when a restore abandoned a timeline.
// PostgreSQL copies it to later timelines, to standbys and to the archive.
const replacedNote = "# Forestall: a restore replaced timeline %d at %s\n"

// replacedAfter returns the first timeline that a restore abandoned after the given time, or 0.
func replacedAfter(history string, at time.Time) uint32 {
	for line := range strings.Lines(history) {
		var timeline uint32
		var text string
		if _, err := fmt.Sscanf(line, replacedNote, &timeline, &text); err != nil {
			continue
		}
		if replaced, err := time.Parse(time.RFC3339, text); err == nil && replaced.After(at) {
			return timeline
		}
	}
	return 0
}

// lastReplaced returns the last timeline that a restore abandoned, or 0.
func lastReplaced(history string) (last uint32) {
	for line := range strings.Lines(history) {
		last = max(last, replacedAfter(line, time.Time{}))
	}
	return last
}

// trimHistory corrects the history file of a recovery that stopped before it reached its target
// timeline. PostgreSQL lists that timeline's ancestors in full, so a backup or a standby from
// after the recovery target would seem to be part of the new history.
func trimHistory(history string) (string, error) {
	forks, err := parseHistory(history)
	if err != nil || len(forks) == 0 {
		return history, err
	}
	end := forks[len(forks)-1].end
	var out strings.Builder
	for line := range strings.Lines(history) {
		switch f, err := parseHistory(line); {
		case err != nil:
			return "", err
		case len(f) == 1 && f[0].end >= end:
			fmt.Fprintf(&out, "%d\t%X/%X\trestored from a backup\n", f[0].timeline, end>>32, uint32(end))
			return out.String(), nil
		}
		out.WriteString(line)
	}
	return history, nil
}
