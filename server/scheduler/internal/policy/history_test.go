package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestIdleResourceDoesNotDelayAMissingInstance(t *testing.T) {
	for name, change := range map[string]func(*situation.Member){
		"standby": func(*situation.Member) {},
		"provisioning": func(m *situation.Member) {
			m.Role, m.Phase, m.Claim = forestall.RoleNone, forestall.Provisioning, "op-0"
		},
		"unready": func(m *situation.Member) { m.Role, m.Phase = forestall.RoleNone, forestall.Provisioning },
		"failed":  func(m *situation.Member) { m.Health = forestall.HealthFailed },
	} {
		in := fixture.Base()
		fixture.LowerScore(&in)
		in.Spec.Instances, in.Spec.Standbys, in.Members = 2, nil, in.Members[:1]
		m := fixture.StandbyMember("shop-3", "east")
		change(&m)
		in.Members = append(in.Members, m)
		if d := Decide(in); d.Class != "place" || d.Operation != forestall.PreProvision {
			t.Errorf("%s: %s %s: %s", name, d.Class, d.Operation, d.Reason)
		}
	}
}

func TestBlockedPlacementDoesNotBlockOtherOperations(t *testing.T) {
	in := fixture.Situations[forestall.Deprovision]() // has a surplus standby
	in.Spec.Instances, in.Places[0].Nodes[0].Connected = 2, false
	if d := Decide(in); d.Operation != forestall.Deprovision {
		t.Errorf("%s: %s", d.Class, d.Reason)
	}
	in.Members = in.Members[:1]
	if d := Decide(in); d.Class != "place" || d.Operation != "" || d.Vetoed() == nil {
		t.Errorf("no other rule acts, so the vetoed placement must be returned: %s: %s", d.Class, d.Reason)
	}
}
