package bubble

import (
	"math/rand/v2"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const declaredDependency faultKind = "a group in depends_on is down, and waits for an operator"

// generateDependentIncident returns a service that fails because of the one on which it depends. No action can help it.
func generateDependentIncident(seed uint64) incident {
	r := rand.New(rand.NewPCG(seed, 102))
	in := incident{seed: seed, fault: declaredDependency, times: 1, lasts: secondsBetween(r, 30, 150), phase: time.Duration(r.IntN(3000)) * time.Millisecond}
	in.layout = layout{environments: []string{"east", "west"}, hostsEach: 1 + r.IntN(2), fenced: map[string]bool{}}
	for n := range 2 {
		g := in.generateGroup(r, n, "process")
		if g.Instances = 1; g.WriterPolicy == forestall.Multi {
			g.Listen.Protocol = oneOf(r, "", forestall.ProtocolHTTP)
		}
		g.Probes = []forestall.ProbeSpec{{Name: "page", Type: "http", HTTP: &forestall.HTTPCheck{Path: "/"}}}
		in.groups = append(in.groups, g)
	}
	in.groups[1].Home, in.groups[1].Standbys = in.groups[0].Home, in.groups[0].Standbys
	in.groups[0].DependsOn = []forestall.GroupID{in.groups[1].ID}
	return in
}
