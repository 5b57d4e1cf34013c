package evidence

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
)

// needlessAt are the needless moves at 20, 60 and 90 percent.
func needlessAt(c *calls) [3]int {
	return [3]int{c.at[3].needless, c.at[11].needless, c.at[17].needless}
}

func TestAMoveThatNoFailureFollowedIsNeedless(t *testing.T) {
	const horizon, cool = 10 * time.Minute, time.Hour
	type seen struct {
		called int
		fails  bool
	}
	for _, x := range []struct {
		what string
		at   func(minute int) seen
		want [3]int
	}{
		{"calm", func(int) seen { return seen{} }, [3]int{}},
		{"one alarm", func(m int) seen { return seen{called: 70 * (m / 30 % 10 / 9)} }, [3]int{1, 1, 0}},
		{"an alarm, and the failure", func(m int) seen { return seen{called: 95 * (m / 100), fails: m >= 105} }, [3]int{}},
		{"the failure first", func(m int) seen { return seen{called: 95 * (m / 100), fails: m >= 100} }, [3]int{}},
		{"an alarm, and a failure much later", func(m int) seen { return seen{called: 95 * (m / 100), fails: m >= 150} }, [3]int{1, 1, 1}},
		{"an alarm that stays", func(int) seen { return seen{called: 60} }, [3]int{5, 5, 0}}, // one in each cool-down
	} {
		c := new(calls)
		for m := range 295 {
			now := noon.Add(time.Duration(m) * time.Minute)
			s := x.at(m)
			l := look{id: "r", called: s.called, horizon: horizon, coolDown: cool}
			if s.fails {
				l.failed = now
			}
			c.observe(l, now)
			c.observe(look{id: "standby", horizon: horizon, coolDown: cool}, now)
		}
		if got := needlessAt(c); got != x.want {
			t.Errorf("%s: %v needless moves at 20, 60 and 90 %%, want %v", x.what, got, x.want)
		}
	}
}

func TestAScoreCallsWhereThePlannerWouldMove(t *testing.T) {
	of := forestall.Suspicion{K: 3, M: 5}
	for _, x := range []struct {
		recent []int // newest first
		cause  forestall.CauseClass
		want   int
	}{
		{[]int{900, 800, 700, 100, 100}, forestall.CauseHost, 70},
		{[]int{650, 800, 700, 900, 100, 990}, forestall.CauseHost, 65}, // the newest is lower, the sixth too old
		{[]int{100, 900, 900, 900, 900}, forestall.CauseHost, 10},      // it has passed
		{[]int{900, 900}, forestall.CauseHost, 0},
		{[]int{900, 900, 900}, forestall.CauseWorkload, 0}, // which a move would spread
	} {
		r := &resource{recent: slices.Clone(x.recent), report: consolidate.Report{Score: forestall.FailureScore{Cause: x.cause}}}
		if got := calledAt(r, of); got != x.want || !slices.Equal(r.recent, x.recent) {
			t.Errorf("%v by the %s: called at %d, want %d", x.recent, x.cause, got, x.want)
		}
	}
}

func TestAGroupsNeedlessMovesAreCountedByItsScores(t *testing.T) {
	s := newStore(t)
	at80 := func(now time.Time) int {
		for _, m := range s.FalsePositiveMoves("shop", now).At {
			if m.Percent == 80 {
				return m.Moves
			}
		}
		return -1
	}
	now := noon
	for i := range 1000 { // a leak that ended by itself
		now = at(i + 1)
		p := 0.01
		if i < 20 {
			p = 0.99
		}
		report(s, "east-1", now, leak(now, p), probe(now, 0))
		s.Tick(shop, now)
		if i == 30 && at80(now) != 0 {
			t.Error("counted as needless before the horizon ended")
		}
	}
	if n := at80(now); n != 1 || s.FalsePositiveMoves("shop", now).Watched.D() < 900*time.Second {
		t.Errorf("%d needless moves at 80 %%: %+v", n, s.FalsePositiveMoves("shop", now))
	}
	s.Reset()
	if n := s.FalsePositiveMoves("shop", now); len(n.At) != 0 {
		t.Errorf("a new leader knows %+v", n)
	}
}
