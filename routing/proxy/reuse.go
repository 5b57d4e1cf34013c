package proxy

import "github.com/forestall/forestall/internal/net/proxyproto"

// poolKey is what the requests on one backend connection must have in common.
type poolKey struct {
	address, tls, ca, proxyProtocol string
	client                          proxyproto.Header // only with proxyProtocol
}

func (r *request) poolKey(l *link) poolKey {
	key := poolKey{address: l.address, tls: r.listen.BackendTLS, ca: r.listen.BackendCAFile, proxyProtocol: r.listen.ProxyProtocol}
	if key.proxyProtocol != "" {
		key.client = r.from.Header
	}
	return key
}

// reuse returns a link over one of the open connections to e, or nil if none can take the call.
func (rt *route) reuse(c *call, e *endpoint) *link {
	r := c.request
	if r == nil || c.redial != nil {
		return nil
	}
	l := &link{e: e, dialled: -1}
	if l.address, l.epoch = rt.addressAndEpoch(e); r.http2 {
		l.window = r.window()
		l.http2 = e.pool.reserve(r.poolKey(l), l.window)
	} else {
		l.http1 = e.idle.take(r.poolKey(l), r.safeToRepeat())
	}
	if l.http1 == nil && l.http2 == nil {
		return nil
	}
	c.at.Store(e)
	return l
}

// closeIdle closes the connections to e that carry no request, and its HTTP/2 connections once they carry none.
func (e *endpoint) closeIdle(keepLater bool) {
	e.pool.retire()
	e.idle.setOpen(false)
	e.idle.setOpen(keepLater)
}
