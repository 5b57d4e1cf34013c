package tlsx

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

// Default certificate lifetimes. Renewal starts after two thirds of the lifetime.
const (
	CAValidity     = 10 * 365 * 24 * time.Hour
	ServerValidity = 90 * 24 * time.Hour // servers and operators
	AgentValidity  = 30 * 24 * time.Hour
)

// skew is how far a peer's clock may be behind the issuer's.
const skew = 5 * time.Minute

// ServerName returns the DNS name in all server certificates of a cluster. Clients
// verify this name instead of a host name.
func ServerName(cluster string) string { return "server." + cluster + ".forestall" }

// CA signs certificates of one cluster. It may be used concurrently.
type CA struct {
	cluster string
	cert    *x509.Certificate
	key     crypto.Signer
}

// CANamePrefix precedes the cluster's name in the common name of its CAs.
const CANamePrefix = "Forestall CA of "

// NewCA makes a certificate authority with a fresh ECDSA P-256 key.
func NewCA(cluster string) (*CA, error) {
	if !validName(cluster) {
		return nil, fmt.Errorf("cluster %q: invalid name", cluster)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate the CA's key: %w", err)
	}
	serial, err := serial()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	t := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: CANamePrefix + cluster},
		NotBefore:    now.Add(-skew), NotAfter: now.Add(CAValidity),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		URIs:     []*url.URL{{Scheme: "spiffe", Host: cluster}},
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign the CA's certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("read the CA's certificate: %w", err)
	}
	return &CA{cluster: cluster, cert: cert, key: key}, nil
}

// LoadCA reads ca.crt and ca.key of dir. A missing ca.key is fs.ErrNotExist:
// this server does not hold the CA.
func LoadCA(dir string) (*CA, error) {
	certPEM, err := os.ReadFile(filepath.Join(dir, caFile))
	if err != nil {
		return nil, fmt.Errorf("load the CA: %w", err)
	}
	keyPEM, err := os.ReadFile(filepath.Join(dir, caKeyFile))
	if err != nil {
		return nil, fmt.Errorf("load the CA: %w", err)
	}
	ca, err := ParseCA(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("load %s and %s of %s: %w", caFile, caKeyFile, dir, err)
	}
	return ca, nil
}

// ParseCA reads a CA from PEM.
func ParseCA(certPEM, keyPEM []byte) (*CA, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return nil, err
	}
	if !cert.IsCA || len(cert.URIs) != 1 || cert.URIs[0].Scheme != "spiffe" {
		return nil, errors.New("not a Forestall certificate authority")
	}
	if _, err := selfSigned(cert.Raw); err != nil {
		return nil, err
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, err
	}
	if pub, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool }); !ok || !pub.Equal(cert.PublicKey) {
		return nil, errors.New("the key does not match the certificate")
	}
	return &CA{cluster: cert.URIs[0].Host, cert: cert, key: key}, nil
}

// Save writes ca.crt and ca.key into dir.
func (c *CA) Save(dir string) error {
	key, err := marshalKey(c.key)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(dir, caKeyFile), key, 0o600); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, caFile), c.CertificatePEM(), 0o644)
}

// Cluster returns the ID of the CA's cluster.
func (c *CA) Cluster() string { return c.cluster }

// CertificatePEM returns the CA certificate.
func (c *CA) CertificatePEM() []byte { return encode("CERTIFICATE", c.cert.Raw) }

// KeyPEM returns the CA's private key, for transfer to another server over mutual TLS.
func (c *CA) KeyPEM() ([]byte, error) { return marshalKey(c.key) }

// Issue signs a PEM certificate request for id, valid from now for validity. The
// caller must authorize id. Names in the request are ignored, and a URI other than
// id's is rejected. Issue returns the chain for node.crt: the new certificate followed
// by the CA's. units become the subject's organizational units.
func (c *CA) Issue(requestPEM []byte, id Identity, dns []string, ips []net.IP, validity time.Duration, units ...string) ([]byte, error) {
	req, err := parseRequest(requestPEM)
	if err != nil {
		return nil, err
	}
	for _, u := range req.URIs {
		if u.String() != id.String() {
			return nil, fmt.Errorf("certificate request: asks for %s, but only %s is allowed", u, id)
		}
	}
	return c.sign(req.PublicKey, id, dns, ips, validity, units...)
}

