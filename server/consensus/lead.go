package consensus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/api/forestall"
)

// errTenureOver is the cause with which a tenure's context ends.
var errTenureOver = fmt.Errorf("leadership ended: %w", forestall.ErrNotLeader)

// tenure is one uninterrupted period of leadership. It ends with the term, or at a stall.
type tenure struct {
	term   uint64
	began  time.Time
	ctx    context.Context // cancelled when the tenure ends
	cancel context.CancelCauseFunc
	ready  chan struct{} // closed once a barrier of this term has been applied
}

// watch processes raft's leadership notifications.
func (n *Node) watch() {
	for {
		select {
		case leader := <-n.notify:
			n.updateTenure(func() { n.leader = leader })
		case <-n.done:
			return
		}
	}
}

// stalled handles a log write that has exceeded the stall limit. The watchdog calls it before
// replication is suspended, so that the leader's work is cancelled first.
func (n *Node) stalled(took time.Duration) (wasLeading bool) {
	wasLeading = n.Leading()
	n.updateTenure(func() { n.suspended = true })
	n.metrics.stalls.Inc()
	n.stallEnded = make(chan struct{})
	if !wasLeading {
		n.cfg.Log.Warn("log store stalled", "took", took)
		return false
	}
	term := n.raft.CurrentTerm()
	n.stalledIn.Store(term)
	n.cfg.Log.Error("log store stalled; stepping down as leader", "term", term, "took", took)
	stallEnded := n.stallEnded
	n.wg.Go(func() { n.handOverFunc(stallEnded) })
	return true
}

// noteAppliedTerm is called with the term of each applied entry. It resets the stall limit
// once another leader has committed.
func (n *Node) noteAppliedTerm(term uint64) {
	if lost := n.stalledIn.Load(); lost != 0 && term > lost && !n.Leading() {
		n.stalledIn.Store(0)
		n.watchdog.resetLimit()
	}
}

// unstalled is called by the watchdog after replication has resumed.
func (n *Node) unstalled() {
	n.cfg.Log.Info("log store recovered")
	close(n.stallEnded)
	n.updateTenure(func() { n.suspended = false })
}

func (n *Node) endTenure() { n.updateTenure(func() { n.ended = true }) }

// updateTenure calls change under mu, and begins or ends the tenure accordingly. When it
// returns, the context of an ended tenure is done.
func (n *Node) updateTenure(change func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	was := n.leader
	change()
	t := n.tenure.Load()
	if t != nil && (!n.leader || n.suspended || n.ended) {
		n.tenure.Store(nil)
		t.cancel(errTenureOver)
		t = nil
	}
	if t == nil && n.leader && !n.suspended && !n.ended {
		t = &tenure{term: n.raft.CurrentTerm(), began: time.Now(), ready: make(chan struct{})}
		t.ctx, t.cancel = context.WithCancelCause(context.Background())
		n.tenure.Store(t)
	}
	if was != n.leader {
		n.metrics.leader.Set(map[bool]float64{true: 1}[n.leader])
	}
	select {
	case n.changed <- struct{}{}:
	default:
	}
}

// handOver asks the peer with the newest log to start an election, unless the stall ends
// within one leader lease. After that time the leader would step down anyway. An earlier
// election would cost more than a brief stall, especially if all disks are slow, because each
// candidate needs two writes.
//
// As in a leadership transfer (Ongaro's thesis, 3.10), the other servers vote although they
// know a leader, which saves their election timeouts. If the request is lost, those timeouts
// lead to the same result.
func (n *Node) handOver(stallEnded <-chan struct{}) {
	id, addr, ok := n.trans.successor(n.voters(), 2*n.timing.heartbeat)
	if !ok {
		return
	}
	timer := time.NewTimer(n.timing.lease)
	defer timer.Stop()
	select {
	case <-stallEnded:
		return
	case <-n.done:
		return
	case <-timer.C:
	}
	if err := n.trans.requestTakeover(raft.ServerID(n.cfg.ID), id, addr); err != nil {
		n.cfg.Log.Warn("asked a peer to take over", "peer", id, "err", err)
		return
	}
	n.cfg.Log.Info("asked a peer to take over", "peer", id)
}

