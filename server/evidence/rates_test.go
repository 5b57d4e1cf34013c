package evidence

import (
	"math"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestTrafficOfAllRoutersIsSummedAndExpires(t *testing.T) {
	r, now := new(resource), time.Unix(1e9, 0)
	s := &Store{resources: map[forestall.ResourceID]*resource{"shop-1": r}}
	before := forestall.EndpointStatus{Total: 5000}
	after := forestall.EndpointStatus{Total: 5100, Errors: 8, Failed: 2, Latency: forestall.LatencyCounts{0: 90, 7: 10}}
	var got Traffic
	for range 2 * rateSamples {
		now = now.Add(2 * time.Second)
		r.noteRates(before, after, now)
		r.noteRates(before, after, now)
		r.noteRates(after, forestall.EndpointStatus{}, now) // a router has restarted
		got = s.TakeTraffic(now)["shop-1"]
	}
	if got.Requests != 100 || got.Errors != 10 || math.Round(1000*got.Latency.Seconds()) != 96 {
		t.Errorf("%+v", got)
	}
	if left := s.TakeTraffic(now.Add(time.Hour)); len(left) > 0 {
		t.Errorf("an hour later: %+v", left)
	}
}
