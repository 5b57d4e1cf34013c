package backend

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/raftlog"
	"github.com/forestall/forestall/server/operation"
	"github.com/forestall/forestall/server/scheduler"
)

// StartOperation starts a manual operation. It checks the same guards as the planner,
// except those that only restrict automation.
func (b *Backend) StartOperation(ctx context.Context, w rpc.Write, ask rpc.Ask) (forestall.Operation, forestall.Decision, error) {
	op, d, err := b.startOperation(ctx, w, ask)
	if err != nil || !w.ValidateOnly {
		return op, d, err
	}
	guards, err := b.replica.CheckOnNodes(ctx, b.raft.State(), op)
	if d.Guards = slices.Concat(d.Guards, guards); err != nil {
		return forestall.Operation{}, d, err
	}
	return op, d, nil
}

// startOperation is StartOperation without a dry run's checks on the nodes, which take time.
func (b *Backend) startOperation(ctx context.Context, w rpc.Write, ask rpc.Ask) (forestall.Operation, forestall.Decision, error) {
	s, err := b.raft.Read(ctx, consensus.Default)
	if err != nil {
		return forestall.Operation{}, forestall.Decision{}, err
	}
	g, ok := s.Group(ask.Group)
	if !ok {
		return forestall.Operation{}, forestall.Decision{}, fmt.Errorf("group %q: %w", ask.Group, forestall.ErrUnknown)
	}
	now := time.Now().UTC()
	id := operationID(w, ask)
	op, retry := s.Operation(id) // exists if this request is a retry
	target := op.Progress
	if retry && op.Rollout != nil {
		ask.Kind, ask.Rollout = forestall.Rollout, op.Rollout
	} else if ask.Rollout, err = b.pinRollout(ctx, s, g, ask.Rollout, w.ValidateOnly); err != nil {
		return forestall.Operation{}, forestall.Decision{}, err
	} else if target, err = b.resolveRollout(s, g, &ask, now); err != nil {
		return forestall.Operation{}, forestall.Decision{}, b.raft.Refuse(ctx, w, err)
	}
	asked := scheduler.Request{
		By: w.Caller.Name, Reason: w.Reason, Kind: ask.Kind, Source: ask.Source, Destination: ask.Destination, Environment: ask.Environment, Alone: ask.Alone,
		AcceptDataLoss: ask.AcceptDataLoss, PoweredOff: ask.PoweredOff, Node: ask.Node, Signal: ask.Signal, Progress: target,
	}
	if ask.Rollout != nil {
		asked.Artifact, asked.Baseline = ask.Rollout.Artifact, ask.Rollout.Baseline
	}
	d := scheduler.Decide(scheduler.NewRequestSnapshot(s, b.evidence.ViewOf(s, g.Spec.ID, now), g, now, asked))
	if retry { // the operation's preconditions may no longer hold
		return op, d, nil
	}
	if err := checkWeights(g, ask); err != nil {
		return forestall.Operation{}, d, err
	}
	if veto := scheduler.Binding(d); veto != nil {
		kind := forestall.ErrRefused
		if veto.Name == "operation" {
			kind = forestall.ErrBusy
		}
		b.recordRefused(ctx, w, s, d)
		return forestall.Operation{}, d, b.raft.Refuse(ctx, w, fmt.Errorf("%s of %s: %w: guard %s: %s (required: %s); to unblock: %s", ask.Kind, ask.Group, kind, veto.Name, veto.Value, veto.Limit, veto.Lifts))
	}
	op = scheduler.StartRequested(d, asked, id, s)
	op.Step, op.StepSince, op.Weights, op.Rollout = operation.FirstStep(ask.Kind), now, ask.Weights, ask.Rollout
	op.Restore, op.Target = operation.RouteBeforeRestart(s, g), ask.Target
	after, err := b.raft.Change(ctx, w, fsm.RecordDecision{Decision: d}, fsm.StartOperation{Operation: op})
	if err != nil {
		return forestall.Operation{}, d, err
	}
	if op, ok = after.Operation(id); !ok {
		return op, d, fmt.Errorf("request_id %q: %w: the request was already handled, and its operation is no longer stored", w.RequestID, forestall.ErrExists)
	}
	return op, d, nil
}

// recordRefused stores the decision that rejected a manual operation (safety rule 11), unless
// the latest manual decision has the same reason. Repeated requests must not evict other
// decisions, and each rejection is also an event. A failure is only logged, because the
// rejection applies either way. The entry has no request ID, because the same request may be
// accepted later.
func (b *Backend) recordRefused(ctx context.Context, w rpc.Write, s fsm.State, d forestall.Decision) {
	if w.ValidateOnly {
		return
	}
	for _, last := range s.DecisionsOf(d.Group) { // newest first
		if last.Class == d.Class && last.Reason == d.Reason {
			return
		} else if last.Class == d.Class {
			break
		}
	}
	w.RequestID = ""
	if _, err := b.raft.Change(ctx, w, fsm.RecordDecision{Decision: d}); err != nil {
		b.replica.Log.Warn("failed to record a rejected manual operation", "group", d.Group, "reason", d.Reason, "err", err)
	}
}

