package notify

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/receiver"
)

// send makes one attempt to deliver m to the receiver r.
func (s *Service) send(ctx context.Context, name string, r stored, m receiver.Message) *receiver.Failure {
	if m.Cluster = s.Raft.State().ClusterID(); m.Began().After(r.OriginSince) {
		m.Origin = r.Origin
	}
	failure := s.Send(ctx, r.Target, m)
	lenient, differs := r.WithOptionalTLS()
	if r.RequiresTLS || !differs || failure != nil && !failure.Unverified {
		return failure
	}
	unprotected := failure != nil
	var err error
	if unprotected {
		failure = s.Send(ctx, lenient, m)
	} else {
		err = s.amend(ctx, name, func(now *stored) { now.RequiresTLS = now.RequiresTLS || now.Target == r.Target })
	}
	if err == nil && progressOf(s.Raft.State(), name).Unprotected != unprotected {
		err = s.updateProgress(ctx, name, func(p *progress) { p.Unprotected = unprotected })
	}
	if err != nil { // the next mail repeats it
		s.Log.Warn("failed to record whether a mail server has verified TLS", "receiver", name, "err", err)
	}
	return failure
}

// amend changes the record of a receiver.
func (s *Service) amend(ctx context.Context, name string, change func(*stored)) error {
	state := s.Raft.State()
	r, err := s.open(state, name)
	if err != nil {
		return err
	}
	before := r
	if change(&r); r == before {
		return nil
	}
	return s.Sealed.Put(ctx, rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}, state.SecurityRecord(receiverPrefix+name), r, "", "")
}

// identify gives r an origin, unless a server of the previous release could still send to it.
func (s *Service) identify(r *stored) {
	if r.Origin == "" && s.Raft.State().Has(fsm.SafeDefaults) {
		r.Origin, r.OriginSince = rand.Text(), time.Now().UTC()
	}
}

// identifyAll reports whether every readable receiver has an origin.
func (s *Service) identifyAll(ctx context.Context) bool {
	state := s.Raft.State()
	if !state.Has(fsm.SafeDefaults) {
		return false
	}
	for _, name := range receiverNames(state) {
		if _, err := s.open(state, name); err == nil && s.amend(ctx, name, s.identify) != nil {
			return false
		}
	}
	return true
}
