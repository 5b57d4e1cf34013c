package audit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

const day = 24 * time.Hour

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// filled returns a log with the records 0 to 5, two on each of the last three days.
func filled(t *testing.T, dir string) *Log {
	l := New(dir, 3*day)
	for _, i := range []int{1, 0, 2, 3, 4, 5, 3} {
		l.Add(Record{ID: fmt.Sprint(i), At: time.Now().Add(time.Duration(i-6) * day / 2)})
	}
	must(t, l.Flush())
	return l
}

func wantIDs(t *testing.T, l *Log, q Query, want string) {
	t.Helper()
	got := ""
	for q.Limit = 3; ; {
		page, more, err := l.List(q)
		must(t, err)
		for _, r := range page {
			got, q.After = got+r.ID, r.Key()
		}
		if !more {
			break
		}
	}
	if got != want {
		t.Errorf("got records %s, want %s", got, want)
	}
}

func TestAuditLogPagingReplayAndRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := filled(t, filled(t, t.TempDir()).dir)
		must(t, l.ExpireOne())
		wantIDs(t, l, Query{}, "012345")
		wantIDs(t, l, Query{NewestFirst: true, Since: time.Now().Add(-5 * day / 2)}, "54321")
		time.Sleep(day)
		must(t, l.ExpireOne(), l.ExpireOne())
		wantIDs(t, l, Query{}, "2345")
	})
}

func TestFlippedBitAndTornWriteAreRepairedFromPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer, l := filled(t, t.TempDir()), New(filled(t, t.TempDir()).dir, 3*day)
		path := filepath.Join(l.dir, fileOf(time.Now().Add(-day)))
		data, err := os.ReadFile(path)
		must(t, err)
		data[10] ^= 1
		must(t, os.WriteFile(path, data[:len(data)-10], 0o600))
		wantIDs(t, l, Query{}, "0123")
		for offsets := map[string]int64{}; ; {
			lines, name, next, err := peer.Tail(offsets)
			must(t, err, l.Merge(lines))
			if offsets[name] = next; len(lines) == 0 {
				break
			}
		}
		wantIDs(t, l, Query{}, "012345")
	})
}

func TestAuditRecordsAreBufferedWhileDiskFails(t *testing.T) {
	l := New(filepath.Join(t.TempDir(), "audit"), day)
	must(t, os.WriteFile(l.dir, nil, 0o600))
	if l.Add(Record{ID: "1", At: time.Now()}); l.Flush() == nil {
		t.Fatal("a file served as the directory")
	}
	must(t, os.Remove(l.dir), l.Flush())
	wantIDs(t, l, Query{}, "1")
}
