package backend

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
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
	guards, err := b.replica.CheckOnNodes(ctx, b.node.State(), op)
	if d.Guards = slices.Concat(d.Guards, guards); err != nil {
		return forestall.Operation{}, d, err
	}
	return op, d, nil
}

// startOperation is StartOperation without a dry run's checks on the nodes, which take time.
func (b *Backend) startOperation(ctx context.Context, w rpc.Write, ask rpc.Ask) (forestall.Operation, forestall.Decision, error) {
	s, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return forestall.Operation{}, forestall.Decision{}, err
	}
	g, ok := s.Group(ask.Group)
	if !ok {
		return forestall.Operation{}, forestall.Decision{}, fmt.Errorf("group %q: %w", ask.Group, forestall.ErrUnknown)
	}
	now := time.Now().UTC()
	id := operationID(w, ask)
	ask.Kind = restartKind(s, ask)
	op, again := s.Operation(id) // of the same request
	switch {
	case again && ask.Undo:
		ask.Destination, ask.Rollout = op.Destination, op.Rollout
	case ask.Undo:
		kept, err := operation.RollbackTarget(g.Spec.ID, ask.Destination, s.ResourcesOf(g.Spec.ID), s.OperationsOf(g.Spec.ID))
		if err != nil {
			return forestall.Operation{}, forestall.Decision{}, b.node.Refuse(ctx, w, err)
		}
		ask.Destination, ask.Rollout = kept.ID, &forestall.RolloutSpec{Artifact: kept.Artifact, Steps: []int{100}, Soak: forestall.Duration(time.Second)}
	}
	asked := scheduler.Request{
		By: w.Caller.Name, Reason: w.Reason, Kind: ask.Kind, Source: ask.Source, Destination: ask.Destination, Environment: ask.Environment, Alone: ask.Alone,
		AcceptDataLoss: ask.AcceptDataLoss, PoweredOff: ask.PoweredOff, Node: ask.Node, Signal: ask.Signal,
	}
	if ask.Rollout != nil {
		asked.Artifact, asked.Baseline = ask.Rollout.Artifact, ask.Rollout.Baseline
	}
	d := scheduler.Decide(scheduler.NewRequestSnapshot(s, b.seen.ViewOf(s, g.Spec.ID, now), g, now, asked))
	if again { // what it needed then need not be there any more
		return op, d, nil
	}
	if err := redirectable(g, ask); err != nil {
		return forestall.Operation{}, d, err
	}
	if veto := scheduler.Binding(d); veto != nil {
		is := forestall.ErrRefused
		if veto.Name == "operation" {
			is = forestall.ErrBusy
		}
		b.recordRefused(ctx, w, s, d)
		return forestall.Operation{}, d, b.node.Refuse(ctx, w, fmt.Errorf("%s of %s: %w: guard %s: %s (required: %s); to unblock: %s", ask.Kind, ask.Group, is, veto.Name, veto.Value, veto.Limit, veto.Lifts))
	}
	op = scheduler.StartRequested(d, asked, id, s)
	op.Step, op.StepSince, op.Weights, op.Rollout = operation.FirstStep(ask.Kind), now, ask.Weights, ask.Rollout
	op.Restore = operation.RouteBeforeRestart(s, g)
	after, err := b.node.Change(ctx, w, fsm.RecordDecision{Decision: d}, fsm.StartOperation{Operation: op})
	if err != nil {
		return forestall.Operation{}, d, err
	}
	if op, ok = after.Operation(id); !ok {
		return op, d, fmt.Errorf("request_id %q: %w: the request was already handled, and its operation is no longer stored", w.RequestID, forestall.ErrExists)
	}
	return op, d, nil
}

// recordRefused keeps the decision on what a person asked for in vain (rule 11),
// unless the last one by hand says the same: who asks again and again must not
// push the others out, and each refusal is an event besides. It is best effort,
// since the refusal stands either way. It bears no request id: the same request
// may be granted later.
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
	if _, err := b.node.Change(ctx, w, fsm.RecordDecision{Decision: d}); err != nil {
		b.replica.Log.Warn("failed to record a rejected manual operation", "group", d.Group, "reason", d.Reason, "err", err)
	}
}

// operationID is the same for the same request id, so that one who asks again
// after an answer was lost finds what was started.
func operationID(w rpc.Write, ask rpc.Ask) forestall.OperationID {
	tail := raftlog.RandomID(4)
	if w.RequestID != "" {
		sum := sha256.Sum256([]byte(w.Caller.Name + "\x00" + w.RequestID))
		tail = hex.EncodeToString(sum[:6])
	}
	return forestall.OperationID(fmt.Sprintf("%s-%s-%s", ask.Group, ask.Kind, tail))
}

// redirectable refuses weights that the route cannot have.
func redirectable(g forestall.Group, ask rpc.Ask) error {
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
	if op, ok := b.node.State().Operation(id); ok && op.Rollout != nil && op.State == forestall.Running {
		return b.turn(ctx, w, id, operation.Resume, "approved")
	}
	s, err := b.node.Change(ctx, w, fsm.ApproveOperation{ID: id, Actor: w.Caller.Name, Reason: w.Reason})
	if err != nil {
		return forestall.Operation{}, err
	}
	op, _ := s.Operation(id)
	return op, nil
}

// PauseOperation pauses a rollout at its current stage.
func (b *Backend) PauseOperation(ctx context.Context, w rpc.Write, id forestall.OperationID) (forestall.Operation, error) {
	return b.turn(ctx, w, id, operation.Pause, "paused")
}

// turn does to a running operation what how says, for a person. It needs no request id:
// what is so already is no change.
func (b *Backend) turn(ctx context.Context, w rpc.Write, id forestall.OperationID, how func(forestall.Operation, string) (fsm.Command, error), what string) (op forestall.Operation, err error) {
	w.RequestID = ""
	for range turns { // the step may end while we ask
		s, readErr := b.node.Read(ctx, consensus.Default)
		if readErr != nil {
			return op, readErr
		}
		var ok bool
		if op, ok = s.Operation(id); !ok {
			return op, fmt.Errorf("operation %q: %w", id, forestall.ErrUnknown)
		}
		c, refused := how(op, what+" by "+w.Caller.Name+": "+w.Reason)
		if refused != nil {
			return op, refused
		}
		if c == nil { // it is so already
			return op, nil
		}
		if s, err = b.node.Change(ctx, w, c); err == nil {
			op, _ = s.Operation(id)
			return op, nil
		} else if !errors.Is(err, forestall.ErrConflict) {
			return forestall.Operation{}, err
		}
	}
	return forestall.Operation{}, err
}

// turns is how often an operation may end a step before a person's word.
const turns = 5

// CancelOperation cancels an operation that awaits approval, or rolls back a running
// one.
func (b *Backend) CancelOperation(ctx context.Context, w rpc.Write, id forestall.OperationID) (forestall.Operation, error) {
	return b.turn(ctx, w, id, cancel, "cancelled")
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
	return fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Message: why, Undo: true}, nil
}
