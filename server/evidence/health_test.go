package evidence

import (
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

// service is a multi-writer group with shop-1 active on n1, and the hot standby shop-2 on n2.
type service struct {
	state
	spec forestall.GroupSpec
}

func (s service) Groups() iter.Seq[forestall.Group] {
	return slices.Values([]forestall.Group{{Spec: s.spec}})
}

// second is what the agents see of shop-1 in one second. The zero value is an idle, healthy instance.
type second struct {
	own, remote forestall.ProbeFailure
	standby     forestall.ProbeFailure // of the probe of shop-2
	weakRemote  bool                   // n2 runs a TCP check instead of the declared probe
	progress    bool
	// Responses to clients, from shop-1 and from the standby.
	served, errors, standbyServed, standbyErrors uint64
	waiting                                      time.Duration
	connected, failed                            uint64 // connections to shop-1
	advancing                                    int
}

func everywhere(f forestall.ProbeFailure) second { return second{own: f, remote: f} }

// play reports 5 healthy seconds and then 60 s of a fault, and calls visit after each of those.
func play(t *testing.T, edit func(*service), fault func(i int) second, visit func(i int, s *Store, h forestall.Health)) {
	commands := statetest.Serving()
	put := commands[3].(fsm.PutGroup)
	put.Spec.Policy.OnFailure.Grace = forestall.Duration(8 * time.Second)
	commands[3] = put
	cluster := statetest.Build(t, commands...)
	group := service{spec: put.Spec}
	group.spec.Driver, group.spec.Process, group.spec.Policy.Autonomy = "process", &forestall.ProcessSpec{Command: []string{"app", "${address}"}}, forestall.Auto
	group.spec.Listen = &forestall.ListenSpec{Protocol: forestall.ProtocolHTTP}
	group.resources = append(cluster.ResourcesOf("shop"), forestall.Resource{ID: "shop-2", Node: "n2", Role: forestall.RoleStandby, Tier: forestall.Hot, Phase: forestall.Steady})
	if edit != nil {
		edit(&group)
	}
	s := newStore(t)
	s.Reset()
	s.Tick(group, statetest.Noon.Add(54*time.Second))
	active, standby := forestall.EndpointStatus{Resource: "shop-1", Served: 1}, forestall.EndpointStatus{Resource: "shop-2"}
	for i := -5; i < 60; i++ {
		now, is := statetest.Noon.Add(time.Minute+time.Duration(i)*time.Second), second{}
		if i >= 0 {
			is = fault(i)
		}
		result := func(id forestall.ResourceID, name string, f forestall.ProbeFailure) forestall.Evidence {
			e := forestall.Evidence{Resource: id, Signal: "probe." + name, Failure: f, At: now, TTL: ttl}
			if f == forestall.ProbeInconclusive {
				e.Signal += forestall.InconclusiveSuffix
			} else if f != "" {
				e.Value, e.PassedBefore = 1, true
			}
			return e
		}
		remote := result("shop-1", "page", is.remote)
		if fault(0).weakRemote {
			remote.Signal = "probe." + forestall.DefaultProbeName
		}
		active.Served, active.Errors, active.LongestWait = active.Served+is.served, active.Errors+is.errors, forestall.Duration(is.waiting)
		active.Total, active.Failed, active.Advancing = active.Total+is.connected, active.Failed+is.failed, is.advancing
		standby.Served, standby.Errors = standby.Served+is.standbyServed, standby.Errors+is.standbyErrors
		standby.Total = standby.Served + standby.Errors
		s.Report("n1", now, []forestall.Evidence{result("shop-1", "page", is.own)}, []forestall.Observed{{Resource: "shop-1", Running: "yes", Ready: true, Progress: is.progress, At: now}}, nil)
		s.Report("n2", now, []forestall.Evidence{remote, result("shop-2", "page", is.standby)}, []forestall.Observed{{Resource: "shop-2", Running: "yes", Ready: true, At: now}},
			[]forestall.RouterStatus{{Group: "shop", Endpoints: []forestall.EndpointStatus{active, standby}}})
		s.Tick(group, now)
		for _, c := range scheduler.Assess(cluster, s.View(group, now), now) {
			cluster, _, _ = cluster.Apply(cluster.Index()+1, fsm.Entry{At: now, Requests: []fsm.Request{{Actor: fsm.ActorLeader, Commands: []fsm.Command{c}}}})
		}
		if r, _ := cluster.Resource("shop-1"); i >= 0 {
			visit(i, s, r.Health)
		}
	}
}

func TestFullStandbyThatItsAgentCanQueryHasNotFailed(t *testing.T) {
	for failure, alive := range map[forestall.ProbeFailure]bool{forestall.ProbeBusy: true, forestall.ProbeNoResponse: false} {
		cluster := statetest.Build(t, statetest.Serving()...)
		standby := forestall.Resource{ID: "shop-2", Node: "n2", Role: forestall.RoleStandby, Tier: forestall.Hot, Phase: forestall.Steady}
		group := service{spec: statetest.Serving()[3].(fsm.PutGroup).Spec}
		group.resources = append(cluster.ResourcesOf("shop"), standby)
		s, now := newStore(t), statetest.Noon
		s.Reset()
		for range 20 {
			now = now.Add(time.Second)
			s.Tick(group, now)
			s.Report("n2", now, []forestall.Evidence{{Resource: "shop-2", Signal: "probe.page", Value: 1, Failure: failure, At: now, TTL: ttl}},
				[]forestall.Observed{{Resource: "shop-2", Running: "yes", Ready: true, At: now, Data: &forestall.DataState{Role: forestall.RoleStandby}}}, nil)
		}
		if seen := s.observeAndView(group, now).Seen["shop-2"]; seen.Serving != alive || len(seen.FailingFrom) == 0 {
			t.Errorf("%s: signs of life: %t; probes fail from %v", failure, seen.Serving, seen.FailingFrom)
		}
	}
}

func always(s second) func(int) second { return func(int) second { return s } }

// during returns inside for the seconds from first to last, and otherwise outside.
func during(first, last int, inside, outside second) func(int) second {
	return func(i int) second {
		if i >= first && i <= last {
			return inside
		}
		return outside
	}
}

func TestProofSilenceAndSignsOfLife(t *testing.T) {
	const never = -1
	const timeout, wrong = forestall.ProbeNoResponse, forestall.ProbeWrongResponse
	rareClients := func(i int) second {
		s := everywhere(forestall.ProbeBusy)
		if i%12 == 2 {
			s.served = 1
		}
		return s
	}
	blocked := func(i int) second {
		return second{own: timeout, remote: timeout, waiting: time.Duration(i+1) * time.Second}
	}
	for name, c := range map[string]struct {
		fault   func(int) second
		edit    func(*service)
		failsAt int
	}{
		"silence":                                    {fault: always(everywhere(timeout)), failsAt: 8},
		"a short stall":                              {fault: during(0, 7, everywhere(timeout), second{}), failsAt: never},
		"a short stall while one path is broken":     {fault: during(20, 26, everywhere(timeout), second{remote: forestall.ProbeNoConnection}), failsAt: never},
		"clients that give up on a firewalled node":  {fault: always(second{remote: forestall.ProbeNoConnection, connected: 1, failed: 1}), failsAt: never},
		"clients that cannot connect either":         {fault: always(second{remote: forestall.ProbeNoConnection, failed: 1}), failsAt: 9},
		"connections that carry no data":             {fault: always(second{remote: timeout, connected: 1, failed: 1}), failsAt: 9},
		"definite errors":                            {fault: always(everywhere(wrong)), failsAt: 3},
		"a closed port":                              {fault: always(everywhere(forestall.ProbeRefused)), failsAt: 3},
		"definite errors beside a passing TCP check": {fault: always(second{own: wrong, weakRemote: true}), failsAt: 3},
		"a hang beside a passing TCP check":          {fault: always(second{own: timeout, weakRemote: true}), failsAt: 18},
		"definite errors and background work":        {fault: always(second{own: wrong, remote: wrong, progress: true}), failsAt: 3},
		"errors for one node only":                   {fault: always(second{remote: wrong}), failsAt: never},
		"a failing check while clients are served":   {fault: always(second{own: wrong, remote: wrong, served: 3}), failsAt: never},
		"a failing check and some failing pages":     {fault: always(second{own: wrong, remote: wrong, served: 3, errors: 1}), failsAt: 3},
		"the same, which the standby shares":         {fault: always(second{own: wrong, remote: wrong, standby: wrong, served: 3, errors: 1}), failsAt: never},
		"an overload":                                {fault: always(second{own: timeout, remote: timeout, served: 3}), failsAt: never},
		"a busy check and rare clients":              {fault: rareClients, failsAt: never},
		"a busy check and no clients":                {fault: always(everywhere(forestall.ProbeBusy)), failsAt: 8},
		"rare progress":                              {fault: func(i int) second { return second{own: timeout, remote: timeout, progress: i%6 == 5} }, failsAt: never},
		"an overload that becomes a hang":            {fault: during(0, 20, second{own: timeout, remote: timeout, progress: true}, everywhere(timeout)), failsAt: 28},
		"a long request":                             {fault: blocked, failsAt: 30},
		"a long request without cover":               {fault: blocked, edit: func(s *service) { s.resources = s.resources[:1] }, failsAt: 10},
		"a hang whose clients give up":               {fault: always(second{own: timeout, remote: timeout, waiting: 2 * time.Second}), failsAt: 8},
		"a probe that turns out to be broken":        {fault: during(0, 5, everywhere(timeout), everywhere(forestall.ProbeInconclusive)), failsAt: never},
		"errors for clients that the standby serves": {fault: during(3, 5, second{standbyServed: 4}, second{errors: 4}), failsAt: 7},
		"a few errors":                               {fault: always(second{served: 19, errors: 1}), failsAt: never},
		"errors that the standby shares":             {fault: during(3, 5, second{standbyErrors: 4}, second{errors: 4}), failsAt: never},
	} {
		got := never
		play(t, c.edit, c.fault, func(i int, _ *Store, h forestall.Health) {
			if got == never && h == forestall.HealthFailed {
				got = i
			}
		})
		if got != c.failsAt {
			t.Errorf("%s: failed after %d s, want %d", name, got, c.failsAt)
		}
	}
}

func TestScoreOfAnOverloadIsNoPredictionUnlessAnotherRiskRemains(t *testing.T) {
	for _, leaks := range []bool{false, true} {
		s := newStore(t)
		for i := range 70 {
			found := []forestall.Evidence{probe(at(i), 0)}
			if i < 3 {
				found[0].Value, found[0].Failure = 1, forestall.ProbeNoResponse
			}
			if leaks {
				found = append(found, leak(at(i), 0.9))
			}
			report(s, "east-1", at(i), found...)
			s.Tick(shop, at(i))
			if got := s.observeAndView(shop, at(i)).Scores["shop-1"]; got.Slow != (!leaks && i < 63) {
				t.Fatalf("leak %t, after %d s: %+v", leaks, i, got)
			}
		}
	}
}

// The guardian kills a primary whose agent has been away for the tolerance. Only other nodes then see that.
func TestClosedPortIsProofOnceTheAgentIsSilent(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(0))
	for i := range 6 {
		e := probe(at(i), 1)
		e.Failure, e.PassedBefore = forestall.ProbeRefused, true
		report(s, "west-1", at(i), e)
		if seen := s.observeAndView(shop, at(i)).Seen["shop-1"]; seen.ErrorsSince.IsZero() != (i < 3) {
			t.Errorf("after %d s: errors since %s", i, seen.ErrorsSince)
		}
	}
}
