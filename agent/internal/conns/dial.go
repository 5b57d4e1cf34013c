// Package conns opens gRPC connections to servers and to other agents, and keeps them open for
// reuse.
package conns

import (
	"crypto/tls"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/link"
)

const (
	// DialTimeout limits one attempt to open a connection.
	DialTimeout = link.DialTimeout
	// PreconnectEvery is the mean interval at which missing connections are opened.
	PreconnectEvery = 10 * time.Second
	// unusedAfter is how long a connection stays open when it is no longer needed.
	unusedAfter = time.Minute
)

// Reconnect is the backoff between attempts to reach the servers.
var Reconnect = backoff.Policy{Min: 100 * time.Millisecond, Max: time.Second}

// Dialer opens a network connection. A nil Dialer uses TCP; tests supply their own.
type Dialer = link.Dialer

// Connect returns a gRPC connection that dials on first use and detects a dead peer with
// keepalives.
func Connect(address string, trust *tls.Config, dial Dialer) (*grpc.ClientConn, error) {
	return ConnectWith(address, credentials.NewTLS(trust), dial)
}

// ConnectWith is like Connect, but takes gRPC credentials.
func ConnectWith(address string, creds credentials.TransportCredentials, dial Dialer) (*grpc.ClientConn, error) {
	return link.Open(address, creds, dial, grpc.WithInitialWindowSize(64<<10), grpc.WithReadBufferSize(4<<10), grpc.WithWriteBufferSize(4<<10))
}

// IsLoopback reports whether host is localhost or a loopback IP address.
func IsLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
