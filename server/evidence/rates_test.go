package evidence

import (
	"math"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

func TestTrafficOfAllRoutersIsSummedAndExpires(t *testing.T) {
	s, err := NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	s.resources["shop-1"], s.groupOf["shop-1"], s.groups["shop"] = new(resource), "shop", new(group)
	now, got := time.Unix(1e9, 0), Traffic{}
	for i := range uint64(2 * rateSamples) {
		now = now.Add(2 * time.Second)
		for node, n := range map[forestall.NodeID]uint64{"old": 5000 + i, "new": i, "restarting": 100 - i} {
			e := forestall.EndpointStatus{Resource: "shop-1", Total: 103 * n, Errors: 11 * n, Failed: 2 * n, Retried: 3 * n, Unanswered: n, Stalled: 1}
			e.Latency[0], e.Latency[7] = 90*n, 10*n
			s.Report(node, now, nil, nil, []forestall.RouterStatus{{Group: "shop", Asked: 107 * n, Refused: 7 * n, Endpoints: []forestall.EndpointStatus{e}}})
		}
		got = s.TakeTraffic(now)["shop-1"]
	}
	if refused := s.RefusalRates(now)["shop"]; refused != 5 || got.Unanswered != 1 {
		t.Errorf("%v refusals a second, and %+v", refused, got)
	}
	if got.Requests != 100 || got.Errors != 10 || math.Round(1000*got.Latency.Seconds()) != 96 {
		t.Errorf("%+v", got)
	}
	if left := s.TakeTraffic(now.Add(time.Hour)); len(left) > 0 {
		t.Errorf("an hour later: %+v", left)
	}
}
