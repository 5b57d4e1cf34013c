// Package access identifies API callers by certificate, API token or session, and signs
// users in. Package rpc decides what they may do.
package access

import (
	"context"
	"crypto/tls"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/forestall/forestall"
	apihttp "github.com/forestall/forestall/api/http"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/raftlog"
	"github.com/forestall/forestall/server/internal/sso"
	"github.com/forestall/forestall/server/internal/trust"
	"github.com/forestall/forestall/server/port"
)

// Authenticator identifies the callers of a datacenter's API.
type Authenticator struct {
	Identity *tlsx.Keeper
	Raft     *raftlog.Log
	// Removed reports whether a caller is a server that was removed from the cluster.
	Removed func(rpc.Caller) (since time.Time, removed bool)
	// Unauthenticated is called for each HTTP request without valid credentials.
	Unauthenticated func(*http.Request)
	// SSO and Roles configure single sign-on. It is disabled if SSO has no issuer.
	SSO   *sso.Client
	Roles []Role
}

// Identify returns the caller of a gRPC call.
func (s *Authenticator) Identify(ctx context.Context) (rpc.Caller, bool) {
	if datacenter := wan.Caller(ctx); datacenter != "" {
		return s.peerCaller(datacenter)
	}
	p, found := peer.FromContext(ctx)
	if !found {
		return rpc.Caller{}, false
	}
	t, isTLS := p.AuthInfo.(credentials.TLSInfo)
	if !isTLS {
		return rpc.Caller{}, false
	}
	var secret string
	if header := metadata.ValueFromIncomingContext(ctx, "authorization"); len(header) == 1 {
		secret = apihttp.BearerToken(header[0])
	}
	return s.authenticate(ctx, &t.State, secret)
}

// CallerOf returns the caller of an HTTP request.
func (s *Authenticator) CallerOf(r *http.Request) (rpc.Caller, bool) {
	c, ok := s.authenticate(r.Context(), r.TLS, apihttp.Secret(r, s.SessionCookie()))
	c.From = r.RemoteAddr
	if !ok {
		s.Unauthenticated(r)
	}
	return c, ok
}

// authenticate identifies a caller by its client certificate or, if it has none, by a
// token. cs is nil for plain HTTP.
func (s *Authenticator) authenticate(ctx context.Context, cs *tls.ConnectionState, secret string) (rpc.Caller, bool) {
	if cs != nil && len(cs.VerifiedChains) > 0 {
		return s.proved(*cs)
	}
	c, ok := s.bearer(ctx, secret)
	if ok {
		port.Authenticated(ctx)
	}
	return c, ok
}

// SessionCookie includes the cluster's name, because browsers share cookies between
// all ports of a host.
func (s *Authenticator) SessionCookie() string {
	return "forestall-session-" + s.Identity.Identity().Cluster
}

// proved is who the peer of a connection has proved to be. A person whose access was
// revoked may do nothing.
func (s *Authenticator) proved(cs tls.ConnectionState) (rpc.Caller, bool) {
	if _, ok := tlsx.IdentityOf(cs); !ok || s.Identity.CheckIssuer(cs) != nil {
		return rpc.Caller{}, false
	}
	c := trust.CallerOf(cs.VerifiedChains[0][0])
	if _, removed := s.Removed(c); removed {
		c.Role = rpc.RoleRemoved
	}
	if s.IsRevoked(c) {
		c.Access = ""
	}
	return c, true
}

// IsRevoked reports whether the newest token of that name ended what c may do. This
// server may not have heard yet that a newer one was made, or that c has used it.
func (s *Authenticator) IsRevoked(c rpc.Caller) bool {
	if c.Datacenter != "" { // its own datacenter checks the credentials
		return !slices.Contains(forestall.UserRoles, s.Raft.State().Federation().Access[c.Datacenter])
	}
	if _, removed := s.Removed(c); removed || s.grantEnded(c) {
		return true
	}
	t, known := s.Raft.State().Token(c.Name)
	if !known || c.Role != rpc.RoleOperator {
		return false
	}
	switch trust.Holder(c.Name, c.Key) {
	case t.UsedBy:
		return t.Role == forestall.Revoked
	case t.Former:
		return true
	}
	return c.Issued.Before(t.CreatedAt.Truncate(time.Second)) // a certificate knows no less
}

// peerCaller identifies a server of another datacenter, with the access that its users have.
func (s *Authenticator) peerCaller(datacenter string) (rpc.Caller, bool) {
	r := s.Raft.State().Federation()
	return rpc.Caller{Name: datacenter, Role: rpc.RoleDatacenter, Access: rpc.Access(r.Access[datacenter])}, r.Datacenter(datacenter) != nil
}
