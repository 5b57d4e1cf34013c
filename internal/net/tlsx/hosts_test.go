package tlsx

import (
	"crypto/x509"
	"log/slog"
	"testing"
	"time"
)

func TestAddHostsChangesOnlyCertificateHostNames(t *testing.T) {
	ca := authority(t, "c1")
	k := keeper(t, ca, s1, time.Hour)
	old := k.Certificate().Leaf
	hosts := []string{"192.0.2.1", "fe80::1%eth0", "s1.example", "", "0.0.0.0", "::"}
	if k.AddHosts(authority(t, "c1"), hosts...) == nil {
		t.Error("another CA signed the certificate")
	}
	if err := k.AddHosts(ca, hosts...); err != nil {
		t.Fatal(err)
	}
	saved, err := Load(k.dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	leaf := saved.Certificate().Leaf
	_, roots, id := saved.current()
	for host, want := range map[string]bool{"192.0.2.1": true, "fe80::1": true, "s1.example": true, ServerName("c1"): true, "0.0.0.0": false} {
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host}); (err == nil) != want {
			t.Errorf("%s: got %v, want valid = %t", host, err, want)
		}
	}
	if id != s1 || KeyID(leaf) != KeyID(old) || !leaf.NotBefore.Equal(old.NotBefore) || !leaf.NotAfter.Equal(old.NotAfter) {
		t.Error("the identity, key or validity period changed")
	}
	if err := k.AddHosts(ca, hosts...); err != nil || !k.Certificate().Leaf.Equal(leaf) {
		t.Errorf("a second call replaced the certificate: %v", err)
	}
}
