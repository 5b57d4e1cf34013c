package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/audit"
	"github.com/forestall/forestall/server/internal/raftlog"
)

const (
	defaultAuditRetention = 400 * 24 * time.Hour
	auditBatch            = 200 * time.Millisecond // between writes, so that they do not compete with Raft's
	auditCopyEvery        = 10 * time.Second
	auditCopyTimeout      = 2 * time.Second
)

// routineEvents are left out of the audit log unless a user caused them. They are
// observations, or details of an operation whose start and end are recorded.
var routineEvents = []string{
	fsm.EventDecisionRecorded, fsm.EventDecisionLabelled, fsm.EventOperationStep, fsm.EventOperationLabelled, fsm.EventResourceHealth,
	fsm.EventResourcePhase, fsm.EventRouteChanged, fsm.EventAlertBegan, fsm.EventAlertEnded, fsm.EventAlarmRaised, fsm.EventAlarmLabelled,
}

// auditLog is this server's audit log and its position in the other servers' logs.
type auditLog struct {
	*audit.Log
	copied    sync.Map      // server ID to an immutable map of offsets by file
	anonymous *rate.Limiter // of records about unauthenticated HTTP requests
}

func newAuditLog(cfg Config) *auditLog {
	return &auditLog{anonymous: rate.NewLimiter(0.1, 1000), Log: audit.New(filepath.Join(cfg.DataDir, "audit"), cmp.Or(cfg.AuditRetention.D(), defaultAuditRetention))}
}

func (s *Server) addAudit(r audit.Record) {
	if !s.audit.Add(r) {
		s.log.Error("the audit log cannot be written; check the disk", "record", r)
	}
}

// auditEvents records the events of one Raft entry. All servers derive the same records.
func (s *Server) auditEvents(events []forestall.Event) {
	for _, e := range events {
		if (e.Actor == fsm.ActorLeader || e.Actor == fsm.ActorPlanner) && slices.Contains(routineEvents, e.Type) {
			continue
		}
		r := audit.Record{
			At: e.At, ID: fmt.Sprintf("%d.%04d", e.Index, e.Seq), Actor: cmp.Or(e.Actor, fsm.ActorLeader), Action: e.Type,
			Target: cmp.Or(string(e.Group), string(e.Node)), Result: "ok", Message: e.Message,
		}
		if e.Type == fsm.EventRequestRefused {
			r.Result = "refused"
		}
		s.addAudit(r)
	}
}

// Audit implements rpc.SecurityBackend.
func (b api) Audit(m *forestallpb.AuditRecord) {
	b.addAudit(audit.Record{
		At: time.Now().UTC(), ID: string(b.cfg.ID) + "-" + raftlog.RandomID(4), Actor: m.GetActor(), Action: m.GetAction(), Target: m.GetTarget(),
		Result: m.GetResult(), Message: m.GetMessage(), Reason: m.GetReason(), From: m.GetFrom(), Approver: m.GetApprover(),
	})
}

// auditUnauthenticated records an HTTP request that is denied before it becomes an RPC.
// It skips reads without a bearer token, which every signed-out browser makes.
func (s *Server) auditUnauthenticated(r *http.Request) {
	if (r.Method != http.MethodGet || r.Header.Get("Authorization") != "") && s.audit.anonymous.Allow() {
		s.api().Audit(&forestallpb.AuditRecord{
			Actor: "anonymous", Action: r.Method, Target: fmt.Sprintf("%.128s", r.URL.EscapedPath()), Result: "denied", From: r.RemoteAddr,
			Message: "the credentials are missing, expired or revoked",
		})
	}
}

func (s *Server) flushAudit() bool {
	err := s.audit.Flush()
	if err != nil {
		s.log.Error("cannot write the audit log; retrying", "err", err)
	}
	return err == nil
}

// writeAudit writes queued records and deletes expired ones until ctx ends.
func (s *Server) writeAudit(ctx context.Context) {
	hourly := time.NewTicker(time.Hour)
	defer hourly.Stop()
	for backoff.Sleep(ctx, auditBatch) {
		select {
		case <-ctx.Done():
		case <-s.audit.Added:
			for !s.flushAudit() {
				if !backoff.Sleep(ctx, auditCopyEvery) {
					return
				}
			}
		case <-hourly.C:
			if err := s.audit.ExpireOne(); err != nil {
				s.log.Warn("cannot delete an expired audit file", "err", err)
			}
		}
	}
}

// replicateAudit copies the other servers' records until ctx ends.
func (s *Server) replicateAudit(ctx context.Context) {
	for backoff.Sleep(ctx, auditCopyEvery) {
		s.copyAudit(ctx)
	}
}

// copyAudit returns the servers whose logs it could not copy completely.
func (s *Server) copyAudit(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, auditCopyTimeout)
	defer cancel()
	members := s.node.Servers()
	failed := make([]string, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			if m.ID != s.cfg.ID && s.members.Serves() == nil && s.copyAuditFrom(ctx, m) != nil {
				failed[i] = string(m.ID)
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(failed, func(id string) bool { return id == "" })
}

func (s *Server) copyAuditFrom(ctx context.Context, m consensus.Server) error {
	conn, err := s.peers.Conn(m.Address)
	if err != nil {
		return err
	}
	stored, _ := s.audit.copied.LoadOrStore(m.ID, map[string]int64{})
	offsets := maps.Clone(stored.(map[string]int64))
	defer s.audit.copied.Store(m.ID, offsets)
	for {
		r, err := forestallpb.NewSecurityClient(conn).CopyAuditLog(ctx, &forestallpb.CopyAuditLogRequest{Offsets: offsets})
		if err != nil || len(r.GetLines()) == 0 {
			return err
		}
		if err := s.audit.Merge(r.GetLines()); err != nil {
			return err
		}
		if offsets[r.GetFile()] = r.GetOffset(); ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// TailAudit implements rpc.SecurityBackend.
func (b api) TailAudit(offsets map[string]int64) (*forestallpb.CopyAuditLogResponse, error) {
	b.flushAudit()
	lines, file, offset, err := b.audit.Tail(offsets)
	return &forestallpb.CopyAuditLogResponse{Lines: lines, File: file, Offset: offset}, err
}

// ListAudit implements rpc.SecurityBackend.
func (b api) ListAudit(ctx context.Context, r *forestallpb.ListAuditRecordsRequest) (*forestallpb.ListAuditRecordsResponse, error) {
	out := &forestallpb.ListAuditRecordsResponse{Unreachable: b.copyAudit(ctx)}
	if !b.flushAudit() {
		out.Unreachable = append(out.Unreachable, string(b.cfg.ID))
	}
	page, more, err := b.audit.List(audit.Query{
		Since: convert.FromTime(r.GetSince()), Actor: r.GetActor(), NewestFirst: r.GetNewestFirst(), After: r.GetPageToken(), Limit: int(r.GetPageSize()),
	})
	if err != nil {
		return nil, fmt.Errorf("read the audit log: %w", err)
	}
	if more {
		out.NextPageToken = page[len(page)-1].Key()
	}
	out.Records, err = convert.Messages(page, func() *forestallpb.AuditRecord { return &forestallpb.AuditRecord{} })
	return out, err
}
