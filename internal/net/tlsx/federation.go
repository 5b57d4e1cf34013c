package tlsx

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
)

// FederationConfig returns a configuration for either end of a connection between
// clusters. accept must verify the peer's certificate with [VerifyPeer], and check that it is the expected one.
func FederationConfig(own func() *tls.Certificate, accept func(Identity, *x509.Certificate) error, protocols ...string) *tls.Config {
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
		return accept(id, leaf)
	}
	return c
}

// VerifyPeer returns an error unless a CA in the PEM bundle has issued the certificate of a server or agent.
func VerifyPeer(leaf *x509.Certificate, bundle string) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(bundle))
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err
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
