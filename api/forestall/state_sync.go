package forestall

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// SyncSet is a synchronous standby set: any K of Members must flush a commit before
// it is acknowledged. It also expresses the resulting guarantee, that K of Members
// have each acknowledged commit. The zero value means asynchronous replication.
type SyncSet struct {
	K       int          `json:"k,omitempty"`
	Members []ResourceID `json:"members,omitempty"` // sorted
}

// String returns a description such as "any 1 of a, b".
func (s SyncSet) String() string {
	if s.K == 0 {
		return "nobody"
	}
	names := make([]string, len(s.Members))
	for i, m := range s.Members {
		names[i] = string(m)
	}
	return fmt.Sprintf("any %d of %s", s.K, strings.Join(names, ", "))
}

// Equal reports whether s and o have the same K and members.
func (s SyncSet) Equal(o SyncSet) bool { return s.K == o.K && slices.Equal(s.Members, o.Members) }

// Quorum returns how many members must be compared to guarantee that the most advanced
// one has every acknowledged commit. It returns 0 if s guarantees nothing.
func (s SyncSet) Quorum() int {
	if s.K == 0 {
		return 0
	}
	return len(s.Members) - s.K + 1
}

// Either returns a guarantee that holds for commits acknowledged under either s or o.
// It applies while the writer changes from one set to the other. Of the possible
// results, it returns the one with the smallest quorum.
func (s SyncSet) Either(o SyncSet) SyncSet {
	var both, all []ResourceID
	for _, m := range s.Members {
		if slices.Contains(o.Members, m) {
			both = append(both, m)
		}
	}
	all = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.Members, o.Members))))
	var best SyncSet
	for _, among := range [][]ResourceID{both, s.Members, o.Members, all} {
		c := SyncSet{K: min(s.guaranteedAmong(among), o.guaranteedAmong(among)), Members: among}
		if c.K > 0 && (best.K == 0 || c.Quorum() < best.Quorum()) {
			best = c
		}
	}
	return best
}

// guaranteedAmong returns how many of the given resources are guaranteed to have each commit
// that was acknowledged under the synchronous standby set s.
func (s SyncSet) guaranteedAmong(among []ResourceID) int {
	n := s.K
	for _, m := range s.Members {
		if !slices.Contains(among, m) {
			n--
		}
	}
	return max(n, 0)
}

// SyncState is the replicated record of a group's synchronous standby set
// (docs/adr/0110).
type SyncState struct {
	Writer ResourceID `json:"writer,omitempty"`
	// Held is the guarantee that covers every commit that Writer has acknowledged. The
	// most advanced of Held.Quorum() members can be promoted without data loss (safety
	// rule 3).
	Held SyncSet `json:"held,omitzero"`
	// Ordered is the set most recently sent to the writer. Until Settled is true, the
	// writer may still be using the previous set.
	Ordered SyncSet   `json:"ordered,omitzero"`
	Settled bool      `json:"settled,omitempty"`
	Since   time.Time `json:"since,omitzero"`  // when Ordered was set
	Index   uint64    `json:"index,omitempty"` // Raft index at which Ordered was set, or 0
	// Recovered is the writer's position after its last start, until K members have it. Held is
	// empty meanwhile, because that start made commits visible that no standby may have.
	Recovered Position `json:"recovered,omitzero"`
}
