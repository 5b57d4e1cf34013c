package agentlink

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

func (hub *Hub) receive(sess *session, s func() fsm.State, stream forestallpb.AgentLink_ConnectServer) error {
	var clock clock
	var last lastReport
	endpoints := endpointWatch{reporting: func(n forestall.NodeID) bool { seen, _ := hub.evidence.Node(n, time.Now()); return seen.Connected }}
	warned := false
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		switch m := m.GetItem().(type) {
		case *forestallpb.ConnectRequest_Report:
			r := m.Report
			now := time.Now().UTC()
			routine := !slices.ContainsFunc(r.GetEvidence(), (*forestallpb.Evidence).GetHard)
			if routine {
				hub.ingesting <- struct{}{}
			}
			evs, obs, off := clock.adjust(r, now)
			sess.skew.Store(int64(off))
			if off != 0 && !warned && len(clock.differences) == clockSamples { // with fewer reports, a delay looks like skew
				warned = true
				hub.log.Warn("agent clock is skewed; using server time for its reports", "node", sess.node, "reason", off.Round(time.Millisecond).String())
			}
			var routers []forestall.RouterStatus
			for _, st := range r.GetRouters() {
				routers = append(routers, convert.FromRouterStatus(st))
			}
			if h := r.GetHost(); h != nil {
				hub.evidence.ReportHost(sess.node, convert.FromHostReport(h))
			}
			if r.GetForecasts() != nil {
				hub.Forecasts.Put(sess.node, r.GetForecasts(), r.GetAt().AsTime(), now)
			}
			handOvers := hub.handOvers(s(), sess.node, r, now) // first, so that no pass sees a stopped resource without its cause
			hub.evidence.Report(sess.node, now, evs, obs, routers)
			if routine {
				<-hub.ingesting
			}
			hub.send(sess, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Ack{Ack: &forestallpb.ReportAck{Seq: r.GetSeq(), Term: sess.term, Nodes: uint32(s().NodeCount()), KeysVersion: hub.noteKeys(sess, r), Scores: hub.scores(s(), routers, now), Near: hub.localityShares(s(), sess.node, routers, now), HandOvers: handOvers, FailedEndpoints: endpoints.failed(s(), routers, now)}}})
			hub.confirmEpochs(stream.Context(), sess, s(), r.GetSeq(), routers)
			changed := last.update(s(), r.GetAssignment(), obs, routers)
			if changed {
				hub.evidence.MarkUrgent(groupsWithOperation(s(), sess.node, routers)...)
			}
			if changed || !routine {
				hub.wake()
			}
		case *forestallpb.ConnectRequest_Task:
			res := convert.FromTaskUpdate(m.Task)
			group := hub.acknowledgeTask(sess, res.ID)
			hub.evidence.TaskResult(sess.node, res)
			if res.Done {
				hub.evidence.MarkUrgent(group)
				hub.wake()
			}
		default:
			return status.Error(codes.InvalidArgument, "hello must be sent only once, as the first message")
		}
	}
}

// groupsWithOperation returns the groups with a running operation that a node hosts or routes.
func groupsWithOperation(s fsm.State, node forestall.NodeID, routers []forestall.RouterStatus) (groups []forestall.GroupID) {
	for _, r := range s.ResourcesOn(node) {
		groups = append(groups, r.Group)
	}
	for _, st := range routers {
		groups = append(groups, st.Group)
	}
	return slices.DeleteFunc(groups, func(id forestall.GroupID) bool {
		g, _ := s.Group(id)
		return g.Operation == ""
	})
}

// lastReport holds the parts of an agent's previous report that an operation can wait for. The
// zero value means that there was no report.
type lastReport struct {
	applied   uint64                                 // revision of the applied assignment
	routes    map[forestall.GroupID]uint64           // applied route versions
	open      int                                    // open client connections
	resources map[forestall.ResourceID]resourceState // the node's own resources
}

// resourceState is the part of an observation that can let an operation advance.
type resourceState struct {
	running, address string
	ready            bool
	replayed         forestall.Position
}

// update stores a report, and reports whether it can let an operation advance: an assignment
// or route was applied, the last client connection closed, or a resource changed in a group
// with an operation. Evidence does not count, because it is scored every second. The leader is
// therefore woken at most once per report, and agents report every second and after each such
// change.
func (l *lastReport) update(s fsm.State, applied uint64, observed []forestall.Observed, routers []forestall.RouterStatus) bool {
	next := lastReport{applied: applied, routes: map[forestall.GroupID]uint64{}, open: openConnections(routers), resources: l.resources}
	for _, st := range routers {
		next.routes[st.Group] = st.Version
	}
	if next.resources == nil {
		next.resources = map[forestall.ResourceID]resourceState{}
	}
	changed := applied != l.applied || next.open == 0 && l.open > 0 || !maps.Equal(next.routes, l.routes)
	for _, o := range observed {
		now := resourceState{running: o.Running, address: o.Address, ready: o.Ready}
		if o.Data != nil {
			now.replayed = o.Data.Replayed
		}
		if was, ok := next.resources[o.Resource]; ok && was == now {
			continue
		}
		res, known := s.Resource(o.Resource)
		if !known { // unknown resources are not stored
			continue
		}
		g, _ := s.Group(res.Group)
		changed = changed || g.Operation != "" && now != next.resources[o.Resource]
		next.resources[o.Resource] = now
	}
	if applied != l.applied {
		maps.DeleteFunc(next.resources, func(id forestall.ResourceID, _ resourceState) bool { _, known := s.Resource(id); return !known })
	}
	*l = next
	return changed
}

// openConnections counts the open client connections of a node's routers.
func openConnections(routers []forestall.RouterStatus) (n int) {
	for _, st := range routers {
		for _, e := range st.Endpoints {
			n += e.Open
		}
	}
	return n
}

// scores returns the Failure Scores above the clear threshold, for the endpoints among which a
// node's routers balance adaptively.
func (hub *Hub) scores(s fsm.State, routers []forestall.RouterStatus, now time.Time) (out []*forestallpb.EndpointScore) {
	for _, st := range routers {
		g, ok := s.Group(st.Group)
		if !ok || len(g.Route.Endpoints) < 2 || !reconcile.Adaptive(s, g) {
			continue
		}
		clear := float64(g.Spec.WithDefaults().Policy.Clear)
		for _, e := range g.Route.Endpoints {
			if sc, known := hub.evidence.Score(e.Resource, now); known && !sc.Stale && sc.Cause != forestall.CauseSensor && sc.Percent > clear {
				out = append(out, &forestallpb.EndpointScore{Resource: string(e.Resource), Percent: sc.Percent})
			}
		}
	}
	return out
}