// leadLoop calls lead once for each period of leadership.
func (n *Node) leadLoop(ctx context.Context, lead func(context.Context, uint64) error) error {
	for {
		t := n.tenure.Load()
		if t == nil || t.ctx.Err() != nil {
			select {
			case <-ctx.Done():
				return nil
			case <-n.changed:
				continue
			}
		}
		if err := n.lead(t, lead); err != nil {
			return err
		}
	}
}

// lead waits until all earlier commits are applied, runs the leader callback, and returns when
// this period of leadership has ended.
func (n *Node) lead(t *tenure, lead func(context.Context, uint64) error) error {
	if err := n.catchUp(t); err != nil {
		n.cfg.Log.Info("failed to establish leadership", "term", t.term, "err", err)
		return nil
	}
	close(t.ready)
	n.cfg.Log.Info("leading", "term", t.term)
	start := time.Now()
	n.members.start(t.ctx)
	err := lead(t.ctx, t.term)
	if err != nil && t.ctx.Err() == nil {
		return fmt.Errorf("lead term %d: %w", t.term, err)
	}
	<-t.ctx.Done()
	n.members.stop()
	n.cfg.Log.Info("leadership ended", "term", t.term, "took", time.Since(start))
	return nil
}

// catchUp waits until an entry of this term is committed and applied, and with
// it everything before. It returns an error only when the tenure is over.
func (n *Node) catchUp(t *tenure) error {
	for {
		err := n.await(t.ctx, func() error { return n.raft.Barrier(n.timing.election).Error() })
		if err == nil && t.ctx.Err() == nil {
			return nil
		}
		if t.ctx.Err() != nil {
			return context.Cause(t.ctx)
		}
		// Retry shortly. Either raft was busy, or the notification of lost leadership has not
		// arrived yet.
		wait := time.NewTimer(n.timing.heartbeat / 10)
		select {
		case <-t.ctx.Done():
		case <-wait.C:
		}
		wait.Stop()
	}
}

// TransferLeadership transfers leadership to the given server, or to the most
// up-to-date one if to is empty. It returns once this server has stepped down, and
// fails after an election timeout or when ctx is done.
//
// It avoids the library's transfer, which can hang and then makes the server reject
// all proposals in later terms (hashicorp/raft#696).
func (n *Node) TransferLeadership(ctx context.Context, to forestall.ServerID) error {
	t := n.tenure.Load()
	if t == nil {
		return fmt.Errorf("transfer leadership: %w", forestall.ErrNotLeader)
	}
	voters := n.voters()
	if to != "" {
		if voters = slices.DeleteFunc(voters, func(s raft.Server) bool { return s.ID != raft.ServerID(to) }); len(voters) == 0 {
			return fmt.Errorf("transfer leadership to %s: %w", to, forestall.ErrUnknown)
		}
	}
	id, address, ok := n.trans.successor(voters, 2*n.timing.heartbeat)
	if !ok {
		return fmt.Errorf("transfer leadership: no eligible server is responding: %w", forestall.ErrUnavailable)
	}
	ctx, cancel := context.WithTimeout(ctx, n.timing.election)
	defer cancel()
	select {
	case n.commitSlot <- struct{}{}: // block commits, because the successor needs the whole log
		defer func() { <-n.commitSlot }()
	case <-ctx.Done():
		return fmt.Errorf("transfer leadership: not started: %w: %w", forestall.ErrUnavailable, ctx.Err())
	}
	for c, _ := n.trans.contact(id); c.lastIndex < n.raft.LastIndex(); c, _ = n.trans.contact(id) {
		select {
		case <-t.ctx.Done():
			return nil
		case <-ctx.Done():
			return fmt.Errorf("transfer leadership: %s has not caught up yet: %w: %w", id, forestall.ErrUnavailable, ctx.Err())
		case <-time.After(n.timing.heartbeat / 100):
		}
	}
	if err := n.await(ctx, func() error { return n.trans.requestTakeover(raft.ServerID(n.cfg.ID), id, address) }); err != nil && ctx.Err() == nil {
		return fmt.Errorf("transfer leadership: %w: %w", forestall.ErrUnavailable, err)
	}
	select {
	case <-t.ctx.Done():
		return nil
	case <-ctx.Done():
		return fmt.Errorf("transfer leadership: %s was asked to take over but is not the leader yet: %w: %w", id, forestall.ErrOutcomeUnknown, ctx.Err())
	}
}
