package proxy

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/forestall/forestall/routing/balance"
)

// countFailure is what attempt does with the endpoints that refused, once for
// each client connection.
func (rt *route) countFailure(e *endpoint) { e.failed.Add(1) }

// attempt tries each endpoint that has a weight once, in the balancer's order.
// login is the client that is to log in there, when its turn comes; nil: the link
// is for something else, at once.
func (rt *route) attempt(ctx context.Context, login net.Conn, failed func(*endpoint)) *link {
	own := callOf(ctx)
	tried := []*endpoint{own.but}
	for ctx.Err() == nil && own.ctx.Err() == nil {
		e, turn := rt.pick(ctx, tried)
		if e == nil {
			return nil
		}
		l, err := rt.dial(ctx, e, turn, login)
		if err == nil {
			return l
		}
		own.at.Store(nil)
		if ctx.Err() != nil || errors.Is(err, errNoTurn) {
			return nil
		}
		if errors.Is(err, errChanged) {
			continue
		}
		tried = append(tried, e)
		rt.suspect(e)
		e.seen.fail()
		if failed != nil {
			failed(e)
		}
	}
	return nil
}

// errChanged is that the endpoint took no more, or moved, while we dialled: no fault of
// its own.
var errChanged = errors.New("the route has changed")

// errNoTurn is that the client has left before its turn to log in, or that this did
// not come in time: no fault of the server's.
var errNoTurn = errors.New("timed out in the login queue")

// dial connects to e when turn has come, and gives up as soon as e takes no more: who waits
// for a lost host must not miss the one that the route gives instead.
func (rt *route) dial(ctx context.Context, e *endpoint, turn chan struct{}, login net.Conn) (*link, error) {
	all := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := &dialling{cancel}
	if !rt.dialling(e, d) {
		return nil, errChanged
	}
	defer rt.dialled(e, d)
	var err error
	if !rt.await(ctx, e, turn) {
		err = errNoTurn
	}
	l := &link{e: e}
	l.address, l.epoch = rt.place(e)
	began := time.Now()
	if err == nil && login != nil {
		patience, over := context.WithTimeout(ctx, max(rt.spec().Listen.HoldFor.D(), time.Second))
		l.turn = e.logins.enter(patience, login)
		over()
		if l.turn == nil || left(login) {
			err = errNoTurn
		}
	}
	if err == nil {
		callOf(all).at.Store(e)
		dctx, done := context.WithTimeout(ctx, rt.p.cfg.DialTimeout)
		l.Conn, err = rt.dialBackend(dctx, l.address)
		done()
	}
	if ctx.Err() != nil && all.Err() == nil {
		if err == nil {
			l.Conn.Close() //nolint:errcheck // nothing was said on it
		}
		err = errChanged
	}
	if err != nil {
		l.turn.end(false)
		return nil, err
	}
	l.dialled = time.Since(began)
	return l, nil
}

// dialling is an attempt to connect, which ends when the endpoint takes no more.
type dialling struct{ end context.CancelFunc }

func (rt *route) dialling(e *endpoint, d *dialling) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if e.takes.Load() {
		e.dials[d] = struct{}{}
	}
	return e.takes.Load()
}

func (rt *route) dialled(e *endpoint, d *dialling) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	delete(e.dials, d)
}

// place is where e is, and the epoch of the route that says so.
func (rt *route) place(e *endpoint) (address string, epoch uint64) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return e.Address, rt.now.Epoch
}

// pick chooses an endpoint that is not among tried. Those that have just begun are taken
// where no other has room, and one connection after the other: who is held, so that ctx
// has an end, may get a turn to wait for.
func (rt *route) pick(ctx context.Context, tried []*endpoint) (e *endpoint, turn chan struct{}) {
	rt.weigh()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	now := time.Now()
	was := func(i int) bool { return slices.Contains(tried, rt.endpoints[i]) }
	full := func(e *endpoint) bool { return rt.pace(e, now) > 0 && (len(e.queue) > 0 || e.turn.After(now)) }
	i := rt.balance.Pick(func(i int) bool { return was(i) || full(rt.endpoints[i]) }, now)
	if i >= 0 {
		e = rt.endpoints[i]
		e.turn = now.Add(rt.pace(e, now))
		return e, nil
	}
	if _, held := ctx.Deadline(); !held {
		return nil, nil
	}
	if i = rt.balance.Pick(was, now); i < 0 {
		return nil, nil
	}
	e, turn = rt.endpoints[i], make(chan struct{})
	e.queue = append(e.queue, turn)
	if !e.calls {
		e.calls = true
		time.AfterFunc(e.turn.Sub(now), func() { rt.call(e) })
	}
	return e, turn
}

// next is the endpoint that is to get the work of another one soon: it is in the
// route without a weight while that has one, and does not drain. nil: none.
func (rt *route) next() *endpoint {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if !slices.ContainsFunc(rt.balance.Ends, func(s balance.Endpoint) bool { return s.Weight > 0 }) {
		return nil
	}
	for i, s := range rt.balance.Ends {
		if e := rt.endpoints[i]; s.Weight == 0 && !e.Draining {
			return e
		}
	}
	return nil
}

// takes reports whether e takes work, and the epoch in which it does.
func (rt *route) takes(e *endpoint) (epoch uint64, ok bool) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.now.Epoch, e.takes.Load()
}

// has reports whether e is in the route, with a weight or without.
func (rt *route) has(e *endpoint) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Contains(rt.endpoints[:len(rt.balance.Ends)], e)
}

// offers reports whether any endpoint has a weight.
func (rt *route) offers() bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.ContainsFunc(rt.balance.Ends, func(s balance.Endpoint) bool { return s.Weight > 0 })
}

// suspect has e tried after the others for a while; weights stay as they are.
func (rt *route) suspect(e *endpoint) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if i := slices.Index(rt.endpoints[:len(rt.balance.Ends)], e); i >= 0 {
		rt.balance.Ends[i].Suspect = time.Now().Add(suspectFor)
	}
}
