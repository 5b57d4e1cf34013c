package notify

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/notice"
	"github.com/forestall/forestall/server/internal/served"
)

// memoryLog applies commands to a state at once.
type memoryLog struct {
	mu    sync.Mutex
	state fsm.State
}

func (l *memoryLog) State() fsm.State {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state
}

func (l *memoryLog) Confirm(context.Context) error { return nil }

func (l *memoryLog) Commit(_ context.Context, actor string, commands ...fsm.Command) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var results []fsm.Result
	l.state, results, _ = l.state.Apply(l.state.Index()+1, fsm.Entry{At: time.Now(), Requests: []fsm.Request{{Actor: actor, Commands: commands}}})
	return results[0].Err
}

// rig is a collector of a datacenter in a federation.
type rig struct {
	*testing.T
	*collector
	local, crossSite *memoryLog
	off              bool
}

func withRig(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, local: &memoryLog{}, crossSite: &memoryLog{}}
		for _, l := range []*memoryLog{r.local, r.crossSite} {
			r.commit(l, fsm.InitCluster{ID: "prod", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
		}
		r.elect()
		r.collect()
		test(r)
	})
}

// elect discards all that is in memory.
func (r *rig) elect() {
	r.collector = &collector{since: time.Now(), Service: New(Config{
		Counts: func(forestall.GroupID, time.Time, time.Time) (served.Outage, bool) { return served.Outage{}, false },
		Raft:   r.local, CrossSite: r.crossSite.State, PoweredOff: func(forestall.NodeID) bool { return r.off }, Log: slog.New(slog.DiscardHandler),
	})}
}

func (r *rig) commit(l *memoryLog, commands ...fsm.Command) {
	r.Helper()
	if err := l.Commit(r.Context(), fsm.ActorLeader, commands...); err != nil {
		r.Fatal(err)
	}
}

// collect runs passes until one changes nothing, and returns the queued entries.
func (r *rig) collect() (entries []entry) {
	r.Helper()
	for before := uint64(0); before != r.local.State().Index(); time.Sleep(pollEvery) {
		before = r.local.State().Index()
		if err := r.pass(r.Context()); err != nil {
			r.Fatal(err)
		}
	}
	for _, p := range r.queue.of(r.local.State()).pages {
		entries = append(entries, p.entries...)
	}
	return entries
}

func (r *rig) announce(l *memoryLog, n notice.Notice) {
	n.At = time.Now()
	r.commit(l, put(l.State(), notice.RecordPrefix+n.ID, n))
}

// addReceiver adds a receiver that takes no message.
func (r *rig) addReceiver(name string) {
	r.commit(r.local, put(r.local.State(), receiverPrefix+name, "sealed"))
}

func TestPrunedNoticesAreNotQueuedAgain(t *testing.T) {
	withRig(t, func(r *rig) {
		const total = keptNotices + 3*perPass
		for i := range total {
			r.announce(r.crossSite, notice.Notice{ID: fmt.Sprintf("%04d", i)})
			if i < 2*perPass || i%10 == 0 { // a burst at one time, and then batches
				continue
			}
			r.collect()
		}
		r.collect()
		r.elect()
		entries := r.collect()
		if last := entries[len(entries)-1]; len(entries) < keptNotices || len(entries) > keptNotices+perPass || last.Number != total {
			t.Errorf("%d notices are kept, and %d of %d were queued", len(entries), last.Number, total)
		}
	})
}

func TestFloodOfAlertsDisplacesNoUndeliveredNotice(t *testing.T) {
	withRig(t, func(r *rig) {
		r.addReceiver("down")
		r.announce(r.local, notice.Notice{ID: "first"})
		for round := range maxEntries/1000 + 2 {
			var commands []fsm.Command
			for i := range 1000 {
				if commands = append(commands, fsm.RaiseAlert{Alert: forestall.Alert{Name: "A", Subject: fmt.Sprint(i)}}); round%2 == 1 {
					commands[i] = fsm.EndAlert{Name: "A", Subject: fmt.Sprint(i)}
				}
			}
			r.collect()
			r.commit(r.local, commands...)
		}
		if entries := r.collect(); entries[0].Notice == nil || len(entries) < maxEntries || len(entries) > maxEntries+perPass+1 {
			t.Errorf("%d entries, the first is %+v", len(entries), entries[0])
		}
	})
}

func TestOnlyANewReceiverGetsTheFiringAlertsAgain(t *testing.T) {
	withRig(t, func(r *rig) {
		r.commit(r.local, fsm.RaiseAlert{Alert: forestall.Alert{Name: "Old"}}, fsm.RaiseAlert{Alert: forestall.Alert{Name: "Firing"}}, fsm.EndAlert{Name: "Old"})
		var got []string
		for _, name := range []string{"a", "b"} {
			r.addReceiver(name)
			r.elect()
			got = nil
			for _, e := range r.collect() {
				got = append(got, e.Alert.Name+" for "+e.Only)
			}
		}
		if want := []string{"Firing for a", "Firing for b"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestIncidentOfACriticalNoticeIsClosedOnce(t *testing.T) {
	withRig(t, func(r *rig) {
		r.addReceiver("pagerduty")
		r.announce(r.local, notice.Notice{ID: "a", Severity: notice.Critical})
		r.announce(r.local, notice.Notice{ID: "b", Severity: notice.Warning})
		if entries := r.collect(); len(entries) != 2 {
			t.Fatalf("%+v", entries)
		}
		for range 2 {
			time.Sleep(closeAfter)
			r.elect()
			if entries := r.collect(); len(entries) != 3 || entries[2].Closes != "a" {
				t.Errorf("%+v", entries)
			}
		}
	})
}

func TestRetriedPowerOffIsReportedAsFailedOnceAndThenAsConfirmed(t *testing.T) {
	withRig(t, func(r *rig) {
		attempt := notice.Notice{ID: "h1", Action: notice.PowerOff, From: "h1", Result: notice.Unknown}
		for range 3 {
			r.announce(r.local, attempt)
			if len(r.collect()) > 1 {
				t.Fatal("a retry got a notice")
			}
			time.Sleep(confirmWithin)
			r.collect()
		}
		r.announce(r.local, attempt)
		r.off = true
		if entries := r.collect(); len(entries) != 2 || entries[0].Notice.Result != notice.Unknown || entries[1].Notice.Result != "succeeded" {
			t.Errorf("%+v", entries)
		}
	})
}
