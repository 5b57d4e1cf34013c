package situation

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// DeclaredStandbys returns one rule for each standby that a database keeps while its primary is
// in the given environment. It returns nil if the rules of spec, which must have its defaults, are
// alternatives.
func DeclaredStandbys(spec forestall.GroupSpec, primary forestall.EnvironmentID) (rules []forestall.StandbyRule) {
	for _, c := range DeclaredCopies(spec) {
		if c.Environment == primary && !c.Options().NoPromotion {
			primary = ""
		} else {
			rules = append(rules, c.StandbyRule)
		}
	}
	return rules
}

// A database's spec declares where its copies run: one at home, and those of each permanent
// rule. The primary can be any of them, so a move does not change the topology.

// DeclaredCopy is one copy of the topology. The rule of the home copy has only an environment
// and a tier.
type DeclaredCopy struct {
	forestall.StandbyRule
	Index int // in the spec's standbys, or HomeCopy
}

const HomeCopy = -1

// DeclaredCopies returns the topology of a spec with defaults. It returns nil if the rules are
// alternatives, or if a single plain rule only asks for standbys away from the primary.
func DeclaredCopies(spec forestall.GroupSpec) []DeclaredCopy {
	if len(spec.Standbys) < 2 && !spec.UsesTopologyOptions() || !spec.Capabilities().HoldsData || spec.Optimized() {
		return nil
	}
	all := allCopies(spec)
	rules, restricted := map[int]bool{}, false
	for _, c := range all {
		if c.Index != HomeCopy {
			rules[c.Index], restricted = true, restricted || cmp.Or(c.Hosts, spec.Hosts).Restricts() || c.Options().NoPromotion
		}
	}
	if len(rules) < 2 && !restricted {
		return nil
	}
	return all
}

// allCopies returns the home copy and those of the permanent rules.
func allCopies(spec forestall.GroupSpec) []DeclaredCopy {
	all := []DeclaredCopy{{forestall.StandbyRule{Environment: spec.Home, Tier: forestall.Hot}, HomeCopy}}
	for i, r := range spec.Standbys {
		if r.When.Always && cmp.Or(r.When.Kind, spec.Kind) == spec.Kind {
			all = append(all, slices.Repeat([]DeclaredCopy{{r, i}}, r.Count)...)
		}
	}
	// Synchronous standbys come first, because commits may wait for them. Next come the copies
	// with their own hosts, so that a copy with more choice does not take one of those.
	slices.SortStableFunc(all, func(a, b DeclaredCopy) int {
		return cmp.Or(TrueLast(a.Options().NoSync, b.Options().NoSync), TrueLast(a.Hosts == nil, b.Hosts == nil))
	})
	return all
}

// Fits reports whether the copy may run on n.
func (c DeclaredCopy) Fits(spec forestall.GroupSpec, n forestall.Node) bool {
	if n.Environment != c.Environment || !cmp.Or(c.Hosts, spec.Hosts).Matches(n) {
		return false
	}
	options := spec.RuleFor(n).Options()
	if c.Index == HomeCopy {
		return !options.NoPromotion
	}
	return options == c.Options()
}

// Match assigns candidates to copies, so that as many copies as possible have one. Earlier
// candidates take precedence. It returns the copies and the candidates that are left over.
func Match[T any](copies []DeclaredCopy, candidates []T, fits func(DeclaredCopy, T) bool) (missing []DeclaredCopy, extra []T) {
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

// matchMembers assigns members to the declared copies. A former primary rejoins as a hot standby.
func (k *Group) matchMembers(members []*Member) (missing []DeclaredCopy, extra []*Member) {
	return Match(k.Copies, members, func(c DeclaredCopy, m *Member) bool {
		return (m.Tier != forestall.Warm || c.Tier == forestall.Warm || m.IsActive()) && c.Fits(k.In.Spec, k.Node(m).In(m.Environment))
	})
}

// readyCopies returns the primary and the ready standbys, those that have been ready longest first.
func (k *Group) readyCopies() []*Member {
	ready := slices.Concat(k.Standbys, k.Unpromotable)
	slices.SortStableFunc(ready, func(a, b *Member) int { return a.ReadyAt.Compare(b.ReadyAt) })
	return slices.Concat(k.Active, ready)
}

// expectedCopies adds the standbys that are being provisioned or are expected to recover.
func (k *Group) expectedCopies() []*Member {
	return slices.Concat(k.readyCopies(), k.Provisioning, k.Returning())
}

// MissingCopies returns the declared copies that need a new standby.
func (k *Group) MissingCopies() []DeclaredCopy {
	if k.Copies == nil {
		return nil
	}
	missing, _ := k.matchMembers(k.expectedCopies())
	return missing
}

// completes reports whether m would provide a declared copy that the others lack.
func (k *Group) completes(others []*Member, m *Member) bool {
	_, extra := k.matchMembers(append(others, m))
	return !slices.Contains(extra, m)
}

// ExtraCopies returns the ready standbys that are neither declared nor a needed substitute.
func (k *Group) ExtraCopies() []*Member {
	_, extra := k.matchMembers(k.readyCopies())
	return slices.DeleteFunc(extra, func(m *Member) bool {
		return m.IsActive() || !m.Standby.NoPromotion && len(k.Standbys) <= k.Floor() ||
			!m.Standby.NoSync && k.SyncCandidates() <= k.Can.Sync.Standbys
	})
}

// SyncCandidates counts the ready standbys that may be synchronous.
func (k *Group) SyncCandidates() (n int) {
	for _, m := range k.Standbys {
		if !m.Standby.NoSync {
			n++
		}
	}
	return n
}
