package facts

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Record is what the cluster state holds about a group's promotions, apart from its spec and resources.
// The planner's snapshot stores the same values.
type Record struct {
	External, PrimaryOutdated bool
	Held                      forestall.SyncSet
	Move                      *Move
}

// RecordOf reads the record of g.
func RecordOf(s fsm.State, g forestall.Group) Record {
	rec := Record{External: g.ExternalPrimary() != "", Held: g.Sync.Held}
	var primary forestall.Resource
	for _, r := range s.ResourcesOf(g.Spec.ID) {
		if r.IsActive() {
			primary = r
		}
	}
	if op, _ := s.Operation(g.Operation); op.NoReturn && primary.ID == "" {
		rec.Move = &Move{Source: op.Source, Destination: op.Destination, CleanStop: op.Final.Known()}
		primary, _ = s.Resource(op.Source)
	}
	rec.PrimaryOutdated = s.HasOutdatedData(primary)
	return rec
}

// Member is a resource and the leader's observation of it, which is nil if there is none.
type Member struct {
	*forestall.Resource
	Seen *Observation
}

// PromotionOf returns the promotion of candidate, one of a group's members. It is the only constructor of
// a Promotion, so that the planner, the operations and the status judge by the same input.
func PromotionOf(spec *forestall.GroupSpec, rec Record, members []Member, candidate Member, now time.Time) Promotion {
	p := Promotion{
		Can: new(spec.Capabilities()), MultiWriter: spec.WriterPolicy == forestall.Multi,
		External: rec.External, PrimaryOutdated: rec.PrimaryOutdated, Held: rec.Held, Move: rec.Move, Members: make([]Copy, len(members)),
	}
	p.Candidate = CopyOf(candidate.Resource, p.Can.HoldsData, candidate.Seen, now)
	for i, m := range members {
		p.Members[i] = CopyOf(m.Resource, p.Can.HoldsData, m.Seen, now)
		if m.IsActive() || p.Move != nil && m.ID == p.Move.Source {
			p.Primary, p.External = p.Members[i], false
		}
	}
	return p
}
