package reconcile

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
)

func TestClientErrorsAreDetectedWhenDestinationHasAllTraffic(t *testing.T) {
	var commands []fsm.Command
	for _, c := range serving() {
		if g, ok := c.(fsm.PutGroup); ok {
			g.Spec.Listen = &forestall.ListenSpec{Address: ":80", Protocol: forestall.ProtocolHTTP}
			c = g
		}
		commands = append(commands, c)
	}
	commands = append(commands,
		fsm.StartOperation{Operation: forestall.Operation{ID: "more", Kind: forestall.PreProvision, Group: "shop", State: forestall.Running, Step: "first", RequestedBy: "ann"}},
		fsm.AddResource{Resource: forestall.Resource{ID: "shop-2", Group: "shop", Node: "e1", Tier: forestall.Hot}, Claim: "more"})
	s, results, _ := fsm.New().Apply(1, fsm.Entry{At: noon.Add(-time.Hour), Requests: []fsm.Request{{Actor: "ann", Commands: commands}}})
	if results[0].Err != nil {
		t.Fatal(results[0].Err)
	}
	type load struct{ requests, errors uint64 } // per second
	for name, c := range map[string]struct {
		source, early, late load // the source and the destination at 25 %, and the destination at 100 %
		fail                bool
		why                 string
	}{
		"every request fails":          {load{}, load{}, load{2, 2}, true, "client requests failed"},
		"errors begin under full load": {load{9000, 0}, load{3000, 0}, load{100, 10}, true, "client requests failed"},
		"no errors":                    {load{75, 0}, load{25, 0}, load{100, 0}, false, ""},
		"below max_errors":             {load{750, 0}, load{250, 0}, load{1000, 5}, false, ""},
		"as many errors as the source": {load{60, 12}, load{20, 4}, load{80, 16}, false, ""},
		"no traffic":                   {load{}, load{}, load{}, false, "no client request"},
	} {
		for _, kind := range []forestall.OperationKind{forestall.Rollout, forestall.Switchover} {
			seen, err := evidence.NewStore(prometheus.NewRegistry())
			if err != nil {
				t.Fatal(err)
			}
			l := New(Config{State: func() fsm.State { return s }, Seen: seen})
			op := forestall.Operation{ID: "move", Kind: kind, Group: "shop", Source: "shop-1", Destination: "shop-2"}
			src, dst := forestall.EndpointStatus{Resource: "shop-1"}, forestall.EndpointStatus{Resource: "shop-2"}
			var v forestall.Verdict
			for second := 0; second < 40 && v.Judgement != forestall.Fail; second++ {
				from, to := c.source, c.early
				if op.Step, op.Weight = "ramp-25", 25; second >= 30 {
					op.Step, op.Weight, from, to = "ramp-100", 100, load{}, c.late
				}
				src.Total, src.Errors = src.Total+from.requests, src.Errors+from.errors
				dst.Total, dst.Errors = dst.Total+to.requests, dst.Errors+to.errors
				now := noon.Add(time.Duration(second) * time.Second)
				seen.Tick(s, now)
				seen.Report("e1", now, nil, nil, []forestall.RouterStatus{{Group: "shop", Endpoints: []forestall.EndpointStatus{src, dst}}})
				v = l.verdict(s, op, &operation.View{}, now)
			}
			if (v.Judgement == forestall.Fail) != c.fail || !strings.Contains(v.Why, c.why) {
				t.Errorf("%s, %s: %s: %s", kind, name, v.Judgement, v.Why)
			}
		}
	}
}

func TestCanaryWithoutClientsIsUntestedOnlyIfTheOthersHaveSome(t *testing.T) {
	for name, c := range map[string]struct {
		src, dst forestall.EndpointStatus
		untested bool
	}{
		"an idle group":                {},
		"long-lived connections":       {src: forestall.EndpointStatus{Bytes: 9000}, untested: true},
		"requests for the old release": {src: forestall.EndpointStatus{Total: 3}, untested: true},
		"requests for both":            {src: forestall.EndpointStatus{Total: 3}, dst: forestall.EndpointStatus{Total: 1}},
	} {
		var clients clientChecks
		c.src.Resource, c.dst.Resource = "shop-1", "shop-2"
		st := forestall.RouterStatus{Endpoints: []forestall.EndpointStatus{c.src, c.dst}}
		seen := &operation.View{Routers: map[forestall.NodeID]forestall.RouterStatus{"e1": st}}
		clients.observe(forestall.Operation{Destination: "shop-2", Step: "ramp-25", Weight: 25}, traffic.Between(&forestall.RouterStatus{}, &st), seen, nil, noon)
		if v := clients.apply(forestall.Verdict{Judgement: forestall.Pass}, nil); v.Untested != c.untested {
			t.Errorf("%s: %+v", name, v)
		}
	}
}
