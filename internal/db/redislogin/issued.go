package redislogin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/net/netallow"
)

// ErrTLSPort means that a server responds, but not on its second port or not with a certificate from the cluster.
// It did not get the password.
var ErrTLSPort = errors.New("open its TLS port between the nodes, and check the server's pending changes")

// DialIssued logs in to the second port of the server at address, whose certificate caFile must verify.
// If that fails, an unauthenticated command on the first port shows whether the server is at fault.
func DialIssued(ctx context.Context, caFile, address, user, password string) (*resp.Conn, error) {
	second := forestall.RedisTLSAddress(address)
	c, err := DialVerified(ctx, caFile, second, user, password)
	if err == nil || resp.Kind(err) != "" || ctx.Err() != nil {
		return c, err
	}
	plain, down := resp.Dial(ctx, address, "", "")
	if down == nil {
		defer plain.Close()
		_, down = plain.Do(ctx, "PING")
	}
	if down != nil && resp.Kind(down) == "" || errors.Is(down, resp.ErrMaxClients) {
		return nil, down
	}
	return nil, fmt.Errorf("%s: %w; %w", second, err, ErrTLSPort)
}

// DialVerified logs in over TLS to a server whose certificate caFile verifies for its address. It leaves half of
// the time to the caller if the connection cannot be established, as behind a firewall.
func DialVerified(ctx context.Context, caFile, address, user, password string) (*resp.Conn, error) {
	roots, err := readRoots(&forestall.RedisTLS{CAFile: caFile})
	if err != nil {
		return nil, err
	}
	var dialer net.Dialer
	if deadline, ok := ctx.Deadline(); ok {
		dialer.Timeout = time.Until(deadline) / 2
	}
	unwatched, _ := netallow.Watch(ctx) // the caller reports a forbidden second port itself
	raw, err := netallow.Dial(unwatched, dialer, "tcp", address)
	if err != nil {
		return nil, err
	}
	host, _, _ := net.SplitHostPort(address)
	secure := tls.Client(raw, &tls.Config{RootCAs: roots, ServerName: host})
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return resp.Login(ctx, secure, user, password)
}
