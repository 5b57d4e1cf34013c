package evidence

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/scheduler"
)

func TestPoolThatStaysOnTheStandbyCompletesTheComparison(t *testing.T) {
	for tolerance, want := range map[time.Duration]bool{3 * time.Second: true, 20 * time.Second: false} {
		diverted, due := false, false
		play(t, func(s *service) { s.spec.Policy.OnFailure.Grace = forestall.Duration(tolerance) }, func(int) second {
			if diverted {
				return second{standbyServed: 4}
			}
			return second{failed: 4}
		}, func(_ int, s *Store, _ forestall.Health) {
			diverted = diverted || s.Diversion("shop").From != nil
			due = due || !s.resources["shop-1"].service.dueSince.IsZero()
		})
		if due != want {
			t.Errorf("tolerance %s: a repair became due: %t", tolerance, due)
		}
	}
}

func TestFailedComparisonIsRemembered(t *testing.T) {
	diverted := false
	play(t, nil, func(int) second {
		if diverted {
			return second{standbyErrors: 4}
		}
		return second{errors: 4}
	}, func(i int, s *Store, _ forestall.Health) {
		m := &s.resources["shop-1"].service
		if diverted = s.Diversion("shop").From != nil; i == 30 {
			m.trial.ended = m.trial.ended.Add(-time.Minute)
		}
		if !m.dueSince.IsZero() {
			t.Fatalf("a repair is due after %d s", i)
		}
	})
}

func TestTwoHungInstancesAreComparedWithTheStandby(t *testing.T) {
	for later := range 4 { // the seconds by which the second instance's loss is confirmed later
		s, g := newStore(t), &group{members: []forestall.ResourceID{"a", "b", "standby"}}
		hung := []*resource{{address: "a"}, {address: "b"}}
		standby := &resource{works: true, reach: reach{standsIn: true}}
		s.resources["a"], s.resources["b"], s.resources["standby"] = hung[0], hung[1], standby
		var waiting [2]int // a request is overdue a second after it was sent
		var compared [2]bool
		for i := range 20 {
			now, diverted := at(i), true
			for n, r := range hung {
				r.works, r.comparable, r.service.Recent, r.service.Outage = true, true, 1, time.Second
				if r.clients.lost += waiting[n]; waiting[n] > 0 {
					r.clients.lostAt = now
				}
				if i >= 1+n*later {
					r.service.Sum = trialAfter
				}
				compared[n] = s.compare(g, r, now) || compared[n]
			}
			for n, r := range hung {
				if waiting[n] = 0; !r.service.trial.diverts() {
					waiting[n], diverted = 1, false
				}
			}
			if diverted {
				standby.clients.done++
			}
		}
		if !compared[0] || !compared[1] {
			t.Errorf("%d s apart: the comparison shows the fault of each instance: %v", later, compared)
		}
	}
}

func TestTrialBeginsSoonerWhileAnotherInstanceServes(t *testing.T) {
	for name, c := range map[string]struct {
		respondedAt, lostSince time.Time
		want                   bool
	}{
		"it serves":    {respondedAt: at(1), want: true},
		"it is silent": {respondedAt: at(0)},
		"it loses too": {respondedAt: at(1), lostSince: at(0)},
	} {
		s, r, other := newStore(t), &resource{reach: reach{comparable: true}}, &resource{works: true, address: "b"}
		s.resources["a"], s.resources["b"] = r, other
		r.service.Account, r.clients.lostAt = served.Account{Since: at(0), LostAt: at(1), Outage: time.Second, Sum: time.Second}, at(1)
		other.clients.respondedAt, other.service.Since = c.respondedAt, c.lostSince
		if s.compare(&group{members: []forestall.ResourceID{"a", "b"}}, r, at(1)); r.service.trial.diverts() != c.want {
			t.Errorf("%s: diverted after a second: %t", name, !c.want)
		}
	}
}

func TestComparisonWaitsForTheNextRequest(t *testing.T) {
	for responds, want := range map[bool]bool{false: true, true: false} {
		s, r := newStore(t), &resource{reach: reach{comparable: true}}
		r.service.LostAt, r.service.trial = at(0), trial{began: at(0), ended: at(10), passed: true, done: -trialLosses}
		if r.service.Recent = 1; responds {
			r.clients.respondedAt = at(11)
		}
		s.compare(&group{}, r, at(12))
		if r.clients.lostAt = at(13); s.compare(&group{}, r, at(13)) != want {
			t.Errorf("the instance has responded since the trial: %t; its next loss confirms the trial: %t", responds, !want)
		}
	}
}

func TestFewAbandonedLongPollsAreNoOutage(t *testing.T) {
	r := &resource{}
	e := forestall.EndpointStatus{Served: 50}
	for i := range 20 {
		before, more := e, traffic.Counts{Total: 5}
		if e.Stalled += 5; i%3 == 2 {
			more.Failed, more.Unanswered, e.Stalled = 1, 1, e.Stalled-1
		}
		r.noteOutcomes("n1", &before, &e, &more, at(i))
	}
	if !r.clients.endedAt.IsZero() {
		t.Error("the overdue requests count as failed")
	}
}

