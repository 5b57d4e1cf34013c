package agent

import (
	"testing"
)

func TestStartWatchRemembersAnAgentThatHasExited(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	old, err := openHome(t.TempDir())
	must(err)
	w, err := watchStarts(old.path("lock"))
	must(err)
	defer w.close()
	must(old.close())
	if w.seen() {
		t.Error("the exit of the old agent counts as a start")
	}
	brief, err := openHome(old.dir)
	must(err)
	must(brief.close())
	if !w.seen() || w.uptime() != 0 {
		t.Errorf("after a failed start: seen %t, uptime %s", w.seen(), w.uptime())
	}
	next, err := openHome(old.dir)
	must(err)
	defer next.close()
	if w.uptime() == 0 {
		t.Error("a running agent has no uptime")
	}
}
