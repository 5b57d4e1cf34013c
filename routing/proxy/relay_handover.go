package proxy

import (
	"errors"
	"math"
	"net"
	"os"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/listeners"
)

// A relayed connection has no state outside its two sockets, so another process can continue it.

// detach stops both directions at their next read, after which they have forwarded all that they have read.
func (c *conn) detach(pass func(listeners.Pair) error) {
	if c.pass.CompareAndSwap(nil, &pass) {
		_ = errors.Join(c.client.SetReadDeadline(time.Now()), c.SetReadDeadline(time.Now())) // it may have ended
	}
}

// detached reports whether detach has caused err.
func (c *conn) detached(err error) bool {
	return c.pass.Load() != nil && errors.Is(err, os.ErrDeadlineExceeded) && c.clientState.Load() != 2
}

// passOn reports whether another process continues the connection.
func (c *conn) passOn(group forestall.GroupID) bool {
	pass := c.pass.Load()
	client, _ := c.client.(*net.TCPConn)
	backend, _ := c.Conn.(*net.TCPConn)
	return pass != nil && (*pass)(listeners.Pair{Group: string(group), Resource: string(c.e.id), Client: client, Backend: backend}) == nil
}

func (c *conn) canDetach() bool {
	_, plainClient := c.client.(*net.TCPConn)
	_, plainBackend := c.Conn.(*net.TCPConn)
	return plainClient && plainBackend
}

// MultiWriter reports whether the connections of a group need no epoch check. Only then is any epoch valid.
func (p *Proxy) MultiWriter(g forestall.GroupID) bool {
	return p.cfg.Authority == nil || p.cfg.Authority(g, math.MaxUint64)
}

// Adopt continues a connection that another router has released, or else closes it.
func (p *Proxy) Adopt(pair listeners.Pair) {
	p.mu.Lock()
	rt := p.routes[forestall.GroupID(pair.Group)]
	p.mu.Unlock()
	if rt == nil || !p.MultiWriter(rt.group) || !p.slots.Take(&rt.slots) {
		reset(pair.Client)
		reset(pair.Backend)
		return
	}
	l := &link{Conn: pair.Backend, e: rt.endpointOf(forestall.ResourceID(pair.Resource)), dialled: -1, resent: true}
	l.address, l.epoch = rt.addressAndEpoch(l.e)
	p.relaying.Add(1)
	go func() { // ends with the route at the latest
		defer p.relaying.Add(-1)
		defer p.slots.Return(&rt.slots)
		rt.beginClient(rt.lifetime)
		defer rt.endClient()
		rt.relayOver(rt.lifetime, pair.Client, l, nil, time.Now())
	}()
}

// endpointOf returns the endpoint of a resource, which need not be in the route.
func (rt *route) endpointOf(id forestall.ResourceID) *endpoint {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if i := slices.IndexFunc(rt.endpoints, func(e *endpoint) bool { return e.id == id }); i >= 0 {
		return rt.endpoints[i]
	}
	e := newEndpoint(id)
	e.Resource, rt.endpoints = id, append(rt.endpoints, e)
	return e
}
