package agentlink

import (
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
			reportUnsupportedRoutes(routers, s(), sess.features)
			if h := r.GetHost(); h != nil {
				hub.evidence.ReportHost(sess.node, convert.FromHostReport(h))
			}
			sess.noteUsage(r.GetUsage())
			if r.GetForecasts() != nil {
				hub.Forecasts.Put(sess.node, r.GetForecasts(), r.GetAt().AsTime(), now)
			}
			handOvers := hub.handOvers(s(), sess.node, r, now) // record the shutdown first, so that no reconcile pass sees a stopped resource without its cause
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
			if sess.answerCall(res) {
				continue
			}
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
