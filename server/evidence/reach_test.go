package evidence

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// pair is a PostgreSQL group with a primary on east-1 and a standby on west-1.
type pair struct{ state }

func (pair) Groups() iter.Seq[forestall.Group] {
	return slices.Values([]forestall.Group{{Spec: forestall.GroupSpec{ID: "shop", Kind: forestall.Database, Driver: "postgres", Listen: &forestall.ListenSpec{Protocol: forestall.ProtocolPostgres}}}})
}

func TestPrimaryReachabilityFromMultipleObservers(t *testing.T) {
	db := pair{state{resources: []forestall.Resource{
		{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleWriter, Address: "primary:5432"},
		{ID: "shop-2", Group: "shop", Node: "west-1", Role: forestall.RoleStandby},
	}}}
	// Each case lists the observers before and after a change: +x reaches the primary, -x fails
	// to reach it, and those not listed do not report.
	const two, three = "+east-1 +west-1 +leader +wal", "+east-1 +west-1 +east-2 +leader +wal"
	for name, c := range map[string]struct{ before, after, want string }{
		"host lost":                    {two, "-west-1", "[west-1] [the leader] unreachable"},
		"host lost, leader firewalled": {"+east-1 +west-1", "-west-1", "[west-1] [the leader] unreachable"},
		"only host lost":               {"+east-1 +leader", "", "[] [] unreachable"},
		"last host frozen":             {two, "-east-1 +leader +frozen", "[east-1] [its agent]"},
		"agent restarts":               {two, "+west-1 +leader +wal", "[] []"},
		"leader firewalled":            {"+east-1 +west-1", "+east-1 -west-1", "[west-1] []"},
		"unrelated node firewalled":    {two + " -east-2", "+east-1 -west-1 -east-2 +leader", "[west-1] []"},
		"two hosts partitioned":        {two, "+east-1 -west-1 +leader", "[west-1] []"},
		"partitioned, clients fail":    {two, "+east-1 -west-1 +leader -clients", "[west-1] [clients] unreachable isolated"},
		"partitioned, some are served": {two, "+east-1 -west-1 +leader -clients +clients", "[west-1] []"},
		"port blocked":                 {two, "+east-1 -west-1", "[west-1] [the leader] unreachable isolated"},
		"port blocked, also locally":   {two, "-east-1 -west-1", "[east-1 west-1] [the leader] unreachable isolated"},
		"only servers reach it":        {three, "+east-1 -west-1 -east-2 +leader", "[east-2 west-1] [] unreachable isolated"},
		"standby cut off":              {three, "+east-1 -west-1 +east-2", "[west-1] [the leader]"},
		"overloaded but replicating":   {three, "+east-1 -west-1 -east-2 +leader +wal", "[east-2 west-1] [] unreachable"},
		"out of connections":           {three, "-east-1 -west-1 -east-2 +leader", "[east-1 east-2 west-1] [] unreachable"},
	} {
		s := newStore(t)
		counts, got := map[string]uint64{}, ""
		for i := range 32 { // ends just after the second periodic TCP check
			now, facts := at(i), strings.Fields([]string{c.before, c.after}[i/16])
			for _, f := range facts {
				counts[f]++
			}
			s.Tick(db, now)
			observed := map[string][]forestall.Observed{
				"east-1": {{Resource: "shop-1", Running: "yes", Commits: true, At: now}},
				"west-1": {{Resource: "shop-2", Running: "yes", At: now, Data: &forestall.DataState{Received: forestall.Position{Timeline: 1, Offset: counts["+wal"]}}}},
			}
			if slices.Contains(facts, "+frozen") {
				observed["east-1"][0].Running = "unknown"
			}
			endpoints := map[string][]forestall.EndpointStatus{
				"east-1": {{Resource: "shop-1", Open: 3, Total: counts["+clients"]}}, "west-1": {{Resource: "shop-1", Failed: counts["-clients"]}},
			}
			for _, f := range facts {
				if node := f[1:]; strings.Contains(node, "-") {
					e := probe(now, float64(strings.IndexByte("+-", f[0])))
					e.Signal = "probe." + forestall.DefaultProbeName
					s.Report(forestall.NodeID(node), now, []forestall.Evidence{e}, observed[node], []forestall.RouterStatus{{Group: "shop", Endpoints: endpoints[node]}})
				}
			}
			for id := range s.Dials(now) {
				s.Dialed(id, slices.Contains(facts, "+leader"), now)
			}
			seen := s.observeAndView(db, now).Seen["shop-1"]
			if got = fmt.Sprint(seen.FailingFrom, seen.Confirmed); seen.Unreachable {
				got += " unreachable"
			}
			if seen.Isolated {
				got += " isolated"
			}
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestResourceThatRecoversIsNotIsolated(t *testing.T) {
	t.Run("after an overload", func(t *testing.T) { checkRecoveryIsNoIsolation(t, true) })
	t.Run("after a pause or a guest's reboot", func(t *testing.T) { checkRecoveryIsNoIsolation(t, false) })
}

func checkRecoveryIsNoIsolation(t *testing.T, commits bool) {
	db := pair{state{resources: []forestall.Resource{
		{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleWriter, Address: "primary:5432"},
		{ID: "shop-2", Group: "shop", Node: "west-1", Role: forestall.RoleStandby},
	}}}
	s := newStore(t)
	for i := range 40 {
		now := at(i)
		s.Tick(db, now)
		for node, recovers := range map[forestall.NodeID]int{"east-1": 30, "west-1": 32, "east-2": 32} {
			e := probe(now, 0)
			if i >= 10 && i < recovers {
				e = probe(now, 1)
			}
			e.Signal = "probe." + forestall.DefaultProbeName
			observed := map[forestall.NodeID][]forestall.Observed{"east-1": {{Resource: "shop-1", Running: "yes", Commits: commits, At: now}}}
			s.Report(node, now, []forestall.Evidence{e}, observed[node], nil)
		}
		for id := range s.Dials(now) {
			s.Dialed(id, true, now)
		}
		if seen := s.observeAndView(db, now).Seen["shop-1"]; seen.Isolated {
			t.Fatalf("after %d s: %+v", i, seen)
		}
	}
}

func TestAgentRestartDoesNotConfirmProbeThatNeverPassed(t *testing.T) {
	s := newStore(t)
	for i := range 16 {
		if i < 8 {
			report(s, "east-1", at(i), probe(at(i), 0))
		}
		report(s, "west-1", at(i), probe(at(i), 1))
		if seen := s.observeAndView(shop, at(i)).Seen["shop-1"]; seen.Confirmed != nil {
			t.Fatalf("after %d s: %+v", i, seen)
		}
	}
}

func TestStandbyBehindFirewallIsBlocked(t *testing.T) {
	db := pair{state{resources: []forestall.Resource{
		{ID: "shop-1", Group: "shop", Node: "west-1", Role: forestall.RoleStandby, Address: "standby:5432"},
		{ID: "shop-2", Group: "shop", Node: "east-1", Role: forestall.RoleWriter},
	}}}
	// Each case lists the nodes whose probes of the standby pass (+) or cannot connect (-), before and after a change.
	const open, closed = "+west-1 +east-1 +east-2", "+west-1 -east-1 -east-2"
	for name, c := range map[string]struct {
		before, after string
		seconds       int
		want          string
	}{
		"from the start":   {closed, closed, 15, "[east-1 east-2]"},
		"added later":      {open, closed, 15, "[east-1 east-2]"},
		"a short outage":   {open, closed, 1, "[]"},
		"removed":          {closed, open, 1, "[]"},
		"one node reaches": {open, "+west-1 -east-1 +east-2", 15, "[east-1]"},
		"it is down":       {open, "-west-1 -east-1 -east-2", 15, "[]"},
	} {
		s, got := newStore(t), ""
		for i := range 15 + c.seconds {
			s.Tick(db, at(i))
			for _, f := range strings.Fields([]string{c.before, c.after}[i/15]) {
				e := probe(at(i), float64(strings.IndexByte("+-", f[0])))
				if e.Signal = "probe." + forestall.DefaultProbeName; e.Value > 0 {
					e.Failure = forestall.ProbeNoConnection
				}
				s.Report(forestall.NodeID(f[1:]), at(i), []forestall.Evidence{e}, nil, nil)
			}
			got = fmt.Sprint(s.observeAndView(db, at(i)).Seen["shop-1"].BlockedFrom)
		}
		if got != c.want {
			t.Errorf("%s: blocked from %s, want %s", name, got, c.want)
		}
	}
}

func TestFirewalledNodeDoesNotFailStandbyWithoutPrimary(t *testing.T) {
	db := pair{state{resources: []forestall.Resource{{ID: "shop-1", Group: "shop", Node: "west-1", Role: forestall.RoleStandby, Address: "standby:5432"}}}}
	s := newStore(t)
	for i := range 10 {
		s.Tick(db, at(i))
		for _, node := range []forestall.NodeID{"west-1", "east-2"} {
			e := probe(at(i), 0)
			switch {
			case i < 5:
			case node == "west-1": // it has no primary to replicate from
				e.Signal, e.Failure = e.Signal+forestall.InconclusiveSuffix, forestall.ProbeInconclusive
			default:
				e.Value, e.Failure = 1, forestall.ProbeNoConnection
			}
			observed := map[forestall.NodeID][]forestall.Observed{"west-1": {{Resource: "shop-1", Running: "yes", At: at(i)}}}
			s.Report(node, at(i), []forestall.Evidence{e}, observed[node], nil)
		}
	}
	seen := s.observeAndView(db, at(9)).Seen["shop-1"]
	if c := facts.ConditionOf(&db.resources[0], true, &seen, at(9)); c.Reach != facts.PartlyReachable {
		t.Errorf("reach %v, so a failover would be blocked: %+v", c.Reach, seen)
	}
}
