package scheduler

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Storm mode starts when at least this percentage and this number of an environment's
// resources are unhealthy at once. They must be on several hosts, so that a single
// failing host can still be evacuated.
const (
	stormPercent = 20
	stormAtLeast = 3
)

// stormTally counts the resources of one environment by health.
type stormTally struct {
	total, unknown, degraded, failed int
	atMost                           int                       // upper bound of the unhealthy ones
	hosts                            map[forestall.NodeID]bool // with an unhealthy resource
}

// add counts a resource. A degraded standby of an unhealthy primary counts as healthy.
// Otherwise one unreachable host could start storm mode, which blocks its failover.
func (d *stormTally) add(r *forestall.Resource, health forestall.Health, primaryUnhealthy func(forestall.GroupID) bool) {
	if r.Phase == forestall.Quarantine || r.Phase == forestall.Provisioning || r.Phase == forestall.Retiring {
		return
	}
	d.total++
	switch health {
	case forestall.Unknown:
		d.unknown++
	case forestall.Unwell:
		if r.Role == forestall.RoleStandby && primaryUnhealthy(r.Group) {
			return
		}
		d.degraded++
	case forestall.Broken:
		d.failed++
	case forestall.Healthy:
		return
	}
	d.hosts[r.Node] = true
}

// nextHealth is the health after this pass, if storm mode starts in it.
func (p *patient) nextHealth() forestall.Health {
	if t, ok := p.assess(true); ok && t.Health != "" {
		return t.Health
	}
	return p.Health
}

// latch returns the commands that start storm mode, and adds those environments to
// storms. The assessed resources count with their next health and the others, which may
// be nil, with their committed health.
func latch(s fsm.State, assessed []patient, others iter.Seq[*forestall.Resource], storms map[forestall.EnvironmentID]bool, now time.Time) []fsm.Command {
	primaryUnhealthy := func(g forestall.GroupID) bool {
		for i := range assessed {
			if p := &assessed[i]; p.Group == g && p.Role == forestall.RoleWriter {
				return p.nextHealth() != forestall.Healthy
			}
		}
		return slices.ContainsFunc(s.ResourcesOf(g), func(r forestall.Resource) bool {
			return r.Role == forestall.RoleWriter && r.Health != forestall.Healthy
		})
	}
	domains := map[forestall.EnvironmentID]*stormTally{}
	for i := range assessed {
		p := &assessed[i]
		if p.upheld {
			continue
		}
		if domains[p.Environment] == nil {
			domains[p.Environment] = &stormTally{hosts: map[forestall.NodeID]bool{}}
		}
		domains[p.Environment].add(&p.Resource, p.nextHealth(), primaryUnhealthy)
	}
	maps.DeleteFunc(domains, func(env forestall.EnvironmentID, d *stormTally) bool { return storms[env] || len(d.hosts) == 0 })
	if len(domains) > 0 && others != nil {
		for _, env := range slices.Sorted(maps.Keys(domains)) {
			d := domains[env]
			d.atMost = d.unknown + d.degraded + d.failed + s.UnhealthyCount(env)
		}
		for r := range others {
			if d := domains[r.Environment]; d != nil {
				if d.add(r, r.Health, primaryUnhealthy); d.atMost*100 < d.total*stormPercent { // the rest cannot make it a storm
					delete(domains, r.Environment)
				}
			}
			if len(domains) == 0 {
				break
			}
		}
	}
	var out []fsm.Command
	for _, env := range slices.Sorted(maps.Keys(domains)) {
		d := domains[env]
		bad := d.unknown + d.degraded + d.failed
		if bad < stormAtLeast || bad*100 < d.total*stormPercent || len(d.hosts) < 2 {
			continue
		}
		storms[env] = true
		out = append(out, fsm.LatchStorm{Storm: forestall.Storm{
			Environment: env, Since: now,
			Reason: fmt.Sprintf("%d of %d resources are unhealthy at the same time, on %d hosts: %d unknown, %d degraded, %d failed", bad, d.total, len(d.hosts), d.unknown, d.degraded, d.failed),
		}})
	}
	return out
}

// unassessed yields the resources outside the given groups that count towards storm mode.
// The pointer is valid only until the next one is yielded.
func unassessed(s fsm.State, groups []forestall.GroupID, holds []forestall.Hold, now time.Time) iter.Seq[*forestall.Resource] {
	return func(yield func(*forestall.Resource) bool) {
		skip, restarting := map[forestall.GroupID]bool{}, map[forestall.ResourceID]bool{}
		for _, id := range slices.Concat(groups, s.Recovering()) {
			skip[id] = true
		}
		for _, op := range s.RunningOperations() {
			skip[op.Group] = skip[op.Group] || fsm.HandsBack(op) != ""
			restarting[fsm.Restarting(op)] = true
		}
		var r forestall.Resource
		for r = range s.Resources() {
			if !skip[r.Group] && !restarting[r.ID] && !inMaintenance(&r, holds, now) && !yield(&r) {
				return
			}
		}
	}
}