func TestConnectionsThatWaitForAClientsLockAreNoPrediction(t *testing.T) {
	r, risks := &resource{}, []scheduler.Risk{{Series: "connections.used", Permille: 900}}
	r.service.blockedAt = at(0)
	if !r.onlySlow(risks, at(5)) || r.onlySlow(risks, at(60)) {
		t.Error("the risk must count again only after the lock")
	}
	if r.onlySlow(append(risks, scheduler.Risk{Series: "host.disk.used", Permille: 900}), at(5)) {
		t.Error("the lock hides a filling disk")
	}
}

// An agent reports only the latest result of a probe, so a node can take long to show that it has the loss too.
func TestPacketLossCountsFromItsFirstMeasurement(t *testing.T) {
	s := newStore(t)
	r := &resource{owner: "east-1", reach: reach{policy: forestall.OnFailure{Grace: forestall.Duration(20 * time.Second)}}}
	s.resources["shop-1"] = r
	seen := &scheduler.Observation{PassingFrom: []forestall.NodeID{"east-1", "east-2", "west-1"}}
	for i := range 16 {
		if r.link.miss("east-2", at(i)); i == 15 {
			r.link.miss("west-1", at(i))
		}
		s.DialedSome("shop-1", burst/2, burst, at(i))
		if s.measure("shop-1", r, seen, at(i)); i < 15 && r.service.Outage > 0 {
			t.Fatal("the loss counts although west-1 may not have it")
		}
	}
	if lost := r.service.Outage; lost < 10*time.Second || lost > 15*time.Second {
		t.Errorf("three quarters of 15 s count as %s", lost)
	}
}

func TestLostConnectionCountsAlthoughAPassHasReplacedIt(t *testing.T) {
	r := &resource{owner: "east-1"}
	r.noteProbe(&forestall.Evidence{Vantage: "west-1", Failure: forestall.ProbeReconnected}, &forestall.Evidence{}, at(1))
	if !r.link.inDoubt(at(2)) || r.link.missedAt["west-1"].IsZero() {
		t.Errorf("another node's lost connection is unknown: %+v", r.link)
	}
	if r.noteProbe(&forestall.Evidence{Vantage: "east-1", Failure: forestall.ProbeReconnected}, &forestall.Evidence{}, at(2)); r.link.inDoubt(at(3)) {
		t.Error("the link is in doubt, although the resource's own node could not connect either")
	}
}

func TestLuckyProbeDoesNotEndAPacketLoss(t *testing.T) {
	s, r := newStore(t), &resource{owner: "east-1"}
	s.resources["shop-1"], s.nodes["east-1"] = r, &node{}
	for i := range 10 {
		seen := &scheduler.Observation{FailingFrom: []forestall.NodeID{"east-2", "west-1"}, SilentSince: at(i)}
		if s.nodes["east-1"].reported = at(i); i%3 == 2 {
			seen.FailingFrom, seen.PassingFrom = seen.FailingFrom[:1], seen.FailingFrom[1:]
		}
		s.DialedSome("shop-1", burst/2, burst, at(i))
		s.measure("shop-1", r, seen, at(i))
	}
	if lost := r.service.Outage; lost < 7*time.Second {
		t.Errorf("9 s of heavy packet loss count as an outage of %s", lost)
	}
}

// The leader starts its frequent checks only when a probe has timed out and been reported.
func TestOutageThatOnlyTheLeaderSeesCountsFromItsLastConnection(t *testing.T) {
	for connected, want := range map[int]time.Duration{0: TTL, 18: 2 * time.Second} {
		s, r := newStore(t), &resource{owner: "east-1"}
		s.resources["shop-1"], s.nodes["east-1"] = r, &node{reported: at(20)}
		s.Dialed("shop-1", true, at(connected))
		s.Dialed("shop-1", false, at(20))
		if s.measure("shop-1", r, &scheduler.Observation{Inconclusive: "no device of the group responds"}, at(20)); r.service.Outage != want {
			t.Errorf("%d s after the last connection, %s are lost, want %s", 20-connected, r.service.Outage, want)
		}
	}
}

func TestInstanceHasTimeForItsBacklogAfterATransfer(t *testing.T) {
	for last, want := range map[int]bool{33: false, 60: true} {
		backlog := second{own: forestall.ProbeNoResponse, remote: forestall.ProbeNoResponse, connected: 4, failed: 4}
		transfer, failed := backlog, false
		transfer.advancing = 1
		play(t, func(s *service) { s.resources = s.resources[:1] }, func(i int) second {
			if i < 30 {
				return during(0, 0, second{connected: 1, served: 1}, transfer)(i)
			}
			return during(30, last, backlog, second{connected: 4, served: 4})(i)
		}, func(_ int, s *Store, h forestall.Health) {
			failed = failed || h == forestall.HealthFailed || !s.resources["shop-1"].service.dueSince.IsZero()
		})
		if failed != want {
			t.Errorf("requests are lost until %d s: a repair became due: %t", last, failed)
		}
	}
}

