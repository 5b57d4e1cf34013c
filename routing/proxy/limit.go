package proxy

// occupy takes one of the MaxConns places, and reports whether it was free. vacate must follow in either case.
func (p *Proxy) occupy() bool { return p.open.Add(1) <= int64(p.cfg.MaxConns) }

func (p *Proxy) vacate() { p.open.Add(-1) }

// beginRequest reports whether the router has room for a request on c. The place of a connection covers
// one request at a time. Each further one needs its own, because it too may open a backend connection.
// endRequest must follow in either case.
func (p *Proxy) beginRequest(c *httpClientConn) bool { return c.requests.Add(1) == 1 || p.occupy() }

func (p *Proxy) endRequest(c *httpClientConn) {
	if c.requests.Add(-1) > 0 {
		p.vacate()
	}
}
