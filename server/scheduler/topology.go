package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// A database's spec declares where its copies run: one at home, and those of each permanent
// rule. The primary can be any of them, so a move does not change the topology.

// declaredCopy is one copy of the topology. The rule of the home copy has only an environment
// and a tier.
type declaredCopy struct {
	forestall.StandbyRule
	index int // in the spec's standbys, or homeCopy
}

const homeCopy = -1

// declaredCopies returns the topology of a spec with defaults. It returns nil if the rules are
// alternatives, or if a single plain rule only asks for standbys away from the primary.
func declaredCopies(spec forestall.GroupSpec) []declaredCopy {
	if len(spec.Standbys) < 2 && !spec.UsesTopologyOptions() || !spec.Capabilities().HoldsData || spec.Optimized() {
		return nil
	}
	all := allCopies(spec)
	rules, restricted := map[int]bool{}, false
	for _, c := range all {
		if c.index != homeCopy {
			rules[c.index], restricted = true, restricted || cmp.Or(c.Hosts, spec.Hosts).Restricts() || c.Options().NoPromotion
		}
	}
	if len(rules) < 2 && !restricted {
		return nil
	}
	return all
}

// allCopies returns the home copy and those of the permanent rules.
func allCopies(spec forestall.GroupSpec) []declaredCopy {
	all := []declaredCopy{{forestall.StandbyRule{Environment: spec.Home, Tier: forestall.Hot}, homeCopy}}
	for i, r := range spec.Standbys {
		if r.When.Always && cmp.Or(r.When.Kind, spec.Kind) == spec.Kind {
			all = append(all, slices.Repeat([]declaredCopy{{r, i}}, r.Count)...)
		}
	}
	// Synchronous standbys come first, because commits may wait for them. Next come the copies
	// with their own hosts, so that a copy with more choice does not take one of those.
	slices.SortStableFunc(all, func(a, b declaredCopy) int {
		return cmp.Or(trueLast(a.Options().NoSync, b.Options().NoSync), trueLast(a.Hosts == nil, b.Hosts == nil))
	})
	return all
}

// trueLast compares two booleans so that false sorts first.
func trueLast(a, b bool) int { return count(a) - count(b) }

// count returns 1 if b is true, and otherwise 0.
func count(b bool) int {
	if b {
		return 1
	}
	return 0
}

// fits reports whether the copy may run on n.
func (c declaredCopy) fits(spec forestall.GroupSpec, n forestall.Node) bool {
	if n.Environment != c.Environment || !cmp.Or(c.Hosts, spec.Hosts).Matches(n) {
		return false
	}
	options := spec.RuleFor(n).Options()
	if c.index == homeCopy {
		return !options.NoPromotion
	}
	return options == c.Options()
}

// match assigns candidates to copies, so that as many copies as possible have one. Earlier
// candidates take precedence. It returns the copies and the candidates that are left over.
func match[T any](copies []declaredCopy, candidates []T, fits func(declaredCopy, T) bool) (missing []declaredCopy, extra []T) {
	holder := make([]*T, len(copies))
	var assign func(candidate *T, visited []bool) bool
	assign = func(candidate *T, visited []bool) bool {
		for i, c := range copies {
			if visited[i] || !fits(c, *candidate) {
				continue
			}
			if visited[i] = true; holder[i] == nil || assign(holder[i], visited) {
				holder[i] = candidate
				return true
			}
		}
		return false
	}
	for i := range candidates {
		if !assign(&candidates[i], make([]bool, len(copies))) {
			extra = append(extra, candidates[i])
		}
	}
	for i, c := range copies {
		if holder[i] == nil {
			missing = append(missing, c)
		}
	}
	return missing, extra
}

// in returns the fields of the node that host selectors use.
func (n NodeInfo) in(env forestall.EnvironmentID) forestall.Node {
	return forestall.Node{ID: n.ID, Environment: env, Labels: n.Labels}
}

