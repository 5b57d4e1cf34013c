package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestReplicaListedInSpecIsAdoptedWithoutApproval(t *testing.T) {
	in := fixture.Base()
	in.Members = []situation.Member{fixture.ActiveMember("shop-1", "east", 20)}
	in.Members[0].Role, in.Members[0].Fenceable = forestall.RoleWriter, "the guardian"
	in.Spec.Driver, in.Spec.WriterPolicy, in.Spec.Policy.Autonomy = "postgres", forestall.Single, forestall.Recommend
	in.Spec.Standbys[0].When.Always = true
	in.Spec.Postgres = &forestall.PostgresSpec{
		Adopt:         &forestall.AdoptSpec{Node: in.Members[0].Node, DataDir: "/data"},
		AdoptReplicas: []forestall.AdoptSpec{{Node: "west-9", DataDir: "/data"}},
	}
	other := Decide(in)
	if other.Autonomy != forestall.Recommend {
		t.Errorf("a new copy needs consent, got %s: %s", other.Autonomy, other.Reason)
	}
	west := &in.Places[1]
	west.Nodes = append(west.Nodes, situation.NodeInfo{ID: "west-9", Slots: 4, Used: 3, Alive: true, Connected: true})
	if d := Decide(in); d.Operation != forestall.PreProvision || d.Node != "west-9" || d.Autonomy != forestall.Auto {
		t.Errorf("%s on %s (%s): %s", d.Operation, d.Node, d.Autonomy, d.Reason)
	}
}
