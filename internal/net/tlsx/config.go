package tlsx

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"
)

// ServerConfig returns the TLS 1.3 configuration for a server's listener. Client
// certificates are verified but optional, so that new nodes can enroll; see
// [IdentityOf]. The certificate and CAs are reloaded when their files change. Session
// tickets are disabled, because a resumed session could outlive its certificate.
func (k *Keeper) ServerConfig(protocols ...string) *tls.Config {
	base := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             protocols,
		ClientAuth:             tls.VerifyClientCertIfGiven,
		GetCertificate:         k.certificateFor,
		SessionTicketsDisabled: true,
	}
	base.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		_, roots, _ := k.current()
		c := base.Clone()
		c.GetConfigForClient, c.ClientCAs = nil, roots
		k.admitRetired(c)
		return c, nil
	}
	return base
}

// ClientConfig returns the configuration for dialling a server of this cluster. It
// verifies the server's chain, role and cluster, but not its host name or address. The
// client certificate is reloaded when its files change; the CAs are not.
func (k *Keeper) ClientConfig(protocols ...string) *tls.Config {
	_, roots, id := k.current()
	return clientConfig(roots, id.Cluster, withHints(protocols, k.Bundle()), func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return k.Certificate(), nil
	})
}

// AgentConfig returns the configuration for dialling the named agent of this cluster.
// A non-empty key must match the agent's [KeyID]. The agent presents its client
// certificate.
func (k *Keeper) AgentConfig(name, key string, protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		// VerifyConnection does all verification, because an agent's certificate has no host name.
		InsecureSkipVerify: true,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return k.Certificate(), nil
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, roots, own := k.current()
			leaf := cs.PeerCertificates[0]
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
				return fmt.Errorf("verify the agent of %s: %w", name, err)
			}
			want := Identity{Cluster: own.Cluster, Role: RoleAgent, Name: name}
			switch id, err := CertificateIdentity(leaf); {
			case err != nil:
				return err
			case id != want:
				return fmt.Errorf("peer is %s; want %s", id, want)
			case key != "" && KeyID(leaf) != key:
				return fmt.Errorf("peer is %s, but its key differs from the one that the node joined with", id)
			}
			return nil
		},
	}
}

// OperatorConfig is like [Keeper.ClientConfig], but takes PEM data. The cluster is
// read from the certificate.
func OperatorConfig(caPEM, chainPEM, keyPEM []byte, protocols ...string) (*tls.Config, error) {
	cert, err := tls.X509KeyPair(chainPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("client certificate: %w", err)
	}
	id, err := CertificateIdentity(cert.Leaf)
	if err != nil {
		return nil, fmt.Errorf("client certificate: %w", err)
	}
	if now := time.Now(); now.After(cert.Leaf.NotAfter) {
		return nil, fmt.Errorf("client certificate of %s expired at %s; get a token from an admin and run forestall login, or run forestall-server admin on a server's host", id.Name, cert.Leaf.NotAfter.Format(time.RFC3339))
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(caPEM) {
		return nil, errors.New("CA certificate: no certificate found")
	}
	return clientConfig(roots, id.Cluster, withHints(protocols, caPEM), func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &cert, nil
	}), nil
}

func clientConfig(roots *x509.CertPool, cluster string, protocols []string, own func(*tls.CertificateRequestInfo) (*tls.Certificate, error)) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           protocols,
		RootCAs:              roots,
		ServerName:           ServerName(cluster),
		GetClientCertificate: own,
		VerifyConnection:     func(cs tls.ConnectionState) error { return RequireServer(cs, cluster) },
	}
}

// CAHash returns the CA fingerprint used in join tokens: the hex SHA-256 of the DER
// certificate.
func CAHash(caPEM []byte) (string, error) {
	c, err := parseCertificate(caPEM)
	if err != nil {
		return "", err
	}
	return fingerprint(c), nil
}

func fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

// PinnedConfig returns the configuration for an anonymous client that knows only the
// CA's fingerprint. The peer must present a server certificate signed by that CA.
func PinnedConfig(caHash string, protocols ...string) *tls.Config {
	if len(protocols) > 0 {
		protocols = append(slices.Clip(protocols), hint(caHash))
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		// The CA is not known yet, only its hash: VerifyConnection does all the
		// verifying, of chain, role and cluster, against the CA so pinned.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			for _, ca := range cs.PeerCertificates {
				if ca.IsCA && fingerprint(ca) == caHash {
					return verifyPinned(cs, ca)
				}
			}
			return errors.New("the server's CA does not match the join token: wrong server, or the token is from another cluster")
		},
	}
}

func verifyPinned(cs tls.ConnectionState, ca *x509.Certificate) error {
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	if len(ca.URIs) != 1 {
		return errors.New("the pinned CA contains no cluster name")
	}
	cluster := ca.URIs[0].Host
	chains, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: ServerName(cluster)})
	if err != nil {
		return fmt.Errorf("verify the server by the pinned CA: %w", err)
	}
	cs.VerifiedChains = chains
	return RequireServer(cs, cluster)
}
