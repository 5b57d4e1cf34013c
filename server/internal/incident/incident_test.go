package incident

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/notice"
	"github.com/forestall/forestall/server/internal/served"
)

func minute(n int) time.Time { return time.Date(2027, 1, 4, 16, n, 0, 0, time.UTC) }

func TestPeriodsMergeIntoIncidents(t *testing.T) {
	got := merge([]period{
		{minute(0), minute(1), follows}, // the first start
		{minute(2), minute(11), precedes},
		{minute(10), minute(12), opens},
		{minute(13), minute(15), follows},
		{minute(14), minute(50), precedes}, // a score that stays high prolongs nothing
		{minute(25), minute(26), follows},  // a planned move
		{minute(40), time.Time{}, opens},
		{minute(55), minute(56), opens},
	})
	if want := []period{{minute(2), minute(15), opens}, {minute(40), time.Time{}, opens}}; !slices.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}

// counted returns the outages in a minute of counts, one for each second.
func counted(count func(second int) served.Count) []served.Outage {
	var o served.Outages
	for second := range 60 {
		o.Add(count(second), minute(0).Add(time.Duration(second)*time.Second))
	}
	return o.List()
}

func TestSmallShareOfFailedRequestsIsAnIncident(t *testing.T) {
	r := &record{Input: Input{Now: minute(1), Outages: counted(func(int) served.Count { return served.Count{Done: 14, Failed: 1} })}}
	if r.addOutages(); len(merge(r.periods)) != 1 {
		t.Errorf("got %v", r.periods)
	}
}

func TestImpactHasTheDowntimeOfEveryOutage(t *testing.T) {
	r := &record{Input: Input{Now: minute(5), Outages: counted(func(second int) served.Count {
		switch {
		case second == 5, second == 6:
			return served.Count{Waiting: time.Second}
		case second >= 30 && second < 42:
			return served.Count{Failed: 20 * (second % 2)} // the reports are not in step with the readings
		}
		return served.Count{Done: 10}
	})}}
	r.addOutages()
	if got := r.summarize(merge(r.periods)[0]); got.GetImpact() != "downtime: 16 s; failed new connections: 120" { // no response from 4 to 7, and from 29 to 42
		t.Errorf("got %v", got)
	}
}

func TestFullStoreDropsTheOldestIncidentOfTheNoisiestGroup(t *testing.T) {
	all := []fsm.SecurityRecord{{Key: "incident/a/000000000001"}, {Key: "incident/b/000000000002"}, {Key: "incident/b/000000000003"}}
	if got := expendable(append(all, fsm.SecurityRecord{Key: "incident/c/000000000000"})); got.Key != all[1].Key {
		t.Errorf("got %s", got.Key)
	}
}

func TestDataLossHasTheReasonOfEachMove(t *testing.T) {
	r := &record{notices: []notice.Notice{
		{At: minute(1), Action: "switchover", DataLoss: notice.None, DataLossDetail: "it stopped cleanly"},
		{At: minute(3), Action: "failover", DataLoss: notice.None, DataLossDetail: "it is synchronous"},
	}}
	if _, got := r.dataLoss(period{from: minute(0), to: minute(5)}); got != "in the switchover, it stopped cleanly; in the failover, it is synchronous" {
		t.Errorf("got %q", got)
	}
}

func TestEachOutageOfAnIncidentHasItsCause(t *testing.T) {
	r := &record{
		outages: []served.Outage{{From: minute(1), To: minute(2)}, {From: minute(3), To: minute(4)}},
		causes:  []cause{{minute(1), lostHost, "e1 is down"}, {minute(3), confirmedFault, "w1 is isolated"}, {minute(1), anyFault, "requests fail"}},
	}
	if got := r.summarize(period{from: minute(1), to: minute(4)}).GetCause(); got != "e1 is down; later, w1 is isolated" {
		t.Errorf("got %q", got)
	}
}

func TestFailedRestartSaysNothingAboutDataOnceAFailoverHasSucceeded(t *testing.T) {
	r := &record{notices: []notice.Notice{
		{At: minute(1), Action: "restart", Result: "failed", DataLoss: notice.Unknown, DataLossDetail: "the primary has not recovered"},
		{At: minute(2), Action: "failover", Result: "succeeded", DataLoss: notice.None, DataLossDetail: "the standby was synchronous"},
	}}
	// A later move of a VM does not show what its guest lost in the restart.
	for driver, want := range map[string]string{"postgres": notice.None, "libvirt": notice.Unknown} {
		r.Group.Spec.Driver = driver
		if kind, detail := r.dataLoss(period{from: minute(0), to: minute(3)}); kind != want {
			t.Errorf("%s: %s: %s", driver, kind, detail)
		}
	}
}

func TestFaultOfAnotherHostBeginsItsOwnIncident(t *testing.T) {
	periods := []period{{minute(0), minute(1), opens}, {minute(2), minute(3), opens}, {minute(4), minute(5), opens}}
	got := merge(periods, hostFault{minute(2).Add(5 * time.Second), "b1"}, hostFault{minute(4), "b1"})
	if want := []period{{minute(0), minute(1), opens}, {minute(2), minute(5), opens}}; !slices.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}

func TestTimeBeforeTheFirstCountIsNoDowntime(t *testing.T) {
	all := counted(func(second int) served.Count {
		if second == 0 { // one request waits for a lost instance, and a new leader has no counts yet
			return served.Count{Waiting: 6 * time.Second}
		}
		return served.Count{Done: 10}
	})
	if len(all) > 0 && all[0].Downtime > time.Second {
		t.Errorf("got %+v", all)
	}
}

func TestDowntimeIsNotMeasuredIfCountsAreMissingBetweenOutages(t *testing.T) {
	outages := []served.Outage{{From: minute(1), To: minute(2), Downtime: time.Minute}}
	for name, c := range map[string]struct {
		in       Input
		measured bool
	}{
		"complete":           {Input{LeaderSince: minute(0)}, true},
		"silent router":      {Input{Uncounted: []served.Outage{{From: minute(3), To: minute(3)}}}, false},
		"election":           {Input{LeaderSince: minute(3)}, false},
		"both after its end": {Input{LeaderSince: minute(5), Uncounted: []served.Outage{{From: minute(6), To: minute(6)}}}, true},
	} {
		r := &record{Input: c.in, outages: outages}
		if got := r.summarize(period{from: minute(1), to: minute(4)}); (got.DowntimeSeconds != nil) != c.measured {
			t.Errorf("%s: %s", name, got.GetImpact())
		}
	}
}

// A leader whose clock is ahead stores an incident as final too early, and a later leader may learn of more trouble near its end.
func TestFinalIncidentDoesNotSwallowLaterTrouble(t *testing.T) {
	past := &forestallpb.Incident{Began: convert.Time(minute(0)), Ended: convert.Time(minute(1)), Cause: "the first fault"}
	r := &record{Input: Input{Now: minute(4)}, stored: []stored{{Final: true, incident: past}}}
	r.Group.CreatedAt = minute(0)
	r.periods = []period{{minute(0), minute(1).Add(time.Second), opens}, {minute(2), minute(3), opens}}
	r.addStored()
	var ends []time.Time
	for _, p := range merge(r.periods) {
		ends = append(ends, r.summarize(p).GetEnded().AsTime())
	}
	if !slices.Equal(ends, []time.Time{minute(1), minute(3)}) {
		t.Errorf("the incidents end at %v", ends)
	}
}
