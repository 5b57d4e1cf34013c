package scheduler

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestPlacementAvoidsRiskyNodes(t *testing.T) {
	for _, tt := range []struct {
		west1, west2, north int
		want                forestall.NodeID
		reason              string
	}{
		{19, 0, 0, "west-1", ""},
		{20, 0, 0, "west-2", "avoiding west-1"},
		{95, 30, 0, "north-1", ""},
		{95, 30, 30, "west-2", "no safer node"},
	} {
		site := func(id forestall.NodeID, risk int) situation.NodeInfo {
			return situation.NodeInfo{ID: id, Slots: 4, Alive: true, Connected: true, Risk: fleet.PlacementRisk(risk)}
		}
		in := fixture.Base()
		in.Members = in.Members[:1]
		in.Spec.Standbys = append(in.Spec.Standbys, forestall.StandbyRule{Environment: "north", Tier: forestall.Hot, Count: 1})
		in.Places[1].Nodes = []situation.NodeInfo{site("west-1", tt.west1), site("west-2", tt.west2)}
		in.Places = []situation.EnvironmentInfo{in.Places[0], {Environment: forestall.Environment{ID: "north"}, Nodes: []situation.NodeInfo{site("north-1", tt.north)}}, in.Places[1]}
		if d := policy.Decide(in); d.Operation != forestall.PreProvision || d.Node != tt.want || !strings.Contains(d.Reason, tt.reason) {
			t.Errorf("%+v: %s on %s: %s", tt, d.Operation, d.Node, d.Reason)
		}
	}
}
