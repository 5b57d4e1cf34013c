package evidence

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/internal/facts"
)

func TestSessionsThatWaitForAFaultyInstanceAreAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		fault        func(*resource)
		waited, want time.Duration
	}{
		"a blocking call":                {func(*resource) {}, 9 * time.Second, 0},
		"probes fail":                    {func(r *resource) { r.service.Lose(1, 8*time.Second, noon) }, 9 * time.Second, 9 * time.Second},
		"a blocking call meets a fault":  {func(r *resource) { r.service.Lose(1, 2*time.Second, noon) }, time.Hour, 2*time.Second + reportTimeout},
		"the database counts lock waits": {func(r *resource) { r.stamped.seen.LostStatements = "sessions wait" }, 17 * time.Second, 17 * time.Second},
	} {
		s, r := newStore(t), &resource{}
		r.service.Tolerance = 10 * time.Second
		c.fault(r)
		s.resources["db-1"], s.nodes["app"] = r, &node{reported: noon}
		s.routers["db"] = map[forestall.NodeID]forestall.RouterStatus{
			"app": {Endpoints: []forestall.EndpointStatus{{Resource: "db-1", LongestWait: forestall.Duration(c.waited)}}},
		}
		if got := s.count("db", traffic.Group{}, noon).Waiting; got != c.want {
			t.Errorf("%s: the clients have waited for %s, want %s", name, got, c.want)
		}
	}
}

// The wait of a new primary for its standby can begin and end between two counts.
func TestBriefWaitForAStandbyLeavesTheNextCountUnproven(t *testing.T) {
	s, began := newStore(t), noon.Add(time.Minute)
	r := s.resources["shop-1"]
	r.address = "192.0.2.1:5432"
	for _, waits := range []*forestall.SyncSet{{K: 1, Members: []forestall.ResourceID{"shop-2"}}, nil} {
		r.observed = forestall.Observed{At: began, Running: "yes", Data: &forestall.DataState{Waits: waits}}
		s.observe(s.groups["shop"], "shop-1", r, &facts.Observation{At: began, Running: "yes"}, began)
	}
	for after, want := range map[time.Duration]bool{1900 * time.Millisecond: true, 3 * time.Second: false} {
		if got := s.count("shop", traffic.Group{}, began.Add(after)).Unproven; got != want {
			t.Errorf("after %s, unproven: %t", after, got)
		}
	}
}

func TestFailuresBeforeAnElectionAreAPartialOutage(t *testing.T) {
	s := newStore(t)
	for second := range 3 {
		st := forestall.RouterStatus{Group: "shop", Asked: 1000, Refused: 90, Unreported: 80}
		s.Report("east-1", noon.Add(time.Duration(second)*time.Second), nil, nil, []forestall.RouterStatus{st})
	}
	if got, _ := s.Outages("shop"); len(got) != 1 || got[0].Failed != 80 || !got[0].Partial || got[0].Open {
		t.Errorf("%+v", got)
	}
	if got := s.Present("shop"); got.FailedShare > 0 || !got.DownSince.IsZero() {
		t.Errorf("they count as current: %+v", got)
	}
}
