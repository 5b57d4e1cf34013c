package bubble

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
)

// TestRecoveryWithoutAHotStandby holds fixed scenarios to the oracle of TestGeneratedFleets.
func TestRecoveryWithoutAHotStandby(t *testing.T) {
	service := func(change func(*groupPlan)) groupPlan {
		g := groupPlan{GroupSpec: forestall.GroupSpec{
			Schema: forestall.SchemaGroup, ID: "shop", Kind: forestall.Service, Driver: "process", WriterPolicy: forestall.Multi, Home: "east",
			Process: &forestall.ProcessSpec{Command: []string{"/usr/bin/shop"}},
			Probes:  []forestall.ProbeSpec{{Name: "page", Type: "http", HTTP: &forestall.HTTPCheck{Path: "/"}}},
			Listen:  &forestall.ListenSpec{Address: "0.0.0.0:9000"},
			Policy:  forestall.Policy{Autonomy: forestall.Auto},
		}}
		change(&g)
		return g
	}
	solo := func(*groupPlan) {}
	cold := func(g *groupPlan) {
		g.Standbys = []forestall.StandbyRule{{Environment: "west", Tier: forestall.Cold, Count: 1, When: forestall.StandbyWhen{Always: true}}}
	}
	single := func(g *groupPlan) { g.WriterPolicy = forestall.Single }
	external := func(g *groupPlan) {
		g.Driver, g.Process, g.WriterPolicy, g.locations = "external", nil, forestall.Single, []string{"east-1"}
		g.External = &forestall.ExternalSpec{Endpoints: []forestall.ExternalEndpoint{{Name: "a", Node: "east-1", Address: "east-1:10000"}}}
	}
	for name, c := range map[string]struct {
		group func(*groupPlan)
		hosts int
		fault faultKind
	}{
		"cold standby":                    {cold, 1, environmentPower},
		"repeated crashes on one host":    {solo, 1, instanceCrashes},
		"repeated crashes with two hosts": {solo, 2, instanceCrashes},
		"hung service":                    {solo, 1, instanceHang},
		"hung single writer":              {single, 1, instanceHang},
		"lost host without a rule":        {solo, 2, hostPower},
		"external writer loses its lease": {external, 1, hostIsolation},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				check := newAvailabilityCheck(t, layout{environments: []string{"east", "west"}, hostsEach: c.hosts, groups: []groupPlan{service(c.group)}})
				check.run([]faultStep{{kind: c.fault, draw: 2, lasts: 10 * time.Second, await: true}})
			})
		})
	}
}