func TestRestartForgetsOnlyTheLossOfTheProcess(t *testing.T) {
	for linkAt, want := range map[time.Time]time.Duration{{}: 0, at(9): 9 * time.Second} {
		s, r := newStore(t), &resource{}
		s.resources["shop-1"], r.service.Tolerance, r.service.linkAt = r, 10*time.Second, linkAt
		r.service.Lose(1, 9*time.Second, at(9))
		if s.Restarted("shop-1", at(10)); r.service.Sum != want || r.service.Outage != 0 {
			t.Errorf("%+v, want the sum %s and no current outage", r.service.Account, want)
		}
	}
}

func TestToleratedStallsDoNotCountAgainstALowerTolerance(t *testing.T) {
	s, r := newStore(t), &resource{}
	r.service.Tolerance, r.policy.Grace = 30*time.Second, forestall.Duration(5*time.Second)
	r.service.Lose(1, 24*time.Second, at(0))
	s.measure("shop-1", r, &scheduler.Observation{}, at(20))
	if r.service.Lose(1, 4*time.Second, at(24)); r.service.Unreliable {
		t.Error("one stall within the new tolerance makes a repair due")
	}
}

func TestRestartKeepsTheTolerance(t *testing.T) {
	r := &resource{reach: reach{policy: forestall.OnFailure{Grace: forestall.Duration(10 * time.Second)}}}
	if r.restart(at(0)); r.tolerance() != 10*time.Second {
		t.Errorf("the link's outages are measured against %s until the next tick", r.tolerance())
	}
}

func TestClientsThatPileUpDuringANetworkStallHaveTimeToClear(t *testing.T) {
	for cleared, wantDue := range map[int]bool{16: false, 30: true} {
		s, g := newStore(t), &group{members: []forestall.ResourceID{"shop-1"}, lostAt: map[forestall.ResourceID]period{}}
		r := &resource{owner: "east-1", reach: reach{policy: forestall.OnFailure{Grace: forestall.Duration(10 * time.Second)}}}
		s.resources["shop-1"], s.nodes["east-1"], r.holdsData = r, &node{reported: at(-3)}, true
		due, both := false, []forestall.NodeID{"east-1", "west-1"}
		for i := range 40 {
			seen := &scheduler.Observation{FailingFrom: both[1:], Failure: forestall.ProbeNoConnection, SilentSince: at(0)}
			if i >= 8 { // a probe that finds a free connection then waits for its commit
				seen.FailingFrom, seen.Failure = both, []forestall.ProbeFailure{forestall.ProbeBusy, forestall.ProbeNoResponse}[i%2]
				s.nodes["east-1"].reported = at(i)
			}
			if i >= cleared {
				seen = &scheduler.Observation{PassingFrom: both, Commits: true}
			}
			s.observeService(g, "shop-1", r, seen, at(i))
			if due = due || !seen.Service.DueSince.IsZero(); i == 15 && !seen.Service.Down {
				t.Errorf("the outage is hidden: %+v", seen.Service)
			}
		}
		if due != wantDue {
			t.Errorf("all connections are used until %d s: a repair became due: %t", cleared, due)
		}
	}
}

func TestLoweredCPUQuotaOfADatabaseIsNoPrediction(t *testing.T) {
	for _, holdsData := range []bool{true, false} {
		r := &resource{reach: reach{holdsData: holdsData}}
		if got := r.onlySlow([]scheduler.Risk{{Series: "cpu.withheld", Permille: 990}}, at(100)); got != holdsData {
			t.Errorf("holds data: %t; only slow: %t", holdsData, got)
		}
	}
}

func TestSessionsThatPileUpInAStallAreNoRiskOfTheirOwn(t *testing.T) {
	risks := []scheduler.Risk{{Series: "probe.built_in", Permille: 950}, {Series: "connections.used", Permille: 500}}
	var stalled, loaded resource
	stalled.timedOutAt, loaded.loadedAt = at(100), at(100)
	if !stalled.onlySlow(risks, at(101)) || loaded.onlySlow(risks, at(101)) {
		t.Error("the connections are a symptom of a stall, and only of that")
	}
	for _, series := range []string{"threads.cgroup", "files.open"} {
		for _, stalled.holdsData = range []bool{true, false} {
			if risks[1].Series = series; stalled.onlySlow(risks, at(101)) != stalled.holdsData {
				t.Errorf("%s is a symptom of a database's stall, and may be a service's leak; database: %t", series, stalled.holdsData)
			}
		}
	}
}
