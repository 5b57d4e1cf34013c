// Package lastaddr connects to host names, and uses their last known addresses while DNS is down.
package lastaddr

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// lookUpEvery limits the queries for one name.
	lookUpEvery = time.Second
	// patience is how long after the start of a query clients wait for it, if an address is known.
	patience      = 50 * time.Millisecond
	lookUpTimeout = 15 * time.Second
	// maxNames is far above the number of hosts in a cluster.
	maxNames = 4096
)

// Dialer is safe for concurrent use.
type Dialer struct {
	LookUp func(ctx context.Context, host string) ([]netip.Addr, error)
	// Connect opens a connection to resolved, which is address with an IP address as its host.
	Connect func(ctx context.Context, address, resolved string) (net.Conn, error)
	// Changed, if set, is called when a name has a new address. No client waits for it.
	Changed func()

	mu    sync.Mutex // also guards the names' fields
	names map[string]*name
}

type name struct {
	addresses []netip.Addr // of the last successful query
	worked    netip.Addr
	err       error
	asked     time.Time
	pending   chan struct{} // closed at the end of the running query; nil if there is none
}

func split(address string) (host, port string, named bool) {
	host, port, _ = net.SplitHostPort(address)
	_, err := netip.ParseAddr(host)
	return host, port, host != "" && err != nil
}

// Prepare begins to resolve an address, so that it is known before the first client needs it.
func (d *Dialer) Prepare(address string) {
	if host, _, named := split(address); named {
		d.refresh(host)
	}
}

// refresh starts a query if one is due. It returns the name and a copy of its state.
func (d *Dialer) refresh(host string) (*name, name) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil {
		d.names = map[string]*name{}
	}
	n := d.names[host]
	if n == nil {
		if len(d.names) >= maxNames {
			maps.DeleteFunc(d.names, func(_ string, old *name) bool { return time.Since(old.asked) > time.Hour })
		}
		n = &name{}
		d.names[host] = n
	}
	if n.pending == nil && time.Since(n.asked) >= lookUpEvery {
		n.asked, n.pending = time.Now(), make(chan struct{})
		go d.lookUp(host, n)
	}
	return n, *n
}

func (d *Dialer) lookUp(host string, n *name) {
	ctx, cancel := context.WithTimeout(context.Background(), lookUpTimeout)
	defer cancel()
	found, err := d.LookUp(ctx, host)
	d.mu.Lock()
	changed := slices.ContainsFunc(found, func(a netip.Addr) bool { return !slices.Contains(n.addresses, a) })
	if n.err = err; len(found) > 0 {
		n.addresses = found
	}
	close(n.pending)
	n.pending = nil
	if d.mu.Unlock(); changed && d.Changed != nil {
		d.Changed()
	}
}

// resolve returns the addresses of a host, beginning with the one that worked last.
func (d *Dialer) resolve(ctx context.Context, host string) (*name, []netip.Addr, error) {
	n, known := d.refresh(host)
	if known.pending != nil {
		var enough <-chan time.Time
		if known.addresses != nil {
			enough = time.After(patience - time.Since(known.asked))
		}
		select {
		case <-known.pending:
		case <-enough:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if n.addresses == nil {
		return nil, nil, errors.Join(errors.New("no address of "+host+" is known"), n.err)
	}
	first := max(0, slices.Index(n.addresses, n.worked))
	return n, slices.Concat(n.addresses[first:], n.addresses[:first]), nil
}

// Dial connects to address. The addresses of its host share the time until the deadline of ctx.
func (d *Dialer) Dial(ctx context.Context, address string) (net.Conn, error) {
	host, port, named := split(address)
	if !named {
		return d.Connect(ctx, address, address)
	}
	n, all, failures := d.resolve(ctx, host)
	for i, ip := range all {
		share := lookUpTimeout
		if deadline, ok := ctx.Deadline(); ok {
			share = time.Until(deadline) / time.Duration(min(2, len(all)-i))
		}
		attempt, cancel := context.WithTimeout(ctx, share)
		c, err := d.Connect(attempt, address, net.JoinHostPort(ip.Unmap().String(), port))
		if cancel(); err == nil {
			d.mu.Lock()
			n.worked = ip
			d.mu.Unlock()
			return c, nil
		}
		failures = errors.Join(failures, err)
	}
	return nil, failures
}
