package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler"
)

// Diversion is how routers should bypass the instances of a multi-writer group that run but do not
// serve. It changes no role and ends by itself, so it does not wait for the group's tolerance.
type Diversion struct {
	From []forestall.ResourceID
	// Standbys could take the requests. It is empty while an active instance works, unless the instances
	// are overloaded. From is then empty, and a standby takes a share.
	Standbys []forestall.ResourceID
	// Utilization is that of routing.Diversion.
	Utilization float64
}

// Diversion returns the diversion for a group, as of its last tick.
func (s *Store) Diversion(id forestall.GroupID) (d Diversion) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[id]
	if g == nil {
		return d
	}
	if s.ticked.Sub(g.utilizationAt) <= TTL {
		d.Utilization = g.utilization
	}
	served, shares := false, !g.overflowAt.IsZero() && s.ticked.Sub(g.overflowAt) < overflowFor
	for _, member := range g.members {
		switch r := s.resources[member]; {
		case r == nil, r.diverted && shares && r.address == "": // a replaced instance must not end the sharing
		case r.diverted:
			d.From = append(d.From, member)
		case r.works && r.address != "":
			served = true
		case r.works && r.standsIn:
			d.Standbys = append(d.Standbys, member)
		}
	}
	if d.From == nil && !shares || d.From != nil && served {
		d.Standbys = nil
	}
	return d
}

// UsableFrom reports whether a resource works for the clients on a node, or fails for them, as of its
// last tick. If neither is true, that is unknown.
func (s *Store) UsableFrom(id forestall.ResourceID, node forestall.NodeID) (works, fails bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.resources[id]
	if r == nil {
		return false, false
	}
	fails = slices.Contains(r.failingFrom, node) || node != r.owner && !r.unreachableSince.IsZero()
	return r.works && !fails, fails
}

// RespondsWithErrors reports whether the probes of a resource got wrong responses, as of its last tick.
func (s *Store) RespondsWithErrors(id forestall.ResourceID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.resources[id]
	return r != nil && r.stamped.seen.Failure == forestall.ProbeWrongResponse
}

func (s *Store) observeDiversion(r *resource, seen *scheduler.Observation, now time.Time) {
	runs := seen.Running != "no" && !s.node(r.owner).notReporting(now)
	fails := len(seen.FailingFrom) > 0 && len(seen.PassingFrom) == 0
	loss := seen.Service
	// The load of an instance that serves what it can would overload the others too.
	overloaded := seen.ErrorsSince.IsZero() && (loss.Cause == facts.ByLoad || r.clients.requests.Overloaded(now) ||
		now.Sub(r.clients.servedAt) <= reportTimeout && r.clients.requests.Lost() < mostLost)
	blocked := loss.Constant && (!loss.DueSince.IsZero() || loss.Cause == facts.ByRequest)
	r.diverted = r.multi && !r.standby && (runs && fails && !overloaded || r.service.trial.diverts() || blocked || r.link.onlySmall)
	r.works = runs && (len(seen.PassingFrom) > 0 || overloaded) && (seen.Ready || !r.standby) && loss.DueSince.IsZero()
	seen.StandsIn = r.standsIn && r.works && now.Sub(r.clients.respondedAt) <= TTL && r.clients.requests.Lost() < mostLost
}

// covered reports whether routers can send the new requests of r to another member.
func (s *Store) covered(g *group, r *resource) bool {
	return s.anyOther(g, r, (*resource).takesRequests)
}

func (r *resource) takesRequests() bool { return r.works && (r.address != "" || r.standsIn) }

// mayStandIn reports whether the standby m may take requests without a failover. It must need no
// activation and run the active instances' release, and a failover to it must be automatic.
func mayStandIn(m forestall.Resource, spec *forestall.GroupSpec, can *forestall.Capabilities, members []forestall.Resource) bool {
	switch p := &spec.Policy; {
	case spec.WriterPolicy != forestall.Multi, len(spec.DependsOn) > 0, cmp.Or(p.AutonomyFor[forestall.Failover], p.Autonomy) != forestall.Auto:
	case m.Role != forestall.RoleStandby, m.Tier != forestall.Hot, m.Health == forestall.HealthFailed, m.Standby.NoPromotion:
	case m.Phase != forestall.Steady && m.Phase != forestall.Activating:
	case can.FixedMembers:
		return !can.RoleCommands
	case spec.Process != nil && spec.Process.Serve == nil && fsm.FreshStart(*spec):
		return !slices.ContainsFunc(members, func(o forestall.Resource) bool {
			return o.IsActive() && (o.Artifact != m.Artifact || o.Revision != m.Revision)
		})
	}
	return false
}
