// Package tlsx provides Forestall's certificate authority, SPIFFE identities, TLS
// configurations and join tokens.
//
// A peer's identity comes from the URI in its certificate, never from a host name or
// address. Only TLS 1.3 and ECDSA P-256, ECDSA P-384 and Ed25519 keys are accepted.
package tlsx

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

// The roles of an identity.
const (
	RoleServer   = "server"
	RoleAgent    = "agent"
	RoleOperator = "operator"
)

// The access levels of an operator, each including those before it.
var accesses = []string{"viewer", "operator", "approver", "admin"}

// Identity is the subject of a certificate: spiffe://CLUSTER/ROLE/NAME or
// spiffe://CLUSTER/operator/ACCESS/NAME.
type Identity struct {
	Cluster string // cluster ID
	Role    string // server, agent or operator
	Name    string // a server's or node's id, or an operator's name
	Access  string // for operators: viewer, operator, approver or admin
}

// URI returns the identity as a SPIFFE URI.
func (i Identity) URI() *url.URL {
	path := "/" + i.Role + "/" + i.Name
	if i.Role == RoleOperator {
		path = "/" + i.Role + "/" + i.Access + "/" + i.Name
	}
	return &url.URL{Scheme: "spiffe", Host: i.Cluster, Path: path}
}

func (i Identity) String() string { return i.URI().String() }

// ParseIdentity parses a SPIFFE URI. It accepts only the canonical form produced by
// [Identity.URI], so that each identity has one spelling.
func ParseIdentity(u *url.URL) (Identity, error) {
	part := strings.Split(strings.TrimPrefix(u.Path, "/"), "/")
	i := Identity{Cluster: u.Host, Role: part[0], Name: part[len(part)-1]}
	want := 2
	if i.Role == RoleOperator {
		want = 3
		if len(part) == want {
			i.Access = part[1]
		}
	}
	if len(part) != want {
		return Identity{}, fmt.Errorf("identity %q: want spiffe://CLUSTER/ROLE/NAME", u)
	}
	if err := i.check(); err != nil {
		return Identity{}, err
	}
	if i.String() != u.String() {
		return Identity{}, fmt.Errorf("identity %q: not in canonical form (%s)", u, i)
	}
	return i, nil
}

// check returns an error unless the identity is valid for a certificate.
func (i Identity) check() error {
	if !validName(i.Cluster) || !validName(i.Name) {
		return fmt.Errorf("identity %q: cluster and name must be 1 to 63 characters from a-z, A-Z, 0-9, '-', '_' and '.'", i)
	}
	switch i.Role {
	case RoleServer, RoleAgent:
		if i.Access != "" {
			return fmt.Errorf("identity %q: only an operator has an access level", i)
		}
	case RoleOperator:
		if !slices.Contains(accesses, i.Access) {
			return fmt.Errorf("identity %q: access must be one of %s", i, strings.Join(accesses, ", "))
		}
	default:
		return fmt.Errorf("identity %q: role must be server, agent or operator", i)
	}
	return nil
}

func validName(s string) bool {
	for _, c := range []byte(s) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' && c != '.' {
			return false
		}
	}
	return len(s) >= 1 && len(s) <= 63 && s != "." && s != ".."
}

// IdentityOf returns the verified identity of a connection's peer, or false if the
// peer is anonymous or unverified.
func IdentityOf(cs tls.ConnectionState) (Identity, bool) {
	if len(cs.VerifiedChains) == 0 || len(cs.VerifiedChains[0]) == 0 {
		return Identity{}, false
	}
	i, err := CertificateIdentity(cs.VerifiedChains[0][0])
	return i, err == nil
}

// Issued returns the time at which c was issued, on the issuer's clock.
func Issued(c *x509.Certificate) time.Time { return c.NotBefore.Add(skew) }

// KeyID returns the hex SHA-256 of a certificate's public key. It does not change on
// renewal (docs/adr/0058).
func KeyID(c *x509.Certificate) string {
	return keyID(c.RawSubjectPublicKeyInfo)
}

func keyID(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// RequestKeyID returns the [KeyID] of the key in a PEM certificate request.
func RequestKeyID(requestPEM []byte) (string, error) {
	req, err := parseRequest(requestPEM)
	if err != nil {
		return "", err
	}
	der, err := x509.MarshalPKIXPublicKey(req.PublicKey) // normalize the encoding to that of the certificate
	if err != nil {
		return "", fmt.Errorf("certificate request: %w", err)
	}
	return keyID(der), nil
}

// CertificateIdentity returns the identity in a certificate, which must have exactly
// one URI.
func CertificateIdentity(c *x509.Certificate) (Identity, error) {
	if len(c.URIs) != 1 {
		return Identity{}, fmt.Errorf("certificate %s: has %d URI names, want one", c.Subject, len(c.URIs))
	}
	return ParseIdentity(c.URIs[0])
}

// RequireServer returns an error unless the peer is a server of cluster.
func RequireServer(cs tls.ConnectionState, cluster string) error {
	i, ok := IdentityOf(cs)
	switch {
	case !ok:
		return fmt.Errorf("peer has no verified identity; want a server of cluster %s", cluster)
	case i.Cluster != cluster || i.Role != RoleServer:
		return fmt.Errorf("peer is %s; want a server of cluster %s", i, cluster)
	}
	return nil
}
