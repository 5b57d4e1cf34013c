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

func (a *Hub) receive(me *session, s func() fsm.State, stream forestallpb.AgentLink_ConnectServer) error {
	var clock clock
	var before heard
	endpoints := endpointWatch{reporting: func(n forestall.NodeID) bool { seen, _ := a.seen.Node(n, time.Now()); return seen.Connected }}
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
				a.ingesting <- struct{}{}
			}
			evs, obs, off := clock.read(r, now)
			me.skew.Store(int64(off))
			if off != 0 && !warned && len(clock.ahead) == remembered { // with fewer reports, a delay looks like skew
				warned = true
				a.log.Warn("agent clock is skewed; using server time for its reports", "node", me.node, "reason", off.Round(time.Millisecond).String())
			}
			var routers []forestall.RouterStatus
			for _, st := range r.GetRouters() {
				routers = append(routers, convert.FromRouterStatus(st))
			}
			if h := r.GetHost(); h != nil {
				a.seen.ReportHost(me.node, convert.FromHostReport(h))
			}
			if r.GetForecasts() != nil {
				a.Forecasts.Put(me.node, r.GetForecasts(), r.GetAt().AsTime(), now)
			}
			handOvers := a.handOvers(s(), me.node, r, now) // first, so that no pass sees a stopped resource without its cause
			a.seen.Report(me.node, now, evs, obs, routers)
			if routine {
				<-a.ingesting
			}
			a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Ack{Ack: &forestallpb.ReportAck{Seq: r.GetSeq(), Term: me.term, Nodes: uint32(s().NodeCount()), KeysVersion: a.noteKeys(me, r), Scores: a.scores(s(), routers, now), Near: a.near(s(), me.node, routers, now), HandOvers: handOvers, FailedEndpoints: endpoints.failed(s(), routers, now)}}})
			a.confirmEpochs(stream.Context(), me, s(), r.GetSeq(), routers)
			news := before.hear(s(), r.GetAssignment(), obs, routers)
			if news {
				a.seen.MarkUrgent(operating(s(), me.node, routers)...)
			}
			if news || !routine {
				a.wake()
			}
		case *forestallpb.ConnectRequest_Task:
			res := convert.FromTaskUpdate(m.Task)
			group := a.heard(me, res.ID)
			a.seen.TaskResult(me.node, res)
			if res.Done {
				a.seen.MarkUrgent(group)
				a.wake()
			}
		default:
			return status.Error(codes.InvalidArgument, "hello must be sent only once, as the first message")
		}
	}
}

// operating returns the groups with a running operation that a node hosts or routes.
func operating(s fsm.State, node forestall.NodeID, routers []forestall.RouterStatus) (groups []forestall.GroupID) {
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

// heard is what an agent's last report said of all that an operation can wait
// for. The zero value has heard nothing.
type heard struct {
	applied uint64                        // the assignment in force
	routes  map[forestall.GroupID]uint64  // versions in force
	open    int                           // sessions at work
	seen    map[forestall.ResourceID]told // own resources
}

// told is what of an observation lets an operation go on.
type told struct {
	running, address string
	ready            bool
	replayed         forestall.Position
}

// hear takes a report and says whether it is news to an operation: an assignment
// or a route came into force, the last session came to rest, or a resource of a
// group with an operation is not as it was. Evidence is not: it is scored by the
// second. So the leader is woken at most once a report, which agents send once a
// second and when something of this changed.
func (h *heard) hear(s fsm.State, applied uint64, observed []forestall.Observed, routers []forestall.RouterStatus) bool {
	next := heard{applied: applied, routes: map[forestall.GroupID]uint64{}, open: atWork(routers), seen: h.seen}
	for _, st := range routers {
		next.routes[st.Group] = st.Version
	}
	if next.seen == nil {
		next.seen = map[forestall.ResourceID]told{}
	}
	news := applied != h.applied || next.open == 0 && h.open > 0 || !maps.Equal(next.routes, h.routes)
	for _, o := range observed {
		now := told{running: o.Running, address: o.Address, ready: o.Ready}
		if o.Data != nil {
			now.replayed = o.Data.Replayed
		}
		if was, ok := next.seen[o.Resource]; ok && was == now {
			continue
		}
		res, known := s.Resource(o.Resource)
		if !known { // nor is it kept
			continue
		}
		g, _ := s.Group(res.Group)
		news = news || g.Operation != "" && now != next.seen[o.Resource]
		next.seen[o.Resource] = now
	}
	if applied != h.applied {
		maps.DeleteFunc(next.seen, func(id forestall.ResourceID, _ told) bool { _, known := s.Resource(id); return !known })
	}
	*h = next
	return news
}

// atWork is how many sessions are at work through a router.
func atWork(routers []forestall.RouterStatus) (n int) {
	for _, st := range routers {
		for _, e := range st.Endpoints {
			n += e.Open
		}
	}
	return n
}

// scores are the Failure Scores that call for something, of the endpoints that a
// node's routers may avoid.
func (a *Hub) scores(s fsm.State, routers []forestall.RouterStatus, now time.Time) (out []*forestallpb.EndpointScore) {
	for _, st := range routers {
		g, ok := s.Group(st.Group)
		if !ok || len(g.Route.Endpoints) < 2 || !reconcile.Adaptive(s, g) {
			continue
		}
		clear := float64(g.Spec.WithDefaults().Policy.Clear)
		for _, e := range g.Route.Endpoints {
			if sc, known := a.seen.Score(e.Resource, now); known && !sc.Stale && sc.Cause != forestall.CauseSensor && sc.Percent > clear {
				out = append(out, &forestallpb.EndpointScore{Resource: string(e.Resource), Percent: sc.Percent})
			}
		}
	}
	return out
}
