package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// wayBack is for how long all servers are of a new release before the cluster goes by
// its rules: until then the last release can be put back (docs/adr/0176).
const wayBack = 24 * time.Hour

// upgrade is what a leader knows of the rules that servers know. It is forgotten with
// the leadership: the day begins anew then.
type upgrade struct {
	known map[forestall.ServerID]fsm.FeatureVersion // as each said last
	next  fsm.FeatureVersion                        // that all know and the cluster does not go by yet; 0: none
	since time.Time                                 // that is so
}

// due returns the rules that the cluster is to go by from now on; 0: as it does. A
// server that has not said what it knows, or said less since, holds them up; one that
// is silent now does not take back what it said.
func (u *upgrade) due(members []consensus.Server, current fsm.FeatureVersion, now time.Time, log *slog.Logger) fsm.FeatureVersion {
	all := fsm.Newest
	for _, m := range members {
		all = min(all, u.known[m.ID])
	}
	switch {
	case all <= max(current, 1):
		u.next = 0
	case all != u.next:
		u.next, u.since = all, now
		log.Info("all servers support a newer cluster feature version; a downgrade is possible until it is enabled",
			"reason", fmt.Sprintf("version %d will be enabled at %s", all, now.Add(wayBack).UTC().Format(time.RFC3339)))
	case now.Sub(u.since) >= wayBack:
		return all
	}
	return 0
}

// raise has the cluster go by newer rules.
func (s *Members) raise(ctx context.Context, rules fsm.FeatureVersion) {
	c := s.Raft.State().Cluster()
	res, err := s.Raft.Propose(ctx, fsm.Request{Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.InitCluster{ID: c.ID, LeaseTTL: c.LeaseTTL, Rules: rules}}})
	if err := errors.Join(err, res.Err); err != nil && ctx.Err() == nil {
		s.Log.Warn("failed to raise the cluster feature version", "reason", rules, "err", err)
	}
}