// operationID returns the same ID for the same request ID, so that a retry after a lost
// response finds its operation.
func operationID(w rpc.Write, ask rpc.Ask) forestall.OperationID {
	tail := raftlog.RandomID(4)
	if w.RequestID != "" {
		sum := sha256.Sum256([]byte(w.Caller.Name + "\x00" + w.RequestID))
		tail = hex.EncodeToString(sum[:6])
	}
	return forestall.OperationID(fmt.Sprintf("%s-%s-%s", ask.Group, ask.Kind, tail))
}

// checkWeights rejects a redirect with weights that are invalid for the group's route.
func checkWeights(g forestall.Group, ask rpc.Ask) error {
	if ask.Kind != forestall.Redirect {
		return nil
	}
	for id := range ask.Weights {
		if !slices.ContainsFunc(g.Route.Endpoints, func(e forestall.Endpoint) bool { return e.Resource == id }) {
			return forestall.FieldErrors{{Field: "weights", Value: string(id), Remedy: "use resources that are in the route"}}
		}
	}
	return routing.Validate(routing.WithWeights(g.Route, ask.Weights))
}

// ApproveOperation starts a proposed operation or resumes a paused rollout.
func (b *Backend) ApproveOperation(ctx context.Context, w rpc.Write, id forestall.OperationID) (forestall.Operation, error) {
	if op, ok := b.raft.State().Operation(id); ok && op.Rollout != nil && op.State == forestall.Running {
		return b.changeOperation(ctx, w, id, operation.Resume, "approved")
	}
	s, err := b.raft.Change(ctx, w, fsm.ApproveOperation{ID: id, Actor: w.Caller.Name, Reason: w.Reason})
	if err != nil {
		return forestall.Operation{}, err
	}
	op, _ := s.Operation(id)
	return op, nil
}

// PauseOperation pauses a rollout at its current stage.
func (b *Backend) PauseOperation(ctx context.Context, w rpc.Write, id forestall.OperationID) (forestall.Operation, error) {
	return b.changeOperation(ctx, w, id, operation.Pause, "paused")
}

// changeOperation commits the command that an operator's request produces for an operation. It
// needs no request ID, because a repeated request changes nothing.
func (b *Backend) changeOperation(ctx context.Context, w rpc.Write, id forestall.OperationID, command func(forestall.Operation, string) (fsm.Command, error), verb string) (op forestall.Operation, err error) {
	w.RequestID = ""
	for range maxAttempts { // the operation may advance concurrently
		s, readErr := b.raft.Read(ctx, consensus.Default)
		if readErr != nil {
			return op, readErr
		}
		var ok bool
		if op, ok = s.Operation(id); !ok {
			return op, fmt.Errorf("operation %q: %w", id, forestall.ErrUnknown)
		}
		c, refused := command(op, verb+" by "+w.Caller.Name+": "+w.Reason)
		if refused != nil {
			return op, refused
		}
		if c == nil { // it is already in the requested state
			return op, nil
		}
		if s, err = b.raft.Change(ctx, w, c); err == nil {
			op, _ = s.Operation(id)
			return op, nil
		} else if !errors.Is(err, forestall.ErrConflict) {
			return forestall.Operation{}, err
		}
	}
	return forestall.Operation{}, err
}

// maxAttempts limits the retries of an operator's request that conflicts with the operation's
// own progress.
const maxAttempts = 5

// CancelOperation cancels an operation that awaits approval, or rolls back a running
// one.
func (b *Backend) CancelOperation(ctx context.Context, w rpc.Write, id forestall.OperationID) (forestall.Operation, error) {
	return b.changeOperation(ctx, w, id, cancel, "cancelled")
}

func cancel(op forestall.Operation, why string) (fsm.Command, error) {
	switch op.State {
	case forestall.Undoing, forestall.Undone, forestall.Cancelled:
		return nil, nil
	case forestall.Succeeded, forestall.FailedOperation:
		return nil, fmt.Errorf("cancel %s: %w: the operation has already ended (%s at %s)", op.ID, forestall.ErrRefused, op.State, op.EndedAt.UTC().Format(time.RFC3339))
	case forestall.AwaitingApproval:
		return fsm.EndOperation{ID: op.ID, State: forestall.Cancelled, Error: why}, nil
	}
	if operation.Reverting(op) {
		return nil, nil
	}
	return fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Message: why, Undo: true}, nil
}
