package tlsx

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
)

// FederationConfig returns a configuration for either end of a connection between
// clusters. bundle returns the CAs that may have signed a certificate of a cluster, and
// accept decides whether the verified peer is the expected one.
func FederationConfig(own func() *tls.Certificate, bundle func(cluster string) string, accept func(Identity, *x509.Certificate) bool, protocols ...string) *tls.Config {
	c := PinnedConfig("", protocols...) // leaves all verification to VerifyConnection
	c.ClientAuth, c.SessionTicketsDisabled = tls.RequireAnyClientCert, true
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own(), nil }
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own(), nil }
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		leaf := cs.PeerCertificates[0]
		id, err := CertificateIdentity(leaf)
		if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(bundle(id.Cluster))) {
			return fmt.Errorf("cluster %s is not a member of the federation", id.Cluster)
		}
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
			return fmt.Errorf("verify %s: %w", id, err)
		}
		if !accept(id, leaf) {
			return fmt.Errorf("unexpected peer %s", id)
		}
		return nil
	}
	return c
}

// TrustBundle returns the CA certificates that the node trusts, as PEM.
func (k *Keeper) TrustBundle() (string, error) {
	b, err := os.ReadFile(filepath.Join(k.dir, caFile))
	if err != nil {
		return "", err
	}
	return string(b), CheckBundle(b)
}

// CheckBundle returns an error unless bundle consists of CA certificates.
func CheckBundle(bundle []byte) error {
	_, err := authorities(bundle)
	return err
}
