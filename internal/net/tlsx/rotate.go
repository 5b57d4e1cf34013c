package tlsx

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/internal/file/durable"
)

// A client lists the CAs that it trusts as additional ALPN protocols, which a server
// never selects. A client that missed a rotation thus gets a certificate that it can
// verify, and can then fetch the new CA (docs/adr/0310).
const hintPrefix = "forestall-ca/"

func hint(caHash string) string { return hintPrefix + caHash[:min(len(caHash), 16)] }

// withHints appends one ALPN entry per CA in bundle, to tell the server which CAs the client
// trusts. If protocols is empty it adds none, because the handshake would fail without a
// protocol that the server can select.
func withHints(protocols []string, bundle []byte) []string {
	if len(protocols) == 0 {
		return nil
	}
	protocols = slices.Clip(protocols)
	for _, hash := range Fingerprints(bundle) {
		protocols = append(protocols, hint(hash))
	}
	return protocols
}

// Fingerprints returns the [CAHash] of each Forestall CA in a PEM bundle.
func Fingerprints(bundle []byte) (hashes []string) {
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil && c.IsCA && len(c.URIs) == 1 {
			hashes = append(hashes, fingerprint(c))
		}
	}
	return hashes
}

// Certificate returns the CA's certificate.
func (c *CA) Certificate() *x509.Certificate { return c.cert }

// Fingerprint returns the CA's [CAHash].
func (c *CA) Fingerprint() string { return fingerprint(c.cert) }

// SaveKey writes only ca.key into dir.
func (c *CA) SaveKey(dir string) error {
	key, err := c.KeyPEM()
	if err != nil {
		return err
	}
	return writeChanged(filepath.Join(dir, caKeyFile), key, 0o600)
}

func writeChanged(path string, data []byte, mode os.FileMode) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	return durable.WriteFile(path, data, mode)
}

// Bundle returns the trusted CA certificates in PEM format.
func (k *Keeper) Bundle() []byte {
	k.current()
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.bundle
}

// Trust replaces the trusted CAs. Unless the first CA of the bundle issued the
// keeper's certificate, it also renews the certificate through ask. The files are
// usable after a crash at any point.
func (k *Keeper) Trust(ctx context.Context, bundle []byte, ask func(context.Context, []byte) ([]byte, error)) error {
	signer, err := parseCertificate(bundle)
	if err == nil {
		_, err = authorities(bundle)
	}
	if err != nil {
		return fmt.Errorf("CA bundle: %w", err)
	}
	current := func() bool { return k.Certificate().Leaf.CheckSignatureFrom(signer) == nil }
	if !current() {
		both := bundle
		for block, rest := pem.Decode(k.Bundle()); block != nil; block, rest = pem.Decode(rest) {
			if old := pem.EncodeToMemory(block); !bytes.Contains(both, old) {
				both = slices.Concat(both, old)
			}
		}
		if err := k.saveBundle(both); err != nil {
			return err
		}
		if err := k.RenewNow(ctx, ask); err != nil {
			return err
		}
		if !current() {
			return errors.New("the signing CA changed during the renewal")
		}
	}
	return k.saveBundle(bundle)
}

func (k *Keeper) saveBundle(bundle []byte) error {
	if bytes.Equal(bundle, k.Bundle()) {
		return nil
	}
	if err := durable.WriteFile(filepath.Join(k.dir, caFile), bundle, 0o644); err != nil {
		return err
	}
	return k.reload()
}

// History describes the CAs of a server whose cluster has rotated its CA.
type History struct {
	Trusted []*CA
	Retired []*CA
	// Registered reports whether the cluster has recorded the certificate's key for its
	// identity. Only then is a certificate from a retired CA accepted, so that CA's key
	// cannot create access.
	Registered func(*x509.Certificate) bool
}

// SetHistory lets ServerConfig serve clients that have missed a rotation.
func (k *Keeper) SetHistory(h History) { k.history.Store(&h) }

// CheckIssuer returns an error if the peer's certificate is from a retired CA and is
// not registered. Servers also call it for each request, because a connection can be
// older than a rotation.
func (k *Keeper) CheckIssuer(cs tls.ConnectionState) error {
	h := k.history.Load()
	if h == nil || len(cs.VerifiedChains) == 0 {
		return nil
	}
	chain := cs.VerifiedChains[0]
	if slices.ContainsFunc(h.Retired, func(ca *CA) bool { return ca.cert.Equal(chain[len(chain)-1]) }) && !h.Registered(chain[0]) {
		return fmt.Errorf("the certificate of %s is from a retired CA", chain[0].Subject.CommonName)
	}
	return nil
}

// admitRetired extends one handshake's configuration to the retired CAs.
func (k *Keeper) admitRetired(c *tls.Config) {
	if h := k.history.Load(); h != nil {
		c.ClientCAs, c.VerifyConnection = c.ClientCAs.Clone(), k.CheckIssuer
		for _, ca := range h.Retired {
			c.ClientCAs.AddCert(ca.cert)
		}
	}
}

// certificateFor returns the keeper's certificate, signed by a CA that the client trusts.
func (k *Keeper) certificateFor(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	own, h := k.Certificate(), k.history.Load()
	if h == nil {
		return own, nil
	}
	for _, ca := range slices.Concat(h.Trusted, h.Retired) {
		if !slices.Contains(hello.SupportedProtos, hint(ca.Fingerprint())) {
			continue
		}
		if bytes.Equal(own.Leaf.AuthorityKeyId, ca.cert.SubjectKeyId) {
			break
		}
		template := *own.Leaf
		der, err := x509.CreateCertificate(rand.Reader, &template, ca.cert, template.PublicKey, ca.key)
		return &tls.Certificate{Certificate: [][]byte{der, ca.cert.Raw}, PrivateKey: own.PrivateKey}, err
	}
	return own, nil
}

// AnonymousConfig returns the configuration for a client without a certificate, such as
// one with a bearer token, and the name of the cluster that caPEM belongs to.
func AnonymousConfig(caPEM []byte, protocols ...string) (*tls.Config, string, error) {
	ca, err := parseCertificate(caPEM)
	if err != nil {
		return nil, "", err
	}
	roots, err := authorities(caPEM)
	if err != nil || len(ca.URIs) != 1 {
		return nil, "", errors.New("not the CA certificate of a Forestall cluster")
	}
	cluster := ca.URIs[0].Host
	return clientConfig(roots, cluster, withHints(protocols, caPEM), nil), cluster, nil
}
