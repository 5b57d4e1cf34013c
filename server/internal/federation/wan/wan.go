// Package wan connects the servers of federated datacenters. Its protocols share the
// server's TLS port and are selected by ALPN. Each peer is verified against the trust
// bundles of the datacenters whose cluster its certificate names, and belongs to the one that
// verifies it. So one datacenter's CA cannot vouch for another's servers.
package wan

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/link"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// The ALPN names of the protocols.
const (
	API  = "forestall-wan-api/1"  // the datacenter's API
	Log  = "forestall-wan-log/1"  // the API of the federation log
	Link = "forestall-wan-link/1" // the FederationLink service

	raftProtocol   = "forestall-wan-raft/1"
	streamProtocol = "forestall-wan-gossip/1"
	packetProtocol = "forestall-wan-packets/1"
)

const dialTimeout = 3 * time.Second

// Network is one server's end of the connections between datacenters. Set its exported
// fields before use. It is safe for concurrent use.
type Network struct {
	Certificate func() *tls.Certificate
	// Sites returns the members whose cluster has the given name.
	Sites func(cluster string) []Site
	Dial  func(ctx context.Context, network, address string) (net.Conn, error)

	mu        sync.Mutex // guards all below
	listeners map[string]*Listener
	clients   map[target]*grpc.ClientConn
	closed    bool
}

// Site is a member of the federation.
type Site struct {
	Name   string
	Bundle string // PEM
}

// siteOf returns the datacenter of the server with a certificate. It returns "" unless exactly one vouches for it.
func (n *Network) siteOf(leaf *x509.Certificate) (name string) {
	id, err := tlsx.CertificateIdentity(leaf)
	if err != nil || id.Role != tlsx.RoleServer {
		return ""
	}
	for _, s := range n.Sites(id.Cluster) {
		if tlsx.VerifyPeer(leaf, s.Bundle) == nil {
			if name != "" {
				return ""
			}
			name = s.Name
		}
	}
	return name
}

// target identifies a service. An empty datacenter accepts any member.
type target struct{ protocol, datacenter, address, name string }

// Protocols returns the ALPN names that Serve accepts.
func (*Network) Protocols() []string {
	return []string{API, Log, Link, raftProtocol, streamProtocol, packetProtocol}
}

// TLS returns the configuration for incoming connections.
func (n *Network) TLS() *tls.Config { return n.config("", n.Protocols()...) }

func (n *Network) config(datacenter string, protocols ...string) *tls.Config {
	return tlsx.FederationConfig(n.Certificate, func(id tlsx.Identity, leaf *x509.Certificate) error {
		switch site := n.siteOf(leaf); {
		case site == "":
			return fmt.Errorf("%s is not a server of a member of the federation", id)
		case datacenter != "" && site != datacenter:
			return fmt.Errorf("unexpected peer %s of datacenter %s", id, site)
		}
		return nil
	}, protocols...)
}

// Serve passes a verified connection to its listener, and returns when it is closed.
func (n *Network) Serve(c *tls.Conn) {
	state := c.ConnectionState()
	n.mu.Lock()
	l := n.listeners[state.NegotiatedProtocol]
	n.mu.Unlock()
	site := n.siteOf(state.PeerCertificates[0])
	if site == "" || l == nil || l.name != state.ServerName {
		return
	}
	accepted := l.own(c, site)
	select {
	case l.queue <- accepted:
		<-accepted.closed
	case <-accepted.closed:
	}
}

func (n *Network) dial(ctx context.Context, to target) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := n.Dial(ctx, "tcp", to.address)
	if err != nil {
		return nil, err
	}
	return n.handshake(ctx, raw, to)
}

func (n *Network) handshake(ctx context.Context, raw net.Conn, to target) (*tls.Conn, error) {
	config := n.config(to.datacenter, to.protocol)
	config.ServerName = to.name
	c := tls.Client(raw, config)
	if err := c.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return c, nil
}

// alpnCredentials does the TLS handshake of a gRPC connection. The credentials of gRPC would require
// the protocol h2.
type alpnCredentials struct {
	credentials.TransportCredentials
	network *Network
	to      target
}

func (a alpnCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, err := a.network.handshake(ctx, raw, a.to)
	if err != nil {
		return nil, nil, err
	}
	return a.TransportCredentials.ClientHandshake(ctx, authority, c)
}

func (a alpnCredentials) Clone() credentials.TransportCredentials { return a }

// Client returns a shared gRPC connection to a server of a datacenter.
func (n *Network) Client(protocol, datacenter, address string) (*grpc.ClientConn, error) {
	to := target{protocol: protocol, datacenter: datacenter, address: address}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return nil, fmt.Errorf("this server is shutting down: %w", forestall.ErrUnavailable)
	}
	if c := n.clients[to]; c != nil {
		return c, nil
	}
	c, err := link.Open(address, alpnCredentials{insecure.NewCredentials(), n, to}, link.Direct(n.Dial),
		link.Redial(dialTimeout), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(convert.MaxResponse)))
	if err != nil {
		return nil, err
	}
	if n.clients == nil {
		n.clients = map[target]*grpc.ClientConn{}
	}
	n.clients[to] = c
	return c, nil
}

// Close closes the connections returned by Client.
func (n *Network) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, c := range n.clients {
		_ = c.Close()
	}
}

// peerAddress is the remote address of an accepted connection.
type peerAddress struct {
	net.Addr
	datacenter string
}

// Caller returns the datacenter of the server that made a gRPC call, or "" if the call
// did not arrive through a Listener.
func Caller(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		if a, ok := p.Addr.(peerAddress); ok {
			return a.datacenter
		}
	}
	return ""
}
