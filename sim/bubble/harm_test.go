package bubble

import (
	"encoding/json"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/claims"
)

var (
	harmSeed      = flag.Uint64("harm.seed", 1, "first seed of TestNoWorseThanDoingNothing")
	harmScenarios = flag.Uint64("harm.scenarios", 12, "number of scenarios that TestNoWorseThanDoingNothing runs")
)

// TestNoWorseThanDoingNothing plays generated incidents under auto, under observe and with each action of an
// operator. It compares what clients get, and what the status shows. docs/dev/testing.md lists the properties.
func TestNoWorseThanDoingNothing(t *testing.T) {
	for seed := *harmSeed; seed < *harmSeed+*harmScenarios; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			switch checkIncident(t, generateIncident(seed)); seed % 10 {
			case 0:
				checkIncident(t, generateDependentIncident(seed))
			case 5:
				checkBlackout(t, generateBlackout(seed))
			}
		})
	}
}

// TestIncidentRegressions repeats incidents that have found bugs.
func TestIncidentRegressions(t *testing.T) {
	for name, seed := range map[string]uint64{
		"external writer returns before its power-off": 69,
		"host of a VM loses its guest uplink":          71,
		"guests' switch restarts":                      85,
		"shared dependency and two cold standbys":      112,
		"standby VM is behind the same switch":         117,
		"frozen standby has hung":                      1454,
		"long request while a firewall drops probes":   1742,
		"guests' switch outlasts the tolerance":        1897,
		"slow router and a writer without servers":     313,
	} {
		t.Run(name, func(t *testing.T) { checkIncident(t, generateBriefIncident(seed)) })
	}
}

func TestLastingIncidentRegressions(t *testing.T) {
	for name, seed := range map[string]uint64{
		"primary drops large packets but gets peer grants": 171,
		"writer loses its lease on a flapping link":        453,
		"shared errors during a diversion":                 1483,
		"only the probes and the leader miss a VM":         897,
		"two instances hang for twice the tolerance":       1308,
		"only the leader can check a stalled device":       463,
		"clients confirm late that Redis is unreachable":   622,
		"router has seen only four sessions":               2377,
		"download beside a cold standby":                   531,
		"a cold standby meets the same stall":              164,
		"writer is killed twice on a flapping link":        1930,
		"advice for a primary whose agent is cut off":      31,
		"advice after a switchover that cannot drain":      54,
		"backlog of a stall is no overload":                262,
		"outage of a device without a router is brief":     307,
		"advice for an endpoint without an agent":          334,
		"advice just before a primary counts as failed":    359,
		"kill switch has undone the start of a standby":    560,
		"brief stall of a device that the leader checks":   740,
		"advised switchover from a server without logins":  750,
		"packet loss of an endpoint without an agent":      1625,
		"leader reaches a VM just before its probes do":    653,
	} {
		t.Run(name, func(t *testing.T) { checkIncident(t, generateIncident(seed)) })
	}
}

// TestStatementRegressions repeats incidents in which Forestall has said something untrue. They need no second run.
func TestStatementRegressions(t *testing.T) {
	for name, seed := range map[string]uint64{
		"commits wait for a standby after a failover": 973,
		"no router reports during the outage":         1096,
		"a failover has not ended the outage":         1230,
		"restart just after the routers report again": 1797,
	} {
		t.Run(name, func(t *testing.T) {
			c := comparison{in: generateIncident(seed)}
			synctest.Test(t, func(t *testing.T) { c.auto = startIncident(t, c.in, forestall.Auto).play(0) })
			c.report(t, c.lies(c.in.groups[0], c.auto, forestall.Auto))
		})
	}
}

// placementAttempts limits the attempts to get the same placement twice. The seed does not fix the
// order of goroutines, on which it can depend.
const placementAttempts = 20

func checkIncident(t *testing.T, in incident) {
	c := comparison{in: in, operated: map[forestall.OperationKind]incidentOutcome{}}
	for attempt := 0; c.observe.got == nil; attempt++ {
		if attempt == placementAttempts {
			t.Fatalf("no second run had the placement %s", c.auto.placement)
		}
		if attempt%4 == 0 {
			synctest.Test(t, func(t *testing.T) { c.auto = startIncident(t, c.in, forestall.Auto).play(0) })
		}
		synctest.Test(t, func(t *testing.T) {
			if r := startIncident(t, c.in, forestall.Observe); r.placement == c.auto.placement {
				c.observe = r.play(c.auto.length)
			}
		})
	}
	// No action can beat a run that stays within the allowance.
	if g := in.groups[0]; c.auto.lost(g) > allowance(tolerancesOf(g.GroupSpec).tolerance) || slices.ContainsFunc(c.auto.poweredOff, c.hasFailedExternalWriter) {
		for _, action := range actionsFor(g) {
			for attempt := 0; c.operated[action].got == nil && attempt < 2*placementAttempts; attempt++ {
				synctest.Test(t, func(t *testing.T) {
					if r := startIncident(t, in, forestall.Observe); r.placement == c.auto.placement {
						r.action = action
						c.operated[action] = r.play(c.auto.length)
					}
				})
			}
		}
	}
	if g := in.groups[0]; c.observe.lost(g) > c.auto.lost(g)+allowance(tolerancesOf(g.GroupSpec).tolerance) { // then doing nothing is bad advice
		c.advised = c.playAdvised(t)
	}
	for _, got := range c.auto.got {
		for _, incident := range got.Incidents {
			t.Logf("incident with an established cause: %t: %s", claims.Established(incident), incident.GetCause())
		}
	}
	c.report(t, c.violations())
}

func (c comparison) report(t *testing.T, violations []string) {
	if len(violations) > 0 {
		t.Errorf("\nviolation: %s\n%sto repeat: go test ./sim/bubble -run %s -harm.scenarios 1 -harm.seed %d -fleet.log", strings.Join(violations, "\nviolation: "), c, t.Name(), c.in.seed)
	} else if *fleetLog {
		t.Log(c)
	}
}

func (c comparison) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "incident: %s\nfleet: %s\nplacement: %sclients use the router on %s\n", c.in, c.in.layout, c.auto.placement, c.auto.router)
	for _, g := range c.in.groups {
		spec, _ := json.Marshal(g.GroupSpec)
		fmt.Fprintf(&b, "spec: %s\n  auto: %s\n  observe: %s\n", spec, c.auto.got[g.ID], c.observe.got[g.ID])
	}
	for action, o := range c.operated {
		fmt.Fprintf(&b, "operator's %s: %s; powered off: %v\n", action, o.got[c.in.groups[0].ID], o.poweredOff)
	}
	fmt.Fprintf(&b, "%s\n", strings.Join(c.auto.history, "\n"))
	if c.advised.got != nil {
		fmt.Fprintf(&b, "with the next steps: %s\n%s\n", c.advised.got[c.in.groups[0].ID], strings.Join(c.advised.history, "\n"))
	}
	if *fleetLog {
		fmt.Fprintf(&b, "log under auto:\n%s\nlog under observe:\n%s\n", c.auto.log, c.observe.log)
	}
	return b.String()
}
