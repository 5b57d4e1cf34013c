package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
)

// restriction holds a route as it was received, and an error for any file or address in it
// that the node's allow lists forbid.
type restriction struct {
	declared forestall.Route
	err      error
}

// restrict removes from r the file paths that the node's allow list forbids. The rest of the
// route must still be applied, or clients would stay with a former primary.
func (p *Proxy) restrict(r forestall.Route) (forestall.Route, restriction) {
	found := restriction{declared: r}
	for _, f := range []struct {
		field string
		path  *string
	}{{"pass_file", &r.Listen.PassFile}, {"cert_file", &r.Listen.CertFile}, {"key_file", &r.Listen.KeyFile}, {"backend_ca_file", &r.Listen.BackendCAFile}} {
		if *f.path == "" || p.cfg.PermitFile == nil {
			continue
		}
		if err := p.cfg.PermitFile("listen."+f.field, *f.path); err != nil {
			*f.path, found.err = "", errors.Join(found.err, err)
		}
	}
	for _, e := range r.Endpoints {
		if !p.cfg.Addresses.Connect.MayPermit(e.Address) {
			found.err = errors.Join(found.err, fmt.Errorf("endpoint %s: %w", e.Resource, p.cfg.Addresses.ConnectError(e.Address)))
		}
	}
	return r, found
}

// withRefusal adds any allow-list error to a route's status.
func (p *Proxy) withRefusal(s forestall.RouterStatus) forestall.RouterStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.restrictions[s.Group].err; err != nil {
		s.Error = strings.TrimPrefix(s.Error+"; "+strings.ReplaceAll(err.Error(), "\n", "; "), "; ")
	}
	return s
}

// declaredRoutes returns the routes as they were received, before restrict. Storing these lets
// the next start check them against the allow lists configured then.
func (p *Proxy) declaredRoutes() []forestall.Route {
	routes := p.Routes()
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, r := range routes {
		if d := p.restrictions[r.Group].declared; sameVersion(d, r) && d.Group == r.Group {
			routes[i] = d
		}
	}
	return routes
}

// listen opens a listener on address if the node permits it.
func (p *Proxy) listen(ctx context.Context, address string) (net.Listener, error) {
	ctx, cancel := context.WithTimeout(netallow.With(ctx, p.cfg.Addresses), p.cfg.DialTimeout)
	defer cancel()
	address, err := netallow.ListenAddress(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("listen.address: %w", err)
	}
	return p.cfg.Listen(address)
}

// dialAllowed connects to an endpoint if the node permits the address that it resolves to.
func (rt *route) dialAllowed(ctx context.Context, address string) (net.Conn, error) {
	p := rt.p
	if p.cfg.Addresses.Connect == nil {
		return p.cfg.Dial(ctx, address)
	}
	if p.names != nil && !p.cfg.Addresses.Connect.MayPermit(address) { // without a DNS query
		return nil, p.cfg.Addresses.ConnectError(address)
	}
	c, err := p.cfg.Dial(netallow.With(ctx, p.cfg.Addresses), address)
	if errors.Is(err, netallow.ErrForbidden) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if r, routed := p.restrictions[rt.group]; routed && r.err == nil {
			p.restrictions[rt.group] = restriction{r.declared, fmt.Errorf("endpoint: %w", err)}
		}
	}
	return c, err
}
