package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Member is another node of the group, which could take over as the writer.
type Member struct {
	Node forestall.NodeID
	Peer string // host:port of the agent's peer API; empty if it has none
	Key  string // hexadecimal SHA-256 of the agent's public key; empty if unknown
}

// Peers sends requests to the agents of other nodes.
type Peers interface {
	// Promise requests a peer grant. If it returns nil, m will not acquire the group's
	// lease for ttl plus clock drift.
	Promise(ctx context.Context, m Member, group forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) error
	// Acquit releases the peer grant of round.
	Acquit(ctx context.Context, m Member, group forestall.GroupID, round uint64) error
}

// overdue returns the leases for which the peers must be asked now. After a stall, too little of a
// lease is left to wait for another timeout of the servers. It shortens wait, as returned by due,
// to the time when the next lease is overdue.
func (k *Keeper) overdue(now time.Time, wait time.Duration) (overdue []*lease, _ time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, l := range k.leases {
		switch left := l.overdue.Sub(now); {
		case l.overdue.IsZero() || l.denied:
		case left <= 0:
			l.overdue, overdue = time.Time{}, append(overdue, l)
		case wait == 0 || left < wait:
			wait = left
		}
	}
	return overdue, wait
}

// extend tries to extend a lease that no server renewed. Renewal requests to the
// servers continue meanwhile.
func (k *Keeper) extend(ctx context.Context, l *lease) {
	ticket, err := k.guardian.Ticket(ctx, l.group)
	if err != nil {
		return
	}
	sent := time.Now()
	held, err := k.guardian.Leases(ctx)
	k.mu.Lock()
	if err != nil || l.Check(held[l.group]) != nil { // grants for an ended lease would delay the failover
		k.mu.Unlock()
		return
	}
	s, r, err := k.state(l).BeginExtension(sent, rand.Uint64())
	l.State = s
	replaced := k.leases[l.group] != l
	k.mu.Unlock()
	if replaced || errors.Is(err, errAsking) {
		return
	}
	if err == nil {
		err = k.requestPeerGrants(ctx, l.group, s, r)
	}
	if err == nil {
		err = k.guardian.Grant(ctx, l.group, ticket, s.Resource, s.Epoch, s.TTL)
	}
	defer signal(k.kick)
	k.mu.Lock()
	defer k.mu.Unlock()
	if s.Asking {
		l.State = l.EndExtension(err)
	}
	log := k.log.With("group", l.group, "resource", s.Resource, "epoch", s.Epoch)
	switch {
	case ctx.Err() != nil || k.leases[l.group] != l:
	case err != nil:
		if s.Asking && l.overdue.IsZero() {
			l.overdue = time.Now().Add(retryBackoff.Max)
		}
		level := slog.LevelDebug
		if !l.warned {
			level, l.warned = slog.LevelWarn, true
		}
		log.Log(ctx, level, "no server is reachable and the lease cannot be extended; the writer will be stopped when it expires", "err", err)
	default:
		k.requests.WithLabelValues("alone").Inc()
		if !s.Alone {
			log.Warn("no server is reachable; the writer keeps running", "reason", reason(s.Terms))
		}
		k.extended(l, sent)
	}
}

// requestPeerGrants asks all members of r concurrently, and fails if any of them does not
// grant.
func (k *Keeper) requestPeerGrants(ctx context.Context, group forestall.GroupID, s State, r Round) error {
	ctx, cancel := context.WithTimeout(ctx, s.PeerTimeout())
	defer cancel()
	answers := make(chan error, len(r.Members))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for _, m := range r.Members {
		wg.Go(func() {
			err := errors.New("its agent has no peer address")
			if m.Peer != "" {
				err = k.peers.Promise(ctx, m, group, s.Epoch, s.TTL, r.ID)
			}
			if err != nil {
				err = fmt.Errorf("no peer lease grant from %s: %w", m.Node, err)
			}
			answers <- err
		})
	}
	for range r.Members {
		if err := <-answers; err != nil {
			return err
		}
	}
	return nil
}

// releasePeerGrants releases the grants of r, so that a move need not wait for their expiry.
// If a request is lost, that grant expires normally.
func (k *Keeper) releasePeerGrants(ctx context.Context, group forestall.GroupID, r Round) {
	ctx, cancel := context.WithTimeout(ctx, firstTimeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, m := range r.Members {
		if m.Peer == "" {
			continue
		}
		wg.Go(func() {
			if err := k.peers.Acquit(ctx, m, group, r.ID); err != nil {
				k.log.Debug("cannot release a peer lease grant; it will expire", "group", group, "node", m.Node, "err", err)
			}
		})
	}
}
