package tlsx

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"strings"
	"time"
)

const (
	migrationCAPrefix = "Forestall VM migration "
	// migrationValidity exceeds the longest migration, which opens its last connection after the disks are copied.
	migrationValidity = 48 * time.Hour
)

// MigrationCA returns the root that signs QEMU's certificates. QEMU admits every certificate of a CA that it trusts,
// so it must not trust the one that also signs for users. The key is derived from that of c, and rotates with it.
func (c *CA) MigrationCA() (*CA, error) {
	secret, err := c.KeyPEM()
	if err != nil {
		return nil, err
	}
	scalar, err := hkdf.Key(sha256.New, secret, nil, "forestall migration CA", 32)
	if err != nil {
		return nil, err
	}
	scalar[0] &= 0x7f // below the order of the curve
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), scalar)
	if err != nil {
		return nil, err
	}
	t := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: migrationCAPrefix + c.Fingerprint()[:16]},
		NotBefore: c.cert.NotBefore, NotAfter: c.cert.NotAfter,
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of the migration CA: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	return &CA{cluster: c.cluster, cert: cert, key: key}, err
}

// IsMigrationCA reports whether a bundle starts with a certificate from MigrationCA.
func IsMigrationCA(bundle []byte) bool {
	cert, err := parseCertificate(bundle)
	return err == nil && strings.HasPrefix(cert.Subject.CommonName, migrationCAPrefix)
}

// IssueMigration signs a request for QEMU on host, as a client and as a server. c must be from MigrationCA.
func (c *CA) IssueMigration(requestPEM []byte, host string) ([]byte, error) {
	req, err := parseRequest(requestPEM)
	if err == nil {
		err = checkKey(req.PublicKey)
	}
	if err != nil {
		return nil, err
	}
	now := time.Now()
	t := &x509.Certificate{
		Subject: pkix.Name{CommonName: host}, NotBefore: now.Add(-skew), NotAfter: now.Add(migrationValidity), BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment, // QEMU requires both
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if ip := net.ParseIP(host); ip != nil {
		t.IPAddresses = []net.IP{ip}
	} else {
		t.DNSNames = []string{host}
	}
	der, err := x509.CreateCertificate(rand.Reader, t, c.cert, req.PublicKey, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign the migration certificate of %s: %w", host, err)
	}
	return encode("CERTIFICATE", der), nil
}

// RequestFor returns a request for a stored key, or for a new one if that is missing or damaged.
func RequestFor(stored []byte) (keyPEM, requestPEM []byte, err error) {
	key, err := parseKey(stored)
	if err != nil {
		if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
			return nil, nil, err
		}
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, new(x509.CertificateRequest), key)
	if err != nil {
		return nil, nil, err
	}
	keyPEM, err = marshalKey(key)
	return keyPEM, encode("CERTIFICATE REQUEST", der), err
}