// matchMembers assigns members to the declared copies. A former primary rejoins as a hot standby.
func (k *situation) matchMembers(members []*Member) (missing []declaredCopy, extra []*Member) {
	return match(k.copies, members, func(c declaredCopy, m *Member) bool {
		return (m.Tier != forestall.Warm || c.Tier == forestall.Warm || m.IsActive()) && c.fits(k.in.Spec, k.node(m).in(m.Environment))
	})
}

// readyCopies returns the primary and the ready standbys, those that have been ready longest first.
func (k *situation) readyCopies() []*Member {
	ready := slices.Concat(k.standby, k.unpromotable)
	slices.SortStableFunc(ready, func(a, b *Member) int { return a.ReadyAt.Compare(b.ReadyAt) })
	return slices.Concat(k.active, ready)
}

// expectedCopies adds the standbys that are being provisioned or are expected to recover.
func (k *situation) expectedCopies() []*Member {
	return slices.Concat(k.readyCopies(), k.provisioning, k.returning())
}

// missingCopies returns the declared copies that need a new standby.
func (k *situation) missingCopies() []declaredCopy {
	if k.copies == nil {
		return nil
	}
	missing, _ := k.matchMembers(k.expectedCopies())
	return missing
}

// completes reports whether m would provide a declared copy that the others lack.
func (k *situation) completes(others []*Member, m *Member) bool {
	_, extra := k.matchMembers(append(others, m))
	return !slices.Contains(extra, m)
}

// extraCopies returns the ready standbys that are neither declared nor a needed substitute.
func (k *situation) extraCopies() []*Member {
	_, extra := k.matchMembers(k.readyCopies())
	return slices.DeleteFunc(extra, func(m *Member) bool {
		return m.IsActive() || !m.Standby.NoPromotion && len(k.standby) <= k.floor() ||
			!m.Standby.NoSync && k.syncCandidates() <= k.can.Sync.Standbys
	})
}

// placeMissing places the first of the missing copies for which a node is available. Nodes on
// which provisioning has failed come last, so that one bad host does not delay the other copies.
func (k *situation) placeMissing(missing []declaredCopy) *placement {
	var options []*placement
	for _, c := range missing {
		p := k.placeAmong(c.Environment, c.Tier, func(n forestall.Node) bool { return c.fits(k.in.Spec, n) })
		p.checks = append(append(p.checks, k.spend(p.hourly)), k.environmentSpend(p)...)
		options = append(options, p)
	}
	return k.mostPromising(options)
}

// completeTopology provisions a missing copy. While none of its hosts is available, a substitute
// in another environment keeps the number of standbys that can take over.
func (k *situation) completeTopology() proposal {
	missing := k.missingCopies()
	p := proposal{act: true, kind: forestall.PreProvision, source: k.copySource(), place: k.placeMissing(missing)}
	p.why = fmt.Sprintf("the group has %d of %d declared copies, and lacks one in %s", len(k.copies)-len(missing), len(k.copies), p.place.env)
	if p.place.feasible() || k.standbyCount() >= k.floor() {
		return k.adoptReplica(p)
	}
	rules := slices.DeleteFunc(k.permanentRules(), func(r forestall.StandbyRule) bool { return r.Options().NoPromotion })
	switch {
	case len(rules) == 0:
	case k.commitsBlocked():
		p.place, p.why = k.placeReplacement(rules), p.why+"; commits are waiting for one"
	default:
		if other := k.placeBy(rules, false); other.feasible() && k.datacenterOf(other.env) == k.datacenterOf(p.place.env) {
			p.place, p.why = other, p.why+"; no host is available for it, so this standby is a substitute"
		}
	}
	return k.adoptReplica(p)
}

// syncCandidates counts the ready standbys that may be synchronous.
func (k *situation) syncCandidates() (n int) {
	for _, m := range k.standby {
		if !m.Standby.NoSync {
			n++
		}
	}
	return n
}

// excludedFromPromotion is the failing "destination" guard for a standby that is never promoted.
func excludedFromPromotion(m *Member) forestall.Guard {
	return guard("destination", false, fmt.Sprintf("%s is %s", m.ID, m.Standby), "a standby that may be promoted",
		"choose another standby, or remove no_promotion and delay from its rule and apply the spec")
}
