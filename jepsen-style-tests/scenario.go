package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// scenario is the topology and database spec of one cluster.
type scenario struct {
	twoHosts      bool // the two database hosts are the only agents, and run the routers
	noProbes      bool
	defaultPolicy bool // the policy sets only autonomy: auto
}

// scenarioOf derives a scenario from a seed. Any eight consecutive seeds cover every
// combination. Seed 1, which CI uses, is the installation of the install guide.
func scenarioOf(seed uint64) scenario {
	return scenario{twoHosts: seed&1 != 0, noProbes: seed&2 == 0, defaultPolicy: seed&4 == 0}
}

func (s scenario) String() string {
	return fmt.Sprintf("two hosts: %t, no probes: %t, default policy: %t", s.twoHosts, s.noProbes, s.defaultPolicy)
}

// environments returns the hosts of each environment. The first is a server, so losing
// an environment loses one server. The others are agents.
func (s scenario) environments() map[string][]string {
	if s.twoHosts {
		return map[string][]string{"east": {"s1", "e1"}, "west": {"s2", "w1"}, "callers": {"s3"}}
	}
	return map[string][]string{"east": {"s1", "e1", "e2"}, "west": {"s2", "w1", "w2"}, "callers": {"s3", "c1"}}
}

// routers returns the nodes through which clients connect.
func (s scenario) routers() []string {
	if s.twoHosts {
		return []string{"w1", "e1"}
	}
	return []string{"c1"}
}

// environmentOf returns all hosts in the environment of a host.
func (s scenario) environmentOf(host string) []string {
	for _, hosts := range s.environments() {
		if slices.Contains(hosts, host) {
			return hosts
		}
	}
	return nil
}

// tuned is the database whose spec varies with the scenario. The other uses the defaults.
const tuned = "ledger"

// The values of policy.on_failure.grace: the documented default of a database, and that of the
// tuned policy, which the shop has too.
const defaultTolerance, tunedTolerance = 10 * time.Second, 2 * time.Second

var tunedPolicy = fmt.Sprintf("policy: {autonomy: auto, on_failure: {action: move, grace: %s}, drill_age: 0s, cool_down: 1s, hold_down: 2s}\n", tunedTolerance)

// databases returns the database groups. There are more copies than hosts, so the groups
// share hosts. A third group would overload two cores.
func (s scenario) databases() []database {
	first := database{id: tuned, copies: 2, port: "5432", tolerance: defaultTolerance}
	if !s.defaultPolicy {
		first.tolerance = tunedTolerance
	}
	second := database{id: "orders", copies: 3, port: "5433", tolerance: defaultTolerance}
	if s.twoHosts {
		second.copies = 2
	}
	return []database{first, second}
}

// databaseSpec returns a database's group spec. Commits are synchronous, so that no
// failover may lose one.
func (w *world) databaseSpec(db database, listen string) string {
	s, driver, policy := w.scenario, w.engine.driver(), ""
	section, routing, probe := w.engine.spec(w, db)
	switch {
	case db.id == tuned:
		policy, routing = "  sync_policy: degrade_after 1s\n", routing+", hold_for: 5s, hold_max: 1024"
	case db.copies == 2: // under the default policy, a pair blocks commits while one host is down
		policy = "  sync_policy: degrade_after 5s\n"
	}
	spec := fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: database
driver: %s
home: east
%[2]s:
  password_file: %s
  sync: 1
%s
listen: {address: %q, nodes: [%s], %s}
standbys:
  - {when: {always: true}, environment: west, count: %d}
`, db.id, driver, w.secret(), policy+section, listen, strings.Join(s.routers(), ", "), routing, db.copies-1)
	if db.id == tuned && !s.noProbes {
		spec += "probes: [{name: work, " + probe + ", interval: 2s, timeout: 1s}]\n"
	}
	if db.id != tuned || s.defaultPolicy {
		return spec + "policy: {autonomy: auto}\n"
	}
	return spec + tunedPolicy
}
