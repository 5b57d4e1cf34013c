package replica

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/internal/history"
)

// copyHistoryEvery is how often followers copy the score history. It limits how much history
// is lost when the leader fails.
const copyHistoryEvery = 5 * time.Second

// recordUsageEvery is shorter than the interval at which agents report their usage.
const recordUsageEvery = 10 * time.Second

// paced lengthens the interval of a scan with the number of resources, so that the scan's
// share of the CPU does not grow with the fleet.
func (rep *Replica) paced(every time.Duration) time.Duration {
	return every * time.Duration(1+rep.Raft.State().FleetSize()/2000)
}

// recordHistory samples the scores and their metrics until ctx ends. It runs on the
// leader, outside the reconcile loop.
func (rep *Replica) recordHistory(ctx context.Context) {
	var evidence []forestall.Evidence
	var usageAt time.Time
	for backoff.Sleep(ctx, history.Step-time.Duration(time.Now().UnixNano())%history.Step) {
		now := time.Now()
		if now.Sub(usageAt) >= recordUsageEvery {
			usageAt = now
			rep.recordUsage(now)
		}
		rep.recordTraffic(now)
		for r := range rep.Raft.State().Resources() {
			score, ok := rep.Evidence.Score(r.ID, now)
			if !ok || score.Stale {
				continue
			}
			m := history.Meta{Group: string(r.Group), Resource: string(r.ID), Signal: history.Score, Unit: "percent"}
			rep.History.Record(m, now, score.Percent, score.Percent >= 1)
			if score.Percent < 1 && !rep.History.Wants(m.Resource) {
				continue
			}
			evidence = rep.Evidence.AppendEvidence(evidence[:0], r.ID)
			for _, e := range evidence {
				if e.Vantage != r.Node || e.Unit == "" || !e.Fresh(now, time.Second) {
					continue
				}
				contributes := slices.ContainsFunc(score.Why, func(c forestall.Contribution) bool { return c.Signal == e.Signal && c.Percent >= 1 })
				if contributes || e.Limit > 0 || e.Signal == "errors.rate" || strings.HasPrefix(e.Signal, "probe.") {
					m.Signal, m.Unit, m.Limit = e.Signal, e.Unit, e.Limit
					rep.History.Record(m, now, e.Measure, contributes)
				}
			}
		}
	}
}

// recordUsage samples the usage of each node that is reporting.
func (rep *Replica) recordUsage(now time.Time) {
	for n := range rep.Raft.State().Nodes() {
		u := rep.Agents.Usage(n.ID)
		if seen, _ := rep.Evidence.Node(n.ID, now); u == nil || !seen.Connected {
			continue
		}
		record := func(signal, unit string, value, limit float64) {
			if limit > 0 {
				rep.History.Record(history.Meta{Resource: string(n.ID), Signal: signal, Unit: unit, Limit: limit}, now, value, false)
			}
		}
		if u.Cpu != nil {
			record(history.NodeCPU, "ratio", u.GetCpu(), 1)
		}
		record(history.NodeMemory, "bytes", u.GetMemoryBytes(), u.GetMemoryTotalBytes())
		record(history.NodeDisk, "bytes", u.GetDiskBytes(), u.GetDiskTotalBytes())
	}
}

// ReplicateHistory copies new history from the leader until ctx ends. A server that
// becomes the leader before it has any copy takes one from a follower.
func (rep *Replica) ReplicateHistory(ctx context.Context) {
	var copied time.Time // the local history is complete up to here
	for backoff.Sleep(ctx, rep.paced(copyHistoryEvery)) {
		now := time.Now()
		rep.History.Prune(now)
		if state := rep.Raft.State(); rep.Raft.Stats().AppliedIndex > 0 {
			rep.History.DropDeleted(now, func(group string) bool { _, ok := state.Group(forestall.GroupID(group)); return ok })
			rep.History.DropReplaced(now, func(id string) bool {
				_, resource := state.Resource(forestall.ResourceID(id))
				_, node := state.Node(forestall.NodeID(id))
				return resource || node
			})
		}
		leader, _ := rep.Raft.Leader()
		leads := leader == rep.ID
		if leads && !copied.IsZero() {
			copied = now
			continue
		}
		for _, m := range rep.Raft.Servers() {
			if m.ID == rep.ID || !leads && m.ID != leader || !rep.Alive(m.ID) {
				continue
			}
			if err := rep.copyHistory(ctx, m.Address, copied); err != nil {
				rep.Log.Debug("history was not copied", "peer", m.ID, "err", err)
				continue
			}
			copied = now
			break
		}
	}
}

func (rep *Replica) copyHistory(ctx context.Context, address string, since time.Time) error {
	conn, err := rep.Peers.Conn(address)
	if err != nil {
		return err
	}
	for req := (&forestallpb.ListHistoryRequest{}); ; {
		req.Window = durationpb.New(min(time.Since(since), history.Retention) + history.Step)
		call, cancel := context.WithTimeout(ctx, rpc.ReadDeadline)
		page, err := forestallpb.NewConsoleClient(conn).ListHistory(call, req)
		cancel()
		if err != nil {
			return err
		}
		for _, m := range page.GetSeries() {
			rep.History.Merge(history.Series{
				Meta: history.Meta{Group: m.GetGroup(), Resource: m.GetResource(), Signal: m.GetSignal(), Unit: m.GetUnit(), Limit: m.GetLimit()},
				Step: m.GetStep().AsDuration(), Times: m.GetTimes(), Values: m.GetValues(),
			})
		}
		if req.PageToken = page.GetNextPageToken(); req.PageToken == "" {
			return nil
		}
	}
}
