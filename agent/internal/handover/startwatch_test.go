package handover

import (
	"testing"

	"github.com/forestall/forestall/agent/internal/datadir"
)

func TestStartWatchRemembersAnAgentThatHasExited(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	old, err := datadir.Open(t.TempDir())
	must(err)
	w, err := WatchStarts(old.Path("lock"))
	must(err)
	defer w.Close()
	must(old.Close())
	if w.seen() {
		t.Error("the exit of the old agent counts as a start")
	}
	brief, err := datadir.Open(old.Root())
	must(err)
	must(brief.Close())
	if !w.seen() || w.uptime() != 0 {
		t.Errorf("after a failed start: seen %t, uptime %s", w.seen(), w.uptime())
	}
	next, err := datadir.Open(old.Root())
	must(err)
	defer next.Close()
	if w.uptime() == 0 {
		t.Error("a running agent has no uptime")
	}
}
