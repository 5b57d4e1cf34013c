// Package link opens and checks the long-lived connections between servers, agents, datacenters
// and API clients. A connection that the network has silently dropped ends within deadAfter,
// whether it is idle or not.
package link

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

const (
	// DialTimeout is short, so that a host that has returned is found quickly.
	DialTimeout = 2 * time.Second
	// deadAfter is how long the peer's kernel may acknowledge nothing. A slow or paused process
	// keeps its connections, because its kernel responds.
	deadAfter = 5 * time.Second
	// probeAfter is the idle time after which TCP sends a probe each second. The probes also keep
	// the state of firewalls and NAT gateways.
	probeAfter = 2 * time.Second
	// pingAfter is the idle time after which gRPC checks that the peer's process responds, which also
	// works through a proxy. Released servers close a connection that pings more often than every 10 s.
	pingAfter = 15 * time.Second
	// handshakeTimeout is long, because abandoning the handshakes with an overloaded
	// server and starting new ones would keep it overloaded.
	handshakeTimeout = 20 * time.Second
)

// DialContext opens a checked TCP connection. It has the signature of net.Dialer's method.
func DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	probes := net.KeepAliveConfig{Enable: true, Idle: probeAfter, Interval: time.Second, Count: int((deadAfter - probeAfter) / time.Second)}
	return (&net.Dialer{KeepAliveConfig: probes, Control: limitRetransmissions}).DialContext(ctx, network, address)
}

// Dialer opens a network connection. A nil Dialer uses DialContext; tests supply their own.
type Dialer func(ctx context.Context, address string) (net.Conn, error)

// Connect opens a connection within DialTimeout.
func (d Dialer) Connect(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	if d == nil {
		return DialContext(ctx, "tcp", address)
	}
	return d(ctx, address)
}

// Direct returns a Dialer for a function like DialContext. It never uses a proxy.
func Direct(dial func(ctx context.Context, network, address string) (net.Conn, error)) Dialer {
	return func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }
}

// Proxied reports whether HTTPS_PROXY applies to address.
func Proxied(address string) bool {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
	return proxy != nil || err != nil
}

// Pings returns the option with which gRPC checks a connection. With idle, it does so without calls too.
func Pings(idle bool) grpc.DialOption {
	return grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingAfter, Timeout: deadAfter, PermitWithoutStream: idle})
}

// Redial returns the option with which gRPC reconnects, and limits each attempt to handshake.
func Redial(handshake time.Duration) grpc.DialOption {
	return grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}, MinConnectTimeout: handshake,
	})
}

// Open returns a checked gRPC connection that dials on first use. With a nil dial, it follows HTTPS_PROXY.
func Open(address string, creds credentials.TransportCredentials, dial Dialer, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	options := []grpc.DialOption{grpc.WithTransportCredentials(creds), Pings(false), Redial(handshakeTimeout), grpc.WithDisableServiceConfig()}
	if dial != nil || !Proxied(address) { // only the dialer of gRPC uses a proxy
		s := &socket{dial: dial}
		options = append(options, grpc.WithContextDialer(s.connect), grpc.WithUnaryInterceptor(s.intercept))
	}
	conn, err := grpc.NewClient("passthrough:///"+address, append(options, more...)...)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", address, err)
	}
	return conn, nil
}
