package reconcile

import (
	"context"
	"errors"

	"github.com/forestall/forestall/server/fsm"
)

// Commit proposes commands as one request on behalf of the leader. It is safe for
// concurrent use.
func (l *Loop) Commit(ctx context.Context, commands ...fsm.Command) error {
	res, err := l.cfg.Propose(ctx, request(commands))
	return errors.Join(err, res.Err)
}

func request(commands []fsm.Command) fsm.Request {
	actor := fsm.ActorLeader
	if len(commands) > 0 {
		if _, decides := commands[0].(fsm.RecordDecision); decides {
			actor = fsm.ActorPlanner
		}
	}
	return fsm.Request{Actor: actor, Commands: commands}
}

// batch collects independent requests, so that they share Raft log entries. Each is
// still accepted or rejected on its own.
type batch struct {
	requests []fsm.Request
	then     []func(error)
}

// add queues commands as one request. flush later calls the callback then with the request's
// result.
func (b *batch) add(then func(error), commands ...fsm.Command) {
	if len(commands) > 0 {
		b.requests, b.then = append(b.requests, request(commands)), append(b.then, then)
	}
}

// flush commits the requests of b in order.
func (l *Loop) flush(ctx context.Context, b *batch) {
	if l.cfg.ProposeAll == nil {
		for i, r := range b.requests {
			b.then[i](l.Commit(ctx, r.Commands...))
		}
		return
	}
	for i, err := range l.cfg.ProposeAll(ctx, b.requests) {
		b.then[i](err)
	}
}

// warn returns a result handler that logs a failure.
func (l *Loop) warn(message string, args ...any) func(error) {
	return func(err error) {
		if err != nil {
			l.cfg.Log.Warn(message, append(args, "err", err)...)
		}
	}
}
