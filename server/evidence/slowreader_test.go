package evidence

import (
	"maps"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

// A long list request reads its last groups seconds after it has read the clock.
func TestSlowReaderDoesNotRestartTheTolerance(t *testing.T) {
	s, err := NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	state, began := statetest.Build(t, statetest.Serving()...), statetest.Noon
	s.Tick(state, began)
	for now := began; now.Sub(began) < 6*time.Second; now = now.Add(time.Second) {
		s.Report("n1", now, []forestall.Evidence{{Resource: "shop-1", Signal: "probe.http", Value: 1, At: now, TTL: forestall.Duration(TTL)}}, nil, nil)
		s.View(state, began)
		s.Tick(state, began)
		if since := s.View(state, now).Seen["shop-1"].FailingSince; !since.Equal(began) {
			t.Fatalf("after %s, the probe has failed only for %s", now.Sub(began), now.Sub(since))
		}
	}
}

func TestReadingChangesNoObservation(t *testing.T) {
	read, unread := newStore(t), newStore(t)
	for i := 1; i < 30; i++ {
		fails := float64(i / 3 % 2)
		for _, s := range []*Store{read, unread} {
			report(s, "east-1", at(i), probe(at(i), fails))
		}
		read.View(shop, at(i))
		if i%4 != 0 {
			continue
		}
		read.Tick(shop, at(i))
		unread.Tick(shop, at(i))
		if diff := cmp.Diff(unread.View(shop, at(i)), read.View(shop, at(i))); diff != "" {
			t.Fatalf("after %d s (-unread +read):\n%s", i, diff)
		}
	}
}

// observeAndView is View after the part of a tick that does not score. It leaves out the nodes of which nothing is known.
func (s *Store) observeAndView(state State, now time.Time) scheduler.View {
	s.mu.Lock()
	for id := range s.groups {
		s.observeGroup(id, now)
	}
	s.mu.Unlock()
	v := s.View(state, now)
	maps.DeleteFunc(v.Nodes, func(_ forestall.NodeID, n scheduler.NodeObservation) bool { return n == scheduler.NodeObservation{} })
	return v
}
