package netallow

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
)

// ErrForbidden matches the errors for addresses that a Policy does not permit.
var ErrForbidden = errors.New("forbidden address")

// Policy holds a node's lists. The zero value permits everything.
type Policy struct {
	Node            string
	Listen, Connect List

	refused *atomic.Pointer[refusal] // see Watch
}

type refusal struct{ node, use, address, key string }

func (r *refusal) Is(target error) bool { return target == ErrForbidden }

func (r *refusal) Error() string {
	return fmt.Sprintf("node %s does not allow %s %s; change the spec, or add it to allow.%s in that node's agent configuration", r.node, r.use, r.address, r.key)
}

// ListenError returns the error for a listen address that is not permitted.
func (p Policy) ListenError(address string) error {
	return &refusal{p.Node, "listening on", address, "listen"}
}

// ConnectError returns the error for a destination that is not permitted.
func (p Policy) ConnectError(address string) error {
	r := &refusal{p.Node, "connections to", address, "connect"}
	if p.refused != nil {
		p.refused.Store(r)
	}
	return r
}

type contextKey struct{}

// With returns a context whose connections through this package are subject to p.
func With(ctx context.Context, p Policy) context.Context {
	return context.WithValue(ctx, contextKey{}, p)
}

func of(ctx context.Context) Policy {
	p, _ := ctx.Value(contextKey{}).(Policy)
	return p
}

// Watch returns a context, and a function that returns the last refusal under it, or nil.
// It is for callers whose client library does not wrap errors.
func Watch(ctx context.Context) (context.Context, func() error) {
	p := of(ctx)
	if p.Connect == nil {
		return ctx, func() error { return nil }
	}
	p.refused = new(atomic.Pointer[refusal])
	return With(ctx, p), func() error {
		if r := p.refused.Load(); r != nil {
			return r
		}
		return nil
	}
}

// Control returns a net.Dialer's Control function for one connection to address. It checks
// each IP address after name resolution, and is nil if no check is needed.
func Control(ctx context.Context, address string) func(network, resolved string, _ syscall.RawConn) error {
	p := of(ctx)
	if p.Connect.Permits(address) {
		return nil
	}
	return func(_, resolved string, _ syscall.RawConn) error { return p.connect(address, resolved) }
}

func (p Policy) connect(address, resolved string) error {
	switch {
	case p.Connect.Permits(resolved):
		return nil
	case address != resolved:
		address += " (" + resolved + ")"
	}
	return p.ConnectError(address)
}

// Dial is d.DialContext, restricted by the policy of ctx.
func Dial(ctx context.Context, d net.Dialer, network, address string) (net.Conn, error) {
	if !of(ctx).Connect.MayPermit(address) {
		return nil, of(ctx).ConnectError(address)
	}
	d.Control = Control(ctx, address)
	return d.DialContext(ctx, network, address)
}

// Dialer returns Dial in the form of an http.Transport's DialContext.
func Dialer(d net.Dialer) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return Dial(ctx, d, network, address)
	}
}

// Check returns an error unless address, or every IP address that it resolves to, is
// permitted. It is for connections that another program or a library opens.
func Check(ctx context.Context, address string) error {
	p := of(ctx)
	if p.Connect.Permits(address) {
		return nil
	}
	if !p.Connect.MayPermit(address) {
		return p.ConnectError(address)
	}
	all, err := resolve(ctx, address)
	for _, resolved := range all {
		if err := p.connect(address, resolved); err != nil {
			return err
		}
	}
	return err
}

// CheckResolved is like Check for a caller that has resolved address itself.
func CheckResolved(ctx context.Context, address, resolved string) error {
	if p := of(ctx); !p.Connect.Permits(address) {
		return p.connect(address, resolved)
	}
	return nil
}

// ListenAddress returns the address to bind for a listen address, or an error if the
// policy of ctx does not permit it.
func ListenAddress(ctx context.Context, address string) (string, error) {
	p := of(ctx)
	if p.Listen.Permits(address) {
		return address, nil
	}
	if p.Listen.MayPermit(address) {
		all, err := resolve(ctx, address)
		if err != nil {
			return "", err
		}
		for _, resolved := range all {
			if p.Listen.Permits(resolved) {
				return resolved, nil
			}
		}
	}
	return "", p.ListenError(address)
}

func resolve(ctx context.Context, address string) (all []string, err error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, ip := range ips {
		all = append(all, net.JoinHostPort(ip.Unmap().String(), port))
	}
	return all, err
}
