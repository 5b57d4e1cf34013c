package tlsx

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"
)

// IssueWorkload signs a request for a TLS server certificate for host, its former addresses and loopback.
// The certificate has no Forestall identity and cannot authenticate a client, so a
// workload that holds it has no access to the cluster.
func (c *CA) IssueWorkload(requestPEM []byte, host string, former ...string) ([]byte, error) {
	req, err := parseRequest(requestPEM)
	if err != nil {
		return nil, err
	}
	if err := checkKey(req.PublicKey); err != nil {
		return nil, err
	}
	now := time.Now()
	t := &x509.Certificate{
		Subject: pkix.Name{CommonName: host}, NotBefore: now.Add(-skew), NotAfter: now.Add(ServerValidity),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, BasicConstraintsValid: true,
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
	}
	for _, name := range append(former, host) {
		ip := net.ParseIP(name)
		if ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		}
		if name != "" && (ip == nil || ip.To4() != nil) { // libpq before version 15 ignores IP address names
			t.DNSNames = withName(name, t.DNSNames)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, t, c.cert, req.PublicKey, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign the workload certificate of %s: %w", host, err)
	}
	return encode("CERTIFICATE", der), nil
}

// Workload is the directory with a node's certificate for its router and databases.
type Workload string

// WorkloadIn returns the Workload directory of an agent's data directory.
func WorkloadIn(dataDir string) Workload { return Workload(filepath.Join(dataDir, "workload")) }

// PairFile returns the path of the certificate and its key. They share a file, so that
// they change together.
func (w Workload) PairFile() string { return filepath.Join(string(w), "server.pem") }

// CAFile returns the path of the CAs that verify other nodes' workloads. All users can
// read it.
func (w Workload) CAFile() string { return filepath.Join(string(w), caFile) }

// Pair returns the content of PairFile, unless it is damaged.
func (w Workload) Pair() ([]byte, error) {
	pair, err := os.ReadFile(w.PairFile())
	if err == nil {
		_, err = tls.X509KeyPair(pair, pair)
	}
	return pair, err
}

// SaveCAs writes CAFile.
func (w Workload) SaveCAs(bundle []byte) error {
	if err := errors.Join(os.MkdirAll(string(w), 0o711), os.Chmod(string(w), 0o711)); err != nil {
		return err
	}
	return writeChanged(w.CAFile(), bundle, 0o644)
}

// SavePair writes PairFile, unless its certificate is intact, has the same host and
// issuer, and has two thirds of its lifetime left. Each change reloads the databases.
func (w Workload) SavePair(certPEM, keyPEM, issuerPEM []byte) error {
	next, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("workload certificate: %w", err)
	}
	issuer, err := parseCertificate(issuerPEM)
	if err != nil {
		return err
	}
	if old, err := tls.LoadX509KeyPair(w.PairFile(), w.PairFile()); err == nil && old.Leaf.CheckSignatureFrom(issuer) == nil &&
		bytes.Equal(old.Leaf.RawSubject, next.Leaf.RawSubject) && time.Until(old.Leaf.NotAfter) > ServerValidity*2/3 {
		return nil
	}
	return writeChanged(w.PairFile(), append(bytes.Clone(certPEM), keyPEM...), 0o600)
}
