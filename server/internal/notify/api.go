package notify

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/notice"
	"github.com/forestall/forestall/server/internal/receiver"
)

const (
	maxReceivers = 32

	eventAdded   = "receiver.added"
	eventRemoved = "receiver.removed"
)

// read returns a state that includes every change that has been acknowledged.
func (s *Service) read(ctx context.Context) (fsm.State, error) {
	err := s.Raft.Confirm(ctx)
	return s.Raft.State(), err
}

// ListReceivers implements rpc.NotificationBackend.
func (s *Service) ListReceivers(ctx context.Context) (*forestallpb.ListReceiversResponse, error) {
	state, err := s.read(ctx)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.ListReceiversResponse{FileReceivers: int32(s.FileReceivers)}
	for _, name := range receiverNames(state) {
		out.Receivers = append(out.Receivers, s.describe(state, name))
	}
	return out, nil
}

func (s *Service) describe(state fsm.State, name string) *forestallpb.Receiver {
	r, err := s.open(state, name)
	p := progressOf(state, name)
	if err != nil {
		p.noteAttempt(s.ID, &receiver.Failure{Reason: err.Error()})
	}
	m := &forestallpb.Receiver{
		Name: name, Kind: r.Kind, CreatedBy: r.CreatedBy, CreatedAt: convert.Time(r.CreatedAt), FailingSince: convert.Time(p.FailingSince),
		Pending: int32(len(s.queue.of(state).pending(name, r.Target, p))),
	}
	if err == nil {
		m.Destination = r.Destination()
	}
	if !p.At.IsZero() {
		m.LastDelivery = &forestallpb.Delivery{At: convert.Time(p.At), Server: string(p.Server), Error: p.Error}
	}
	return m
}

// AddReceiver implements rpc.NotificationBackend.
func (s *Service) AddReceiver(ctx context.Context, w rpc.Write, r *forestallpb.AddReceiverRequest) (*forestallpb.AddReceiverResponse, error) {
	target, err := receiver.Target{Kind: r.GetKind(), URL: r.GetUrl(), Secret: r.GetSecret(), CA: r.GetCa()}.Normalize()
	if err == nil && r.GetName() != "" {
		err = forestall.CheckName("name", r.GetName())
	}
	if err != nil {
		return nil, err
	}
	state, err := s.read(ctx)
	if err != nil {
		return nil, err
	}
	name, unchanged, err := s.nameFor(state, r.GetName(), target)
	switch {
	case err != nil:
		return nil, err
	case unchanged:
		return &forestallpb.AddReceiverResponse{Receiver: s.describe(state, name)}, nil
	case w.ValidateOnly:
		return &forestallpb.AddReceiverResponse{Changed: true, Receiver: &forestallpb.Receiver{Name: name, Kind: target.Kind, Destination: target.Destination()}}, nil
	}
	value := stored{Target: target, CreatedBy: w.Caller.Name, CreatedAt: time.Now().UTC(), RequiresTLS: true}
	if old, err := s.open(state, name); err == nil { // it may have open incidents
		value.Origin, value.OriginSince = old.Origin, old.OriginSince
	} else {
		s.identify(&value)
		value.OriginSince = time.Time{}
	}
	failure := s.sendTest(ctx, w, name, value)
	if failure != nil && !r.GetForce() {
		return nil, fmt.Errorf("%w: the receiver was not added, because the test from server %s failed: %s; correct that, or add it anyway with --force", forestall.ErrRefused, s.ID, failure)
	}
	message := fmt.Sprintf("receiver %s (%s, %s) added by %s", name, target.Kind, target.Destination(), w.Caller.Name)
	if err := s.Sealed.Put(ctx, w, state.SecurityRecord(receiverPrefix+name), value, eventAdded, message); err != nil {
		return nil, err
	}
	err = s.updateProgress(ctx, name, func(p *progress) { p.Unprotected = false; p.noteAttempt(s.ID, failure) })
	return &forestallpb.AddReceiverResponse{Receiver: s.describe(s.Raft.State(), name), Changed: true}, err
}

