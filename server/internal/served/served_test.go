package served

import (
	"testing"
	"time"
)

func second(i int) time.Time { return time.Unix(1_800_000_000+int64(i), 0) }

func TestLostServiceAccumulatesUnlessItIsOccasional(t *testing.T) {
	stalls := func(length, every, times int) func(int) float64 {
		return func(i int) float64 {
			if i%every < length && i < every*times {
				return 1
			}
			return 0
		}
	}
	for name, c := range map[string]struct {
		lost   func(second int) float64
		within int // 0 if it never becomes unreliable
	}{
		"a flapping link":           {stalls(7, 11, 1000), 50},
		"three stalls in a row":     {stalls(9, 14, 3), 0},
		"three slow recoveries":     {stalls(11, 16, 3), 0},
		"a stall each minute":       {stalls(9, 60, 1000), 0},
		"one long outage":           {stalls(600, 3600, 1), 0},
		"a tenth of requests fails": {func(int) float64 { return 0.1 }, 0},
	} {
		a, after := Account{Tolerance: 10 * time.Second}, 0
		for i := 0; i < 3600 && after == 0; i++ {
			if a.Add(c.lost(i), second(i)); a.Unreliable {
				after = i
			}
		}
		if after > c.within || after == 0 && c.within > 0 {
			t.Errorf("%s: unreliable after %d s, want within %d", name, after, c.within)
		}
	}
}

func TestOverloadNeedsMoreDemandAtFullThroughput(t *testing.T) {
	for name, c := range map[string]struct {
		seconds [][3]int // sent, done and lost
		want    bool
	}{
		"load shedding":              {[][3]int{{60, 20, 40}, {60, 20, 40}}, true},
		"a queue that collapses":     {[][3]int{{60, 20, 0}, {60, 20, 0}, {60, 5, 20}, {60, 0, 60}, {60, 0, 60}}, true},
		"more demand that is served": {[][3]int{{60, 60, 0}, {60, 60, 0}}, false},
		"a hang behind static files": {[][3]int{{10, 2, 0}, {10, 2, 8}, {10, 2, 8}}, false},
		"a hang whose clients retry": {[][3]int{{10, 0, 5}, {20, 0, 10}, {40, 0, 30}}, false},
	} {
		var q Requests
		for i := -10; i < 0; i++ {
			q.Add(10, 10, 0, second(i))
		}
		for i, n := range c.seconds {
			q.Add(n[0], n[1], n[2], second(i))
		}
		if got := q.Overloaded(q.At); got != c.want {
			t.Errorf("%s: overloaded is %t", name, got)
		}
	}
}

func TestCollapseAboveTheLearnedCapacityIsOverloadForALimitedTime(t *testing.T) {
	var q Requests
	began := time.Unix(1000, 0)
	q.Add(10, 10, 0, began)
	for idle, want := range map[time.Duration]bool{2 * time.Minute: true, 11 * time.Minute: false} {
		now := began.Add(idle)
		q.NoteSaturation(true, now)
		if got := q.Overloaded(now); got != want || q.Overloaded(now.Add(knownFor)) {
			t.Errorf("after %s without a response: %t, want %t until the demand falls", idle, got, want)
		}
	}
}

func TestOneOutageIsEnoughToCompareMembersUnderAShortTolerance(t *testing.T) {
	a := Account{Tolerance: 2 * time.Second}
	if a.Lose(1, time.Minute, second(0)); a.Sum < 3*time.Second {
		t.Errorf("it has added %s", a.Sum)
	}
}
