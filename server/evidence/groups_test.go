package evidence

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
)

func TestFormerAddressAffectsOnlyItsOwnGroup(t *testing.T) {
	s, err := NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	const reused = "10.0.0.1:5432"
	s.setMembers("a", []forestall.Resource{{ID: "a-1", Role: forestall.RoleNone, Address: reused}, {ID: "a-2", Role: forestall.RoleStandby}})
	s.setMembers("b", []forestall.Resource{{ID: "b-1", Role: forestall.RoleWriter, Address: reused}, {ID: "b-2", Role: forestall.RoleStandby}})
	for standby, want := range map[forestall.ResourceID]bool{"a-2": false, "b-2": true} {
		o := s.follows(forestall.Observed{Resource: standby, Ready: true, Data: &forestall.DataState{Role: forestall.RoleStandby, Source: reused}})
		if o.Ready != want {
			t.Errorf("%s: ready %t (%s), want %t", standby, o.Ready, o.ReadyWhy, want)
		}
	}
}
