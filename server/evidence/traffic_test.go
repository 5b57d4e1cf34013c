package evidence

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

func TestOnlyUnchangedRouterCountsAsNoTraffic(t *testing.T) {
	for name, second := range map[string]forestall.RouterStatus{
		"unchanged":   {Asked: 7},
		"request":     {Asked: 8},
		"restart":     {Asked: 1},
		"stream":      {Asked: 7, Endpoints: []forestall.EndpointStatus{{Open: 1}}},
		"queued":      {Asked: 7, Waiting: 1},
		"integration": {Asked: 7, Unchecked: []string{"DNS"}},
	} {
		s, err := NewStore(prometheus.NewRegistry())
		if err != nil {
			t.Fatal(err)
		}
		first, want := time.Unix(100, 0), time.Unix(101, 0)
		second.Group = "shop"
		s.Report("east-1", first, nil, nil, []forestall.RouterStatus{{Group: "shop", Asked: 7}})
		s.Report("east-1", want, nil, nil, []forestall.RouterStatus{second})
		if name == "unchanged" {
			want = first
		}
		if got := s.LastTraffic("shop"); !got.Equal(want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestIdleHTTPConnectionsOfATCPRouteAreNoTraffic(t *testing.T) {
	for name, c := range map[string]struct {
		before, after uint64 // served requests
		active        bool
	}{
		"another protocol, whose traffic is not visible": {0, 0, true},
		"further requests": {5, 6, true},
		"no further request, as from a client that is cut off": {5, 5, false},
	} {
		s, r := newStore(t), &resource{}
		s.resources["shop-1"] = r
		status := func(served uint64) forestall.RouterStatus {
			return forestall.RouterStatus{Group: "shop", Endpoints: []forestall.EndpointStatus{{Resource: "shop-1", Open: 2, Total: 2, Served: served}}}
		}
		s.routers["shop"] = map[forestall.NodeID]forestall.RouterStatus{"n1": status(c.before)}
		s.noteTraffic("n1", new(status(c.after)), at(1))
		if active := !r.clients.activeAt.IsZero(); active != c.active {
			t.Errorf("%s: active is %t", name, active)
		}
	}
}

func TestRequestThatAwaitsItsResponseIsTraffic(t *testing.T) {
	s, r := newStore(t), &resource{}
	s.resources["shop-1"] = r
	status := forestall.RouterStatus{Group: "shop", Endpoints: []forestall.EndpointStatus{{Resource: "shop-1", Open: 1, Served: 5, LongestWait: 1}}}
	s.routers["shop"] = map[forestall.NodeID]forestall.RouterStatus{"n1": status}
	if s.noteTraffic("n1", new(status), at(1)); r.clients.activeAt.IsZero() {
		t.Error("the connection counts as idle")
	}
}

func TestStalledDatabaseConnectionsOfATCPRouteAreNoTraffic(t *testing.T) {
	for name, c := range map[string]struct {
		latency      forestall.LatencyCounts
		integrations []string
		bytes        uint64
		active       bool
	}{
		"commits wait, and the clients are cut off": {latency: forestall.LatencyCounts{2}},
		"data flows":                   {latency: forestall.LatencyCounts{2}, bytes: 100, active: true},
		"router of an earlier release": {active: true},
		"integration":                  {latency: forestall.LatencyCounts{2}, integrations: []string{"HAProxy backend orders"}, active: true},
	} {
		s, r := newStore(t), &resource{}
		s.resources["orders-1"], r.holdsData = r, true
		status := func(bytes uint64) forestall.RouterStatus {
			return forestall.RouterStatus{Group: "orders", Unchecked: c.integrations, Endpoints: []forestall.EndpointStatus{
				{Resource: "orders-1", Open: 2, Total: 2, Bytes: bytes, Latency: c.latency, LongestWait: 1},
			}}
		}
		s.routers["orders"] = map[forestall.NodeID]forestall.RouterStatus{"n1": status(0)}
		s.noteTraffic("n1", new(status(c.bytes)), at(1))
		if active := !r.clients.activeAt.IsZero(); active != c.active {
			t.Errorf("%s: active is %t", name, active)
		}
	}
}

func TestFailedLoginsDoNotHideTheOpenSessionsOfADatabase(t *testing.T) {
	s, r := newStore(t), &resource{}
	s.resources["orders-1"], r.holdsData = r, true
	s.routers["orders"] = map[forestall.NodeID]forestall.RouterStatus{"n1": {}}
	full := forestall.EndpointStatus{Resource: "orders-1", Open: 2, Total: 12, Bytes: 900, Errors: 9, Failed: 1, Unanswered: 1}
	s.noteTraffic("n1", &forestall.RouterStatus{Group: "orders", Endpoints: []forestall.EndpointStatus{full}}, at(1))
	if c := r.clients; c.activeAt.IsZero() || !c.failedAt.IsZero() || !c.lastError.IsZero() {
		t.Errorf("%+v", c)
	}
}
