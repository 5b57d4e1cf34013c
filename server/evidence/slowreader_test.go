package evidence

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/statetest"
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
