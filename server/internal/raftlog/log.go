// Package raftlog proposes commands to a Raft log on behalf of API callers and of the
// leader's background tasks.
package raftlog

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// Log is a Raft node with helpers for proposing commands.
type Log struct {
	// Node is nil until the log has been opened.
	*consensus.Node
	logger *slog.Logger
	wake   chan struct{}
}

// New returns a log that is not open yet, so that it can be given to the components that
// opening it requires.
func New(logger *slog.Logger) *Log { return &Log{logger: logger, wake: make(chan struct{}, 1)} }

// Woken returns a channel that receives a value after a call of Wake.
func (l *Log) Woken() <-chan struct{} { return l.wake }

// Wake requests an immediate reconcile pass. Requests that are still pending are merged.
func (l *Log) Wake() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// Commit proposes commands, and returns an error if they were not applied.
func (l *Log) Commit(ctx context.Context, actor string, commands ...fsm.Command) error {
	res, err := l.Propose(ctx, fsm.Request{Actor: actor, Commands: commands})
	return errors.Join(err, res.Err)
}

// Change proposes commands on behalf of a caller, and returns the resulting state. With
// ValidateOnly, it applies them to a copy of the state, so a dry run has exactly the same
// checks.
func (l *Log) Change(ctx context.Context, w rpc.Write, commands ...fsm.Command) (fsm.State, error) {
	if err := l.State().MayWrite(commands...); err != nil {
		return fsm.State{}, err
	}
	req := fsm.Request{ID: w.RequestID, Actor: w.Caller.Name, Commands: commands}
	if w.ValidateOnly {
		s, err := l.Read(ctx, consensus.Default)
		if err != nil {
			return s, err
		}
		req.ID = ""
		after, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: time.Now().UTC(), Requests: []fsm.Request{req}})
		return after, results[0].Err
	}
	res, err := l.Propose(ctx, req)
	if err != nil {
		return fsm.State{}, err
	}
	l.Wake()
	return l.State(), res.Err
}

// Refuse records the rejection of a caller's request in the log, and returns err. It does not
// record dry runs.
func (l *Log) Refuse(ctx context.Context, w rpc.Write, err error) error {
	if !w.ValidateOnly {
		l.NoteRefusal(ctx, w.Caller.Name, err.Error())
	}
	return err
}

// NoteRefusal records a rejected request in the log (safety rule 11). A failure to record it
// is only logged, and does not change the response.
func (l *Log) NoteRefusal(ctx context.Context, actor, why string) {
	if _, err := l.Propose(ctx, fsm.Request{Actor: actor, Commands: []fsm.Command{fsm.NoteRefusal{Message: why}}}); err != nil {
		l.logger.Warn("failed to record a rejected request", "peer", actor, "reason", why, "err", err)
	}
}

// PutSecurity stores value as JSON in record, provided that the record is unchanged.
func (l *Log) PutSecurity(ctx context.Context, w rpc.Write, record fsm.SecurityRecord, value any, event, message string) (err error) {
	if record.Value = nil; value != nil {
		record.Value, err = json.Marshal(value)
	}
	if err == nil {
		_, err = l.Change(ctx, w, fsm.PutSecurity{Record: record, Event: event, Message: message})
	}
	return err
}

// RandomID returns n random bytes in hexadecimal.
func RandomID(n int) string {
	b := make([]byte, n)
	if _, err := rand.Read(b); err != nil {
		panic(errors.Join(errors.New("server: cannot read random bytes"), err))
	}
	return hex.EncodeToString(b)
}
