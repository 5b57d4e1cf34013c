package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/internal/history"
)

// copyHistoryEvery bounds how much history is lost with the leader.
const copyHistoryEvery = 5 * time.Second

// recordHistory samples the scores and their metrics until ctx ends. It runs on the
// leader, outside the reconcile loop.
func (s *Server) recordHistory(ctx context.Context) {
	var evidence []forestall.Evidence
	for backoff.Sleep(ctx, history.Step-time.Duration(time.Now().UnixNano())%history.Step) {
		now := time.Now()
		for r := range s.node.State().Resources() {
			score, ok := s.seen.Score(r.ID, now)
			if !ok || score.Stale {
				continue
			}
			m := history.Meta{Group: string(r.Group), Resource: string(r.ID), Signal: history.Score, Unit: "percent"}
			s.history.Record(m, now, score.Percent, true)
			evidence = s.seen.AppendEvidence(evidence[:0], r.ID)
			for _, e := range evidence {
				if e.Vantage != r.Node || e.Unit == "" || !e.Fresh(now, time.Second) {
					continue
				}
				contributes := slices.ContainsFunc(score.Why, func(c forestall.Contribution) bool { return c.Signal == e.Signal && c.Percent >= 1 })
				if contributes || e.Limit > 0 || e.Signal == "errors.rate" || strings.HasPrefix(e.Signal, "probe.") {
					m.Signal, m.Unit, m.Limit = e.Signal, e.Unit, e.Limit
					s.history.Record(m, now, e.Measure, contributes)
				}
			}
		}
	}
}

// replicateHistory copies new history from the leader until ctx ends. A server that
// becomes the leader before it has any copy takes one from a follower.
func (s *Server) replicateHistory(ctx context.Context) {
	var copied time.Time // the local history is complete up to here
	for backoff.Sleep(ctx, copyHistoryEvery) {
		now := time.Now()
		s.history.Prune(now)
		if state := s.node.State(); s.node.Stats().AppliedIndex > 0 {
			s.history.DropDeleted(now, func(group string) bool { _, ok := state.Group(forestall.GroupID(group)); return ok })
			s.history.DropReplaced(now, func(id string) bool { _, ok := state.Resource(forestall.ResourceID(id)); return ok })
		}
		leader, _ := s.node.Leader()
		leads := leader == s.cfg.ID
		if leads && !copied.IsZero() {
			copied = now
			continue
		}
		for _, m := range s.node.Servers() {
			if m.ID == s.cfg.ID || !leads && m.ID != leader || !s.Alive(m.ID) {
				continue
			}
			if err := s.copyHistory(ctx, m.Address, copied); err != nil {
				s.log.Debug("history was not copied", "peer", m.ID, "err", err)
				continue
			}
			copied = now
			break
		}
	}
}

func (s *Server) copyHistory(ctx context.Context, address string, since time.Time) error {
	conn, err := s.peers.Conn(address)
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
			s.history.Merge(history.Series{
				Meta: history.Meta{Group: m.GetGroup(), Resource: m.GetResource(), Signal: m.GetSignal(), Unit: m.GetUnit(), Limit: m.GetLimit()},
				Step: m.GetStep().AsDuration(), Times: m.GetTimes(), Values: m.GetValues(),
			})
		}
		if req.PageToken = page.GetNextPageToken(); req.PageToken == "" {
			return nil
		}
	}
}

// History implements rpc.ConsoleBackend.
func (b backend) History(group forestall.GroupID, window time.Duration) ([]*forestallpb.HistorySeries, error) {
	if window <= 0 || window > history.Retention {
		return nil, &forestall.FieldError{Field: "window", Value: window.String(), Remedy: "use a positive duration of at most 24h"}
	}
	now := time.Now()
	if g, ok := b.node.State().Group(group); ok { // omit a deleted group of the same name
		window = min(window, now.Sub(g.CreatedAt))
	}
	return historyMessages(b.history.Query(string(group), now, window)), nil
}

// ExportHistory implements rpc.ConsoleBackend.
func (b backend) ExportHistory(window time.Duration, after string) ([]*forestallpb.HistorySeries, string) {
	page, next := b.history.Export(time.Now(), window, after)
	return historyMessages(page), next
}

func historyMessages(all []history.Series) []*forestallpb.HistorySeries {
	out := make([]*forestallpb.HistorySeries, len(all))
	for i, s := range all {
		out[i] = &forestallpb.HistorySeries{
			Group: s.Group, Resource: s.Resource, Signal: s.Signal, Unit: s.Unit, Limit: s.Limit,
			Step: durationpb.New(s.Step), Times: s.Times, Values: s.Values,
		}
	}
	return out
}
