package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestFailoverRequiresAgentThatCanRevokeLease(t *testing.T) {
	for name, c := range map[string]struct {
		from []forestall.ResourceID
		veto string
	}{
		"the writer needs a grant from the standby": {[]forestall.ResourceID{"shop-2"}, ""},
		"it needs none from outside its datacenter": {nil, guards.NameLeaseProof},
	} {
		in := fixture.SyncPair()
		in.Members[0].Health, in.Places[0].Nodes[0].Connected = forestall.HealthFailed, false
		in.Members[0].Seen = &situation.Observation{Running: "unknown", Silent: true, At: fixture.Noon, FailingFrom: []forestall.NodeID{"west-1"}}
		in.Federation = &situation.Federation{Automatic: true, Grants: &situation.Grants{Writer: "shop-1", From: c.from}}
		if d := Decide(in); FirstVeto(d) != c.veto || (d.Operation == forestall.Failover) != (c.veto == "") {
			t.Errorf("%s: %s", name, d.Reason)
		}
	}
}