// nameFor returns the name under which to store target, and whether it is already stored. Without a
// wanted name, a receiver with the same URL is replaced, so that a new password adds no second one. PagerDuty's
// services differ only in their routing keys.
func (s *Service) nameFor(state fsm.State, wanted string, target receiver.Target) (name string, unchanged bool, _ error) {
	names := receiverNames(state)
	for _, other := range names {
		r, err := s.open(state, other)
		switch same := err == nil && r.URL == target.URL && (r.Kind != receiver.PagerDuty || r.Secret == target.Secret); {
		case same && cmp.Or(wanted, other) == other:
			return other, r.Target == target, nil
		case same:
			return "", false, fmt.Errorf("receiver %s has the same address: %w; remove it first", other, forestall.ErrExists)
		}
	}
	name = cmp.Or(wanted, target.Kind)
	for n := 2; wanted == "" && slices.Contains(names, name); n++ {
		name = fmt.Sprintf("%s-%d", target.Kind, n)
	}
	if len(names) >= maxReceivers && !slices.Contains(names, name) {
		return "", false, fmt.Errorf("%w: the cluster has the maximum of %d receivers; remove one first", forestall.ErrRefused, maxReceivers)
	}
	return name, false, nil
}

func (s *Service) sendTest(ctx context.Context, w rpc.Write, name string, r stored) *receiver.Failure {
	return s.send(ctx, name, r, receiver.Message{Test: &receiver.Test{Receiver: name, By: w.Caller.Name, At: time.Now().UTC()}})
}

// TestReceiver implements rpc.NotificationBackend.
func (s *Service) TestReceiver(ctx context.Context, w rpc.Write, name string) (*forestallpb.Receiver, error) {
	state, err := s.read(ctx)
	if err != nil {
		return nil, err
	}
	r, err := s.open(state, name)
	if err != nil {
		return nil, err
	}
	failure := s.sendTest(ctx, w, name, r)
	if err := s.updateProgress(ctx, name, func(p *progress) { p.noteAttempt(s.ID, failure) }); err != nil {
		return nil, err
	}
	return s.describe(s.Raft.State(), name), nil
}

// RemoveReceiver implements rpc.NotificationBackend.
func (s *Service) RemoveReceiver(ctx context.Context, w rpc.Write, name string) error {
	if err := s.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.writing.Release(1)
	state, err := s.read(ctx)
	if err != nil {
		return err
	}
	if !hasReceiver(state, name) {
		return fmt.Errorf("receiver %q: %w; run forestall notify list", name, forestall.ErrUnknown)
	}
	remove := put(state, receiverPrefix+name, nil)
	remove.Event, remove.Message = eventRemoved, fmt.Sprintf("receiver %s removed by %s", name, w.Caller.Name)
	return s.Raft.Commit(ctx, w.Caller.Name, remove, put(state, progressPrefix+name, nil))
}

// ListNotices implements rpc.NotificationBackend.
func (s *Service) ListNotices(context.Context) (all []*forestallpb.Notice, _ error) {
	for _, p := range slices.Backward(s.queue.of(s.Raft.State()).pages) {
		for _, e := range slices.Backward(p.entries) {
			if e.Notice != nil {
				all = append(all, noticeMessage(*e.Notice))
			}
		}
	}
	return all, nil
}

func noticeMessage(n notice.Notice) *forestallpb.Notice {
	m := &forestallpb.Notice{
		Id: n.ID, At: convert.Time(n.At), Action: n.Action, Result: n.Result, Severity: n.Severity, Summary: n.Summary, Group: string(n.Group), Operation: string(n.Operation),
		From: n.From, To: n.To, Reason: n.Reason, Error: n.Error, Downtime: n.Downtime, DataLoss: n.DataLoss, DataLossDetail: n.DataLossDetail,
	}
	if n.DowntimeSeconds != nil {
		m.DowntimeEstimate = durationpb.New(time.Duration(*n.DowntimeSeconds * float64(time.Second)))
	}
	return m
}
