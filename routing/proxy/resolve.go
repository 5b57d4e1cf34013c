package proxy

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/listeners"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/routing/internal/lastaddr"
)

// newDialer returns the default of Config.Dial.
func newDialer() *lastaddr.Dialer {
	const keepAlive = listeners.KeepAliveSeconds * time.Second
	return &lastaddr.Dialer{
		LookUp: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		},
		Connect: func(ctx context.Context, address, resolved string) (net.Conn, error) {
			d := net.Dialer{Control: netallow.Control(ctx, address), KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: keepAlive, Interval: keepAlive, Count: -1}}
			return d.DialContext(ctx, "tcp", resolved)
		},
	}
}

// resolveAhead resolves the addresses of r in the background, if this node routes to them.
func (p *Proxy) resolveAhead(r forestall.Route) {
	for _, e := range r.Endpoints {
		if p.names != nil && p.cfg.Addresses.Connect.MayPermit(e.Address) && (len(r.Listen.Nodes) == 0 || slices.Contains(r.Listen.Nodes, p.cfg.Node)) {
			p.names.Prepare(e.Address)
		}
	}
}

// keepAddresses makes d use cfg.AddressFile.
func keepAddresses(d *lastaddr.Dialer, cfg *Config) {
	warn := func(err error) {
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			cfg.Log.Warn("cannot use the stored addresses of host names; the router needs DNS when it starts", "err", err)
		}
	}
	if warn(d.Load(cfg.AddressFile)); cfg.File != "" {
		saver := &durable.Saver{OnLateError: warn}
		d.Changed = func() { warn(saver.Save(func() error { return d.Save(cfg.AddressFile) })) }
	}
}
