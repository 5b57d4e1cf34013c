package bubble

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// watchedPair is a group with the active member a and the standby b.
type watchedPair struct {
	*simulatedFleet
	a, b forestall.ResourceID
}

// startEndpoints starts a fleet with a group of two external endpoints in west, on hosts
// without an agent. The group's home environment is east.
func startEndpoints(t *testing.T, edit func(*groupPlan)) watchedPair {
	g := groupPlan{locations: []string{applianceOf("west"), applianceOf("west")}, GroupSpec: forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: "web", Kind: forestall.Service, Driver: "external", WriterPolicy: forestall.Multi, Home: "east",
		External: &forestall.ExternalSpec{Endpoints: []forestall.ExternalEndpoint{{Name: "a", Address: "10.9.0.1:80"}, {Name: "b", Address: "10.9.0.2:80", Standby: true}}},
		Listen:   &forestall.ListenSpec{Address: "0.0.0.0:9000"}, Policy: forestall.Policy{Autonomy: forestall.Auto},
	}}
	edit(&g)
	members := g.Members()
	p := watchedPair{startFleet(t, layout{environments: []string{"east", "west"}, hostsEach: 2, groups: []groupPlan{g}}), members[0].ID, members[len(members)-1].ID}
	time.Sleep(40 * time.Second)
	if all := p.State().ResourcesOf("web"); len(all) != len(members) {
		t.Fatal("not adopted:", p.describe())
	}
	return p
}

func withCommands(g *groupPlan) {
	g.External.Activate, g.External.Deactivate = []string{"/usr/bin/prefer"}, []string{"/usr/bin/avoid"}
}

func (p watchedPair) resource(id forestall.ResourceID) forestall.Resource {
	r, _ := p.State().Resource(id)
	return r
}

func (p watchedPair) powerOff(node forestall.NodeID) {
	p.alter(func() { p.named[string(node)].unpowered++ })
}

func (p watchedPair) untilRoutedTo(id forestall.ResourceID, within time.Duration) {
	p.t.Helper()
	p.Until(within, "the route to "+string(id), func() bool {
		return slices.Equal(weightedEndpoints(p.Group("web").Route), []forestall.ResourceID{id}) && p.Group("web").Operation == ""
	})
}

// staysHealthy fails the test if a member is not healthy at any time in the period.
func (p watchedPair) staysHealthy(period time.Duration) {
	p.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		p.switchPower(false)
		if p.resource(p.a).Health != forestall.Healthy || p.resource(p.b).Health != forestall.Healthy {
			p.t.Fatal("a working endpoint is not healthy:", p.describe())
		}
	}
}

func TestStandbyEndpointTakesOverAlthoughItsMonitoringNodeIsLost(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*groupPlan){
		"any node":   func(*groupPlan) {},
		"commands":   withCommands,
		"named node": func(g *groupPlan) { g.External.Endpoints[1].Node = "east-2" },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startEndpoints(t, edit)
				p.powerOff(p.resource(p.b).Node)
				p.world.Break(applianceOf("west"), p.a)
				p.untilRoutedTo(p.b, 15*time.Second)
			})
		})
	}
}

func TestEndpointsAreMonitoredFromAnotherEnvironmentWhileHomeIsDown(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*groupPlan){
		"commands": withCommands,
		"single writer": func(g *groupPlan) {
			g.WriterPolicy, g.External.Endpoints = forestall.Single, g.External.Endpoints[:1]
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startEndpoints(t, edit)
				watchedFrom := func(want forestall.EnvironmentID) {
					t.Helper()
					if p.resource(p.a).Environment != want || p.resource(p.b).Environment != want {
						t.Fatalf("not watched from %s:%s", want, p.describe())
					}
				}
				p.alter(func() { p.darkSite["east"]++ })
				p.staysHealthy(6 * time.Second)
				watchedFrom("west")
				p.staysHealthy(time.Minute)
				p.alter(func() { p.darkSite["east"]-- })
				p.staysHealthy(time.Minute)
				watchedFrom("east")
				p.untilRoutedTo(p.a, 0)
			})
		})
	}
}

func TestMonitoringNodesAreKeptWhenAgentsLoseServerContact(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startEndpoints(t, withCommands)
		a, b := p.resource(p.a).Node, p.resource(p.b).Node
		for _, change := range []int{1, -1} {
			p.alter(func() {
				for _, host := range p.Agents {
					p.named[string(host.Node)].noContact += change
				}
			})
			time.Sleep(20 * time.Second)
			if p.resource(p.a).Node != a || p.resource(p.b).Node != b {
				t.Fatal("a watching node changed:", p.describe())
			}
		}
	})
}

func TestManualMoveToStaticMemberWorksWhileItsAgentIsDown(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*groupPlan){
		"external": func(g *groupPlan) { g.External.Endpoints[1].Node = "east-2" },
		"systemd": func(g *groupPlan) {
			g.Driver, g.External, g.locations = "systemd", nil, []string{"east-1", "east-2"}
			g.Systemd = &forestall.SystemdSpec{StandbyTier: forestall.Hot, Units: []forestall.SystemdUnit{
				{Name: "web", Node: "east-1", Port: 80}, {Name: "web", Node: "east-2", Port: 80, Standby: true},
			}}
		},
	} {
		for _, kind := range []string{"switchover", "failover"} {
			t.Run(name+" "+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p := startEndpoints(t, func(g *groupPlan) { edit(g); g.Policy.Autonomy = forestall.Recommend })
					p.On("east-2").Crash(true)
					p.staysHealthy(30 * time.Second)
					if kind == "failover" {
						p.world.Break(p.groups[0].locations[0], p.a)
						time.Sleep(10 * time.Second)
					}
					p.Order(&forestallpb.StartOperationRequest{Group: "web", Kind: kind, Destination: string(p.b)})
					p.untilRoutedTo(p.b, 3*time.Minute)
				})
			})
		}
	}
}

// A node deletes its record when it loses the endpoint, which can be just after it was asked to take it back.
func TestWatcherWithoutARecordRestoresIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startEndpoints(t, func(*groupPlan) {})
		Call(p.Cluster, p.API.SetHold, &forestallpb.SetHoldRequest{Mode: "pause", Scope: "group", Name: "web", Reason: "the test"})
		ready := func() bool {
			return Call(p.Cluster, p.API.GetResource, &forestallpb.GetResourceRequest{Id: string(p.b)}).GetObserved().GetReady()
		}
		p.world.ForgetEndpoint(string(p.resource(p.b).Node), p.b)
		time.Sleep(15 * time.Second)
		if !ready() {
			t.Error("the standby is not ready:", p.describe())
		}
	})
}