// parseRequest decodes a certificate request and verifies its signature.
func parseRequest(requestPEM []byte) (*x509.CertificateRequest, error) {
	block, _ := pem.Decode(requestPEM)
	if block == nil || block.Type != "CERTIFICATE REQUEST" {
		return nil, errors.New("certificate request: not PEM of type CERTIFICATE REQUEST")
	}
	req, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("certificate request: %w", err)
	}
	if err := req.CheckSignature(); err != nil {
		return nil, fmt.Errorf("certificate request: %w", err)
	}
	return req, nil
}

// Reissue signs a request with the identity, names and addresses of old, which this CA
// must have issued.
func (c *CA) Reissue(requestPEM []byte, old *x509.Certificate, validity time.Duration) ([]byte, error) {
	if err := old.CheckSignatureFrom(c.cert); err != nil {
		return nil, fmt.Errorf("reissue %s: %w", old.Subject, err)
	}
	id, err := CertificateIdentity(old)
	if err != nil {
		return nil, fmt.Errorf("reissue: %w", err)
	}
	return c.Issue(requestPEM, id, old.DNSNames, old.IPAddresses, validity, old.Subject.OrganizationalUnit...)
}

func (c *CA) sign(key crypto.PublicKey, id Identity, dns []string, ips []net.IP, validity time.Duration, units ...string) ([]byte, error) {
	if err := id.check(); err != nil {
		return nil, err
	}
	if id.Cluster != c.cluster {
		return nil, fmt.Errorf("identity %s: this CA belongs to cluster %s", id, c.cluster)
	}
	if validity <= 0 {
		return nil, fmt.Errorf("identity %s: validity %v is not positive", id, validity)
	}
	if err := checkKey(key); err != nil {
		return nil, fmt.Errorf("identity %s: %w", id, err)
	}
	serial, err := serial()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	t := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: id.Role + "/" + id.Name, OrganizationalUnit: units},
		NotBefore:    now.Add(-skew), NotAfter: now.Add(validity),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
		URIs:                  []*url.URL{id.URI()}, DNSNames: dns, IPAddresses: ips,
	}
	if t.NotAfter.After(c.cert.NotAfter) {
		t.NotAfter = c.cert.NotAfter
	}
	if id.Role == RoleServer {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		t.DNSNames = withName(ServerName(c.cluster), dns)
	}
	der, err := x509.CreateCertificate(rand.Reader, t, c.cert, key, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign %s: %w", id, err)
	}
	return append(encode("CERTIFICATE", der), c.CertificatePEM()...), nil
}

// withName returns name followed by the other entries of more.
func withName(name string, more []string) []string {
	out := []string{name}
	for _, m := range more {
		if m != name {
			out = append(out, m)
		}
	}
	return out
}

// NewRequest generates an ECDSA P-256 key and a certificate request for id, both in
// PEM. If id has no cluster yet, the request contains no identity and the join token
// determines it.
func NewRequest(id Identity) (keyPEM, requestPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generate a key for %s: %w", id, err)
	}
	keyPEM, err = marshalKey(key)
	if err != nil {
		return nil, nil, err
	}
	t := &x509.CertificateRequest{Subject: pkix.Name{CommonName: id.Role + "/" + id.Name}}
	if id.Cluster != "" {
		t.URIs = []*url.URL{id.URI()}
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, t, key)
	if err != nil {
		return nil, nil, fmt.Errorf("request a certificate for %s: %w", id, err)
	}
	return keyPEM, encode("CERTIFICATE REQUEST", der), nil
}

func serial() (*big.Int, error) {
	n, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("generate a serial number: %w", err)
	}
	return n, nil
}

func checkKey(key crypto.PublicKey) error {
	switch k := key.(type) {
	case *ecdsa.PublicKey:
		if k.Curve == elliptic.P256() || k.Curve == elliptic.P384() {
			return nil
		}
	case ed25519.PublicKey:
		return nil
	}
	return fmt.Errorf("key of type %T: use ECDSA P-256 or P-384, or Ed25519", key)
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func marshalKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode a key: %w", err)
	}
	return encode("PRIVATE KEY", der), nil
}

func parseKey(b []byte) (crypto.Signer, error) {
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, errors.New("key: not PEM")
	}
	k, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("key: %w", err)
	}
	s, ok := k.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("key: %T cannot sign", k)
	}
	return s, nil
}

func parseCertificate(b []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(b)
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("certificate: not PEM of type CERTIFICATE")
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("certificate: %w", err)
	}
	return c, nil
}
