package evidence

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/demand"
)

// loaded returns a store whose group has an active instance a, a standby b and a replaced instance c.
func loaded() *Store {
	empty := forestall.Observed{Running: "yes", DataEmpty: true}
	a, b := &resource{observed: empty, works: true}, &resource{observed: empty, works: true}
	a.address, b.standsIn = "a:80", true
	return &Store{
		groups: map[forestall.GroupID]*group{"shop": {members: []forestall.ResourceID{"a", "b", "c"}}}, urgent: map[forestall.GroupID]bool{},
		resources: map[forestall.ResourceID]*resource{"a": a, "b": b, "c": {diverted: true}}, ticked: at(1),
	}
}

func TestStandbySharesTheLoadUnlessAnInstanceHasFiles(t *testing.T) {
	for _, c := range []struct{ files, scratch, want bool }{{false, false, true}, {true, false, false}, {true, true, true}} {
		s := loaded()
		s.resources["a"].observed.DataEmpty = !c.files
		s.NoteOverflow("shop", true, c.scratch, at(1))
		if d := s.Diversion("shop"); (d.From == nil && slices.Contains(d.Standbys, "b")) != c.want {
			t.Errorf("%+v: %+v", c, d)
		}
	}
}

func TestSaturationDoesNotExcuseAnInstanceFarBehindItsPeer(t *testing.T) {
	s := loaded()
	s.NoteLoad("shop", []demand.Instance{{ID: "a", Asked: 12, Done: 1}, {ID: "b", Asked: 12, Done: 10}}, demand.Pressure{Saturated: true}, at(1))
	if a, b := s.resources["a"].clients.requests.Overloaded(at(1)), s.resources["b"].clients.requests.Overloaded(at(1)); a || !b {
		t.Errorf("overloaded: a %t, b %t; want only b", a, b)
	}
}

func TestRequestsThatWaitForALinkOrAStandbyAreNoQueue(t *testing.T) {
	for name, fault := range map[string]func(*Store){
		"none": func(*Store) {},
		"link": func(s *Store) { s.resources["a"].service.linkAt = at(0) },
		"standby": func(s *Store) {
			s.groups["shop"].primary, s.groups["shop"].writtenAt = "a", at(1)
			s.resources["a"].observed.Data = &forestall.DataState{Waits: &forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"b"}}}
		},
	} {
		s := loaded()
		s.nodes = map[forestall.NodeID]*node{}
		fault(s)
		if sample, _ := s.TakeLoad("shop", []forestall.ResourceID{"a"}, at(1)); (len(sample.Instances) == 1) != (name == "none") {
			t.Errorf("%s: %+v", name, sample)
		}
		s.resources["a"].observed.Data = nil
		if sample, _ := s.TakeLoad("shop", []forestall.ResourceID{"a"}, at(4)); (len(sample.Instances) == 1) != (name == "none") {
			t.Errorf("the backlog after %s: %+v", name, sample)
		}
	}
}
