package operation

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestFailuresThatEveryInstanceHasDoNotRollBackAMove(t *testing.T) {
	for name, c := range map[string]struct {
		source, destination forestall.EndpointStatus
		rolledBack          bool
	}{
		"only the destination fails":       {forestall.EndpointStatus{Total: 1000}, forestall.EndpointStatus{Total: 100, Failed: 3}, true},
		"long polls time out everywhere":   {forestall.EndpointStatus{Total: 1000, Failed: 300}, forestall.EndpointStatus{Total: 10, Failed: 5}, false},
		"the destination refuses them all": {forestall.EndpointStatus{Total: 1000, Failed: 300}, forestall.EndpointStatus{Failed: 10}, true},
	} {
		c.source.Resource, c.destination.Resource = "shop-1", "shop-2"
		r := run{spec: forestall.GroupSpec{}.WithDefaults(), dst: forestall.Resource{ID: "shop-2"}, v: View{
			Connected: map[forestall.NodeID]bool{"e1": true},
			Routers:   map[forestall.NodeID]forestall.RouterStatus{"e1": {Endpoints: []forestall.EndpointStatus{c.source, c.destination}}},
		}}
		if why := r.destinationProblem(); (why != "") != c.rolledBack {
			t.Errorf("%s: %q", name, why)
		}
	}
}
