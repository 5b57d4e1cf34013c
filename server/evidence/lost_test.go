package evidence

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestLostNodes(t *testing.T) {
	type period struct {
		seconds         int
		reporting, lost string // lost is checked at the end of the period
	}
	const all = "east-1 east-2 west-1"
	for name, periods := range map[string][]period{
		"short gap":      {{8, all, ""}, {3, "east-1 east-2", ""}, {1, all, ""}},
		"loss and back":  {{8, all, ""}, {4, "east-1 east-2", "west-1"}, {9, all, "west-1"}, {2, all, ""}},
		"flapping node":  {{8, all, ""}, {4, "east-1 east-2", "west-1"}, {8, all, "west-1"}, {4, "east-1 east-2", "west-1"}, {8, all, "west-1"}},
		"environment":    {{8, all, ""}, {4, "west-1", "east-1 east-2"}},
		"leader cut off": {{8, all, ""}, {60, "", ""}, {4, "east-1", ""}, {1, all, ""}},
		"lost in a gap":  {{8, all, ""}, {60, "", ""}, {7, "east-1 east-2", "west-1"}, {60, "", "west-1"}, {1, "east-1", "west-1"}},
		"new leader":     {{4, "east-1", ""}, {3, "east-1 east-2", "west-1"}},
	} {
		s, second, losses := newStore(t), 0, new(Losses)
		for i, p := range periods {
			var lost []forestall.NodeID
			for range p.seconds {
				second++
				for n := range strings.FieldsSeq(p.reporting) {
					report(s, forestall.NodeID(n), at(second))
				}
				lost = losses.Nodes(s, shop, at(second))
			}
			if got := fmt.Sprint(lost); got != "["+p.lost+"]" {
				t.Errorf("%s, period %d: lost %s, want [%s]", name, i, got, p.lost)
			}
		}
	}
}

func TestFirewalledProbingNodeCannotFailResourceThatLeaderReaches(t *testing.T) {
	service := state{resources: []forestall.Resource{{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleServing, Address: "shop:80"}}}
	for _, works := range []bool{true, false} {
		s := newStore(t)
		for i := range 16 {
			s.Tick(service, at(i))
			node, e := forestall.NodeID("east-1"), probe(at(i), 0)
			if i >= 4 {
				node, e.Value = "west-1", 1
			}
			e.Signal = "probe." + forestall.DefaultProbeName
			report(s, node, at(i), e)
			for id := range s.Dials(at(i)) {
				s.Dialed(id, works || i < 4, at(i).Add(time.Millisecond))
			}
		}
		if seen := s.observeAndView(service, at(15)).Seen["shop-1"]; (len(seen.FailingFrom) == 0) != works {
			t.Errorf("the service works: %v; failing from %v", works, seen.FailingFrom)
		}
	}
}

// listed is a state whose group has one external endpoint, monitored by east-1.
type listed struct{ state }

func (listed) Groups() iter.Seq[forestall.Group] {
	return slices.Values([]forestall.Group{{Spec: forestall.GroupSpec{ID: "shop", Kind: forestall.Service, Driver: "external", WriterPolicy: forestall.Multi}}})
}

func TestLossOfTheOnlyNodeThatReachesAnEndpointIsNoFailure(t *testing.T) {
	endpoint := listed{state{resources: []forestall.Resource{{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleServing, Address: "shop:80"}}}}
	for _, firewalled := range []bool{true, false} {
		s := newStore(t)
		for i := range 24 {
			s.Tick(endpoint, at(i))
			if i < 12 {
				s.Report("east-1", at(i), []forestall.Evidence{probe(at(i), 0)}, []forestall.Observed{{Resource: "shop-1", Running: "yes", Ready: true, At: at(i)}}, nil)
			}
			verdict := probe(at(i), 0)
			if firewalled || i >= 12 {
				verdict.Value = 1
			}
			report(s, "east-2", at(i), verdict)
			report(s, "west-1", at(i), verdict)
			s.observeAndView(endpoint, at(i))
		}
		if seen := s.observeAndView(endpoint, at(23)).Seen["shop-1"]; (len(seen.FailingFrom) == 0) != firewalled {
			t.Errorf("the other nodes are firewalled: %v; failing from %v", firewalled, seen.FailingFrom)
		}
	}
}
