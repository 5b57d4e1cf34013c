// Package notify keeps the receivers of alerts and notices in the datacenter's log, and delivers to
// them from a replicated queue (docs/adr/0371).
package notify

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/notice"
	"github.com/forestall/forestall/server/internal/receiver"
	"github.com/forestall/forestall/server/internal/sealed"
)

// Log is the datacenter's replicated log.
type Log interface {
	State() fsm.State
	Commit(ctx context.Context, actor string, commands ...fsm.Command) error
	// Confirm returns nil if this server is still the leader.
	Confirm(context.Context) error
}

// Config configures a Service.
type Config struct {
	ID     forestall.ServerID
	Raft   Log
	Sealed *sealed.Store
	Send   func(context.Context, receiver.Target, receiver.Message) *receiver.Failure
	// CrossSite returns the state of the federation log, which is empty outside a federation.
	CrossSite func() fsm.State
	Counts    notice.Counts
	// PoweredOff reports whether a fence device reports a node as off.
	PoweredOff func(forestall.NodeID) bool
	// FileReceivers is the number of receivers in this server's configuration file.
	FileReceivers int
	Log           *slog.Logger
}

// Service implements rpc.NotificationBackend and, on the leader, sends the messages.
type Service struct {
	Config
	writing *semaphore.Weighted // orders the changes of progress records; held during their commits
	queue   queueCache
	tasks   taskInbox
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{Config: cfg, writing: semaphore.NewWeighted(1)} }

var _ rpc.NotificationBackend = (*Service)(nil)

const (
	receiverPrefix = sealed.Prefix + "receiver/"
	progressPrefix = "notify/progress/"
)

// stored is the sealed record of a receiver.
type stored struct {
	receiver.Target
	CreatedBy string    `json:"created_by"`
	CreatedAt time.Time `json:"created_at"`
	// Origin is random, and is that of the messages about subjects that began after OriginSince. Earlier ones keep
	// their IDs, so that their incidents are resolved.
	Origin      string    `json:"origin,omitempty"`
	OriginSince time.Time `json:"origin_since,omitzero"`
	// RequiresTLS is false for a receiver from before 0.6.0, until its mail server has been verified once.
	RequiresTLS bool `json:"requires_tls,omitempty"`
}

func receiverNames(s fsm.State) (names []string) {
	for _, r := range s.SecurityRecords(receiverPrefix) {
		names = append(names, strings.TrimPrefix(r.Key, receiverPrefix))
	}
	return names
}

func hasReceiver(s fsm.State, name string) bool {
	return len(s.SecurityRecord(receiverPrefix+name).Value) > 0
}

func (s *Service) open(state fsm.State, name string) (r stored, _ error) {
	if !hasReceiver(state, name) {
		return r, fmt.Errorf("receiver %q: %w; run forestall notify list", name, forestall.ErrUnknown)
	}
	if err := s.Sealed.Open(state.SecurityRecord(receiverPrefix+name), &r); err != nil {
		return r, fmt.Errorf("%w: receiver %s: %w; remove it and add it again", forestall.ErrRefused, name, err)
	}
	return r, nil
}

// progress is the record of what a receiver has been sent. It holds no secret, and is not part of a snapshot.
type progress struct {
	// Started is false until the collector has set Cursor, and queued the alerts that were firing.
	Started bool `json:"started,omitempty"`
	// Cursor is the last entry that is done. Ahead is a later one that was delivered out of order, or 0.
	Cursor uint64 `json:"cursor,omitempty"`
	Ahead  uint64 `json:"ahead,omitempty"`
	// At, Server and Error describe the last attempt that was recorded.
	At           time.Time          `json:"at,omitzero"`
	Server       forestall.ServerID `json:"server,omitempty"`
	Error        string             `json:"error,omitempty"`
	FailingSince time.Time          `json:"failing_since,omitzero"`
	// Unprotected is true if the last mail could be sent only without verified TLS.
	Unprotected bool `json:"unprotected,omitempty"`
}

func progressOf(s fsm.State, name string) (p progress) {
	_ = json.Unmarshal(s.SecurityRecord(progressPrefix+name).Value, &p) // without a record, it has not started
	return p
}

// noteAttempt records the result of an attempt, which succeeded if f is nil.
func (p *progress) noteAttempt(server forestall.ServerID, f *receiver.Failure) {
	p.At, p.Server = time.Now().UTC(), server
	if f == nil {
		p.Error, p.FailingSince = "", time.Time{}
	} else if p.Error = f.Reason; p.FailingSince.IsZero() {
		p.FailingSince = p.At
	}
}

// put returns the command that stores value under key, or deletes the record if value is nil.
func put(s fsm.State, key string, value any) fsm.PutSecurity {
	record := s.SecurityRecord(key)
	if record.Value = nil; value != nil {
		record.Value, _ = json.Marshal(value) // the types of this package always encode
	}
	return fsm.PutSecurity{Record: record}
}

// updateProgress changes the progress of a receiver, unless it has been removed.
func (s *Service) updateProgress(ctx context.Context, name string, change func(*progress)) error {
	if err := s.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.writing.Release(1)
	state := s.Raft.State()
	if !hasReceiver(state, name) {
		return nil
	}
	p := progressOf(state, name)
	change(&p)
	return s.Raft.Commit(ctx, fsm.ActorLeader, put(state, progressPrefix+name, p))
}

// failingAfter is how long a receiver may fail before an alert is raised.
const failingAfter = time.Minute

func (p progress) problem(name string) string {
	return fmt.Sprintf("receiver %s has been failing since %s: %s; repair it, then run forestall notify test %[1]s", name, p.FailingSince.Format(time.RFC3339), p.Error)
}

// Health returns the number of stored receivers, and a sentence about each whose last attempt failed.
func Health(s fsm.State) (receivers int, failing []string) {
	names := receiverNames(s)
	for _, name := range names {
		if p := progressOf(s, name); p.Error != "" {
			failing = append(failing, p.problem(name))
		}
	}
	return len(names), failing
}

// Alerts returns an alert for each receiver that keeps failing, or that gets unprotected mail.
func Alerts(s fsm.State, now time.Time) (alerts []forestall.Alert) {
	for _, name := range receiverNames(s) {
		p := progressOf(s, name)
		if p.Error != "" && now.Sub(p.FailingSince) >= failingAfter {
			alerts = append(alerts, forestall.Alert{Name: "ReceiverFailing", Subject: name, Severity: "warning", Summary: p.problem(name)})
		}
		if p.Unprotected {
			alerts = append(alerts, forestall.InsecureDefault("receiver "+name, fmt.Sprintf("receiver %s gets mail without verified TLS; give its server a "+
				"trusted certificate and run forestall notify test %[1]s, or add it again with --name %[1]s and either --ca-file or &tls=optional", name)))
		}
	}
	return alerts
}
