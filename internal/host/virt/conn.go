// Package virt is a small libvirt client. It adds deadlines, the creation of a
// machine from an image with cloud-init data, and telemetry to go-libvirt.
package virt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/digitalocean/go-libvirt"
	"github.com/digitalocean/go-libvirt/socket"
	"github.com/digitalocean/go-libvirt/socket/dialers"

	"github.com/forestall/forestall/internal/net/netallow"
)

// DefaultURI is the local system daemon.
const DefaultURI = "qemu:///system"

// Conn is a connection to libvirt that is bound to a context. go-libvirt's methods
// take none, so the socket is closed when the context ends, which fails every call.
// The daemon may still complete an interrupted call.
type Conn struct {
	*libvirt.Libvirt
	socket net.Conn
	unbind func() bool
}

// Dial connects to uri, or to DefaultURI if it is empty. The connection is usable
// until ctx ends. The transports are unix, tcp, tls and ssh.
func Dial(ctx context.Context, uri string) (*Conn, error) {
	u, err := url.Parse(cmp.Or(uri, DefaultURI))
	if err != nil {
		return nil, errors.New("invalid libvirt URI; use one such as " + DefaultURI)
	}
	dialer, err := dialerFor(ctx, u)
	if err != nil {
		return nil, err
	}
	fail := func(err error) (*Conn, error) {
		remedy := "check that libvirtd is installed, running and listening there"
		if errors.Is(err, fs.ErrPermission) && u.Host == "" {
			remedy = "run as root or as a member of the libvirt group"
		}
		if tunnel, ok := dialer.(*sshDialer); ok {
			err, remedy = tunnel.explain(err), "check that this user can connect with virsh without a prompt"
		}
		return nil, fmt.Errorf("connect to libvirt at %s://%s%s: %w; %s", u.Scheme, u.Host, u.Path, cmp.Or(ctx.Err(), err), remedy)
	}
	s, err := dialContext(ctx, dialer)
	if err != nil {
		return fail(err)
	}
	c := &Conn{Libvirt: libvirt.NewWithDialer(dialers.NewAlreadyConnected(s)), socket: s}
	c.unbind = context.AfterFunc(ctx, func() { _ = s.Close() })
	if err := c.ConnectToURI(libvirt.RemoteURI(u)); err != nil {
		c.unbind()
		_ = s.Close()
		return fail(err)
	}
	return c, nil
}

// Close ends the connection.
func (c *Conn) Close() {
	_ = c.ConnectClose() // without it, the daemon logs an error
	c.unbind()
	_ = c.socket.Close()
}

func dialContext(ctx context.Context, d socket.Dialer) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	done := make(chan result)
	go func() {
		conn, err := d.Dial()
		select {
		case done <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-done:
		return r.conn, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// dialerFor selects the transport. go-libvirt's own URI handling hides the socket,
// which Conn needs to enforce deadlines.
func dialerFor(ctx context.Context, u *url.URL) (socket.Dialer, error) {
	_, transport, _ := strings.Cut(u.Scheme, "+")
	query := u.Query()
	take := func(name string) string {
		defer query.Del(name)
		return query.Get(name)
	}
	if port, remote := map[string]string{"tcp": "16509", "tls": "16514", "": "16514", "ssh": "22"}[transport]; remote && transport+u.Host != "" {
		if err := netallow.Check(ctx, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))); err != nil {
			return nil, err
		}
	}
	var d socket.Dialer
	switch {
	case transport == "unix", transport == "" && u.Host == "":
		d = dialers.NewLocal(dialers.WithSocket(cmp.Or(take("socket"), localSocket(u.Path))))
	case transport == "tcp":
		d = dialers.NewRemote(u.Hostname(), dialers.UsePort(cmp.Or(u.Port(), "16509")))
	case transport == "tls", transport == "":
		options := []dialers.TLSOption{dialers.UseTLSPort(cmp.Or(u.Port(), "16514"))}
		if path := take("pkipath"); path != "" {
			options = append(options, dialers.UsePKIPath(path))
		}
		d = dialers.NewTLS(u.Hostname(), options...)
	case transport == "ssh":
		var err error
		if d, err = newSSHDialer(ctx, u, take("keyfile"), take("known_hosts")); err != nil {
			return nil, err
		}
	default:
		return nil, fmt.Errorf("unsupported libvirt transport %q; use unix, tcp, tls or ssh", transport)
	}
	for name := range query {
		return nil, fmt.Errorf("unsupported libvirt URI parameter %q; use socket (unix), pkipath (tls), or keyfile and known_hosts (ssh)", name)
	}
	return d, nil
}

// localSocket prefers the modular QEMU daemon, as libvirt's own client does.
func localSocket(path string) string {
	dir := "/run/libvirt/"
	if path == "/session" {
		dir = os.Getenv("XDG_RUNTIME_DIR") + "/libvirt/"
	}
	if _, err := os.Stat(dir + "virtqemud-sock"); err == nil {
		return dir + "virtqemud-sock"
	}
	return dir + "libvirt-sock"
}

// Is reports whether err is a libvirt error with the given code.
func Is(err error, code libvirt.ErrorNumber) bool {
	var e libvirt.Error
	return errors.As(err, &e) && e.Code == uint32(code)
}

// Numbers returns the numeric parameters by name.
func Numbers(params []libvirt.TypedParam) map[string]float64 {
	out := make(map[string]float64, len(params))
	for _, p := range params {
		switch v := p.Value.I.(type) {
		case int32:
			out[p.Field] = float64(v)
		case uint32:
			out[p.Field] = float64(v)
		case int64:
			out[p.Field] = float64(v)
		case uint64:
			out[p.Field] = float64(v)
		case float64:
			out[p.Field] = v
		}
	}
	return out
}
