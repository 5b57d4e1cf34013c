package tlsx

import (
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/internal/file/durable"
)

// AddHosts makes the certificate valid for the given host names and IP addresses, and
// saves it. It does nothing if the certificate already covers them. The key and the
// validity period stay the same, so a wrong local clock cannot invalidate it.
func (k *Keeper) AddHosts(ca *CA, hosts ...string) error {
	old := k.Certificate().Leaf
	next := *old
	changed := false
	for _, host := range hosts {
		ip, err := netip.ParseAddr(host)
		if err == nil {
			host = ip.WithZone("").String()
		}
		switch {
		case host == "" || ip.IsUnspecified() || next.VerifyHostname(host) == nil:
			continue
		case ip.IsValid():
			next.IPAddresses = append(slices.Clip(next.IPAddresses), ip.AsSlice())
		default:
			next.DNSNames = append(slices.Clip(next.DNSNames), host)
		}
		changed = true
	}
	if !changed {
		return nil
	}
	if err := old.CheckSignatureFrom(ca.cert); err != nil {
		return fmt.Errorf("the certificate was issued by another CA: %w", err)
	}
	next.SerialNumber = nil // CreateCertificate generates a new one
	der, err := x509.CreateCertificate(rand.Reader, &next, ca.cert, old.PublicKey, ca.key)
	if err == nil {
		_, err = x509.ParseCertificate(der)
	}
	if err != nil {
		return fmt.Errorf("sign the certificate: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(k.dir, certFile), append(encode("CERTIFICATE", der), ca.CertificatePEM()...), 0o644); err != nil {
		return err
	}
	return k.reload()
}
