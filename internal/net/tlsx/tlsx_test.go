package tlsx

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/internal/testkit/memnet"
)

var quiet = slog.New(slog.DiscardHandler)

func authority(t *testing.T, cluster string) *CA {
	t.Helper()
	ca, err := NewCA(cluster)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// keeper issues id by ca for validity and loads it from a directory of its own.
func keeper(t *testing.T, ca *CA, id Identity, validity time.Duration) *Keeper {
	t.Helper()
	dir := t.TempDir()
	save(t, dir, ca, id, validity)
	k, err := Load(dir, quiet)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func save(t *testing.T, dir string, ca *CA, id Identity, validity time.Duration) {
	t.Helper()
	key, req, err := NewRequest(id)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := ca.Issue(req, id, nil, nil, validity)
	if err != nil {
		t.Fatal(err)
	}
	if err := SaveIdentity(dir, ca.CertificatePEM(), chain, key); err != nil {
		t.Fatal(err)
	}
}

// handshake connects a client to a server, and returns the server's connection state. It waits
// for the server's result, because in TLS 1.3 a client may finish before it is rejected.
func handshake(t *testing.T, server, client *tls.Config) (tls.ConnectionState, error) {
	t.Helper()
	n := memnet.New(1)
	l, err := n.Host("s").Listen(1)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	raw, err := n.Host("c").Dial("s:1", time.Second)
	if err != nil {
		t.Fatal(err)
	}
	c := tls.Client(raw, client)
	defer c.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	s := tls.Server(accepted, server)
	defer s.Close()
	answer := make(chan error, 1)
	go func() {
		err := s.Handshake()
		if err != nil {
			_ = s.Close()
		}
		answer <- err
	}()
	if err := c.Handshake(); err != nil {
		_ = c.Close()
		<-answer
		return tls.ConnectionState{}, err
	}
	if err := <-answer; err != nil {
		return tls.ConnectionState{}, err
	}
	return s.ConnectionState(), nil
}

var (
	s1  = Identity{Cluster: "c1", Role: RoleServer, Name: "s1"}
	a1  = Identity{Cluster: "c1", Role: RoleAgent, Name: "a1"}
	ann = Identity{Cluster: "c1", Role: RoleOperator, Name: "ann", Access: "approver"}
)

func TestIdentityRoundTripsThroughURI(t *testing.T) {
	for _, id := range []Identity{s1, a1, ann} {
		got, err := ParseIdentity(id.URI())
		if err != nil || got != id {
			t.Errorf("%s: got %+v, %v", id, got, err)
		}
	}
}

func TestParseIdentityRejectsNonCanonicalURIs(t *testing.T) {
	for _, s := range []string{
		"spiffe://c1/server", "spiffe://c1/server/", "spiffe://c1/server/a/b", "spiffe://c1/root/a", "spiffe:///server/a",
		"https://c1/server/a", "spiffe://c1/server/..", "spiffe://c1/server/a%2fb", "spiffe://c1/server/a?x=1", "spiffe://c1/server/a#x",
		"spiffe://u@c1/server/a", "spiffe://c1/operator/ann", "spiffe://c1/operator/god/ann", "spiffe://c1//server/a", "spiffe://c1/server/" + strings.Repeat("a", 64),
		"spiffe:server/a", "",
	} {
		u, err := url.Parse(s)
		if err != nil {
			continue
		}
		if id, err := ParseIdentity(u); err == nil {
			t.Errorf("%q was taken for %+v", s, id)
		}
	}
}

func FuzzParseIdentityRoundTrip(f *testing.F) {
	f.Add("spiffe://c1/server/s1")
	f.Add("spiffe://c1/operator/admin/ann")
	f.Fuzz(func(t *testing.T, s string) {
		u, err := url.Parse(s)
		if err != nil {
			return
		}
		if id, err := ParseIdentity(u); err == nil && id.String() != s {
			again, err := url.Parse(id.String())
			if err != nil || again.String() != u.String() {
				t.Fatalf("%q became %q", s, id)
			}
		}
	})
}

func TestServerVerifiesClientCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, other := authority(t, "c1"), authority(t, "c1")
		server := keeper(t, ca, s1, time.Hour)
		expired := keeper(t, ca, a1, time.Nanosecond)
		time.Sleep(time.Second) // fake time: the short-lived certificate has now expired
		old := keeper(t, ca, a1, time.Hour).ClientConfig()
		old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		anonymous := keeper(t, ca, a1, time.Hour).ClientConfig()
		anonymous.GetClientCertificate = nil
		stranger := keeper(t, other, a1, time.Hour).ClientConfig()
		stranger.RootCAs, stranger.VerifyConnection = anonymous.RootCAs, nil // the client trusts the server, but the server does not trust its CA
		for _, c := range []struct {
			name   string
			config *tls.Config
			who    Identity
			known  bool
			err    string
		}{
			{"an agent of the cluster", keeper(t, ca, a1, time.Hour).ClientConfig(), a1, true, ""},
			{"an operator", keeper(t, ca, ann, time.Hour).ClientConfig(), ann, true, ""},
			{"an anonymous client", anonymous, Identity{}, false, ""},
			{"a client of another CA", stranger, Identity{}, false, "unknown authority"},
			{"an expired agent", expired.ClientConfig(), Identity{}, false, "expired"},
			{"a client of TLS 1.2", old, Identity{}, false, "version"},
		} {
			cs, err := handshake(t, server.ServerConfig(), c.config)
			if c.err != "" {
				if err == nil || !strings.Contains(err.Error(), c.err) {
					t.Errorf("%s: got %v, want an error with %q", c.name, err, c.err)
				}
				continue
			}
			if err != nil {
				t.Errorf("%s: %v", c.name, err)
				continue
			}
			if who, known := IdentityOf(cs); who != c.who || known != c.known {
				t.Errorf("%s: taken for %v, %v", c.name, who, known)
			}
		}
	})
}

func TestNotYetValidCertificateIsRejected(t *testing.T) {
	ca := authority(t, "c1")
	server, client := keeper(t, ca, s1, time.Hour).ServerConfig(), keeper(t, ca, a1, time.Hour).ClientConfig()
	server.Time = func() time.Time { return time.Now().AddDate(-1, 0, 0) } // the CA's certificate is not yet valid either
	if _, err := handshake(t, server, client); err == nil || !strings.Contains(err.Error(), "not yet valid") {
		t.Errorf("a year before it begins: %v", err)
	}
}

func TestClientAcceptsOnlyServersOfItsCluster(t *testing.T) {
	ca := authority(t, "c1")
	client := keeper(t, ca, a1, time.Hour)
	other := authority(t, "c2")
	for _, c := range []struct {
		name   string
		server *Keeper
		ok     bool
	}{
		{"a server", keeper(t, ca, s1, time.Hour), true},
		{"an agent acting as a server", keeper(t, ca, a1, time.Hour), false},
		{"a server of another cluster", keeper(t, other, Identity{Cluster: "c2", Role: RoleServer, Name: "s1"}, time.Hour), false},
	} {
		if _, err := handshake(t, c.server.ServerConfig(), client.ClientConfig()); (err == nil) != c.ok {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestAgentAcceptsOnlyExpectedPeer(t *testing.T) {
	ours, theirs := authority(t, "c1"), authority(t, "c1")
	a2 := Identity{Cluster: "c1", Role: RoleAgent, Name: "a2"}
	client, other := keeper(t, ours, a1, time.Hour), keeper(t, ours, a2, time.Hour)
	key := KeyID(other.Certificate().Leaf)
	for name, c := range map[string]struct {
		server *Keeper
		key    string
		ok     bool
	}{
		"the expected agent":                       {other, key, true},
		"the expected agent, without a pinned key": {other, "", true},
		"another host under its name":              {keeper(t, ours, a2, time.Hour), key, false},
		"another agent":                            {client, "", false},
		"a server":                                 {keeper(t, ours, s1, time.Hour), "", false},
		"of another CA":                            {keeper(t, theirs, a2, time.Hour), "", false},
	} {
		if _, err := handshake(t, c.server.ServerConfig(), client.AgentConfig("a2", c.key)); (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestPinnedClientAcceptsOnlyTokenCA(t *testing.T) {
	ca, other := authority(t, "c1"), authority(t, "c1")
	hash, err := CAHash(ca.CertificatePEM())
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		server *Keeper
		ok     bool
	}{
		{"the cluster's server", keeper(t, ca, s1, time.Hour), true},
		{"an agent of the cluster", keeper(t, ca, a1, time.Hour), false},
		{"a server of another CA", keeper(t, other, s1, time.Hour), false},
	} {
		if _, err := handshake(t, c.server.ServerConfig(), PinnedConfig(hash)); (err == nil) != c.ok {
			t.Errorf("%s: %v", c.name, err)
		}
	}
	// A server of another CA that presents the pinned CA in its chain.
	liar := keeper(t, other, s1, time.Hour)
	liar.cert.Certificate = [][]byte{liar.cert.Certificate[0], ca.cert.Raw}
	if _, err := handshake(t, liar.ServerConfig(), PinnedConfig(hash)); err == nil {
		t.Error("a certificate that the pinned CA did not sign was accepted")
	}
}

func TestCARejectsInvalidRequests(t *testing.T) {
	ca := authority(t, "c1")
	_, asServer, err := NewRequest(s1)
	if err != nil {
		t.Fatal(err)
	}
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	if err == nil {
		der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, weak)
		if err == nil {
			if _, err := ca.Issue(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), a1, nil, nil, time.Hour); err == nil {
				t.Error("signed an RSA key of 1024 bits")
			}
		}
	}
	if _, err := ca.Issue(asServer, a1, nil, nil, time.Hour); err == nil {
		t.Error("an agent's request for a server's name was signed")
	}
	if _, err := ca.Issue(asServer, Identity{Cluster: "c2", Role: RoleServer, Name: "s1"}, nil, nil, time.Hour); err == nil {
		t.Error("signed for another cluster")
	}
	block, _ := pem.Decode(asServer)
	block.Bytes[len(block.Bytes)-5] ^= 1
	if _, err := ca.Issue(pem.EncodeToMemory(block), s1, nil, nil, time.Hour); err == nil {
		t.Error("signed a request whose signature is broken")
	}
}

func TestReissueKeepsIdentityNamesAndAddresses(t *testing.T) {
	ca := authority(t, "c1")
	_, req, err := NewRequest(s1)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := ca.Issue(req, s1, []string{"s1.example"}, []net.IP{net.IPv4(192, 0, 2, 1)}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	old, err := parseCertificate(chain)
	if err != nil {
		t.Fatal(err)
	}
	_, req2, err := NewRequest(s1)
	if err != nil {
		t.Fatal(err)
	}
	chain2, err := ca.Reissue(req2, old, 2*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	c, err := parseCertificate(chain2)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Join(c.DNSNames, " ") != "server.c1.forestall s1.example" || len(c.IPAddresses) != 1 || c.URIs[0].String() != s1.String() {
		t.Errorf("got %v %v %v", c.DNSNames, c.IPAddresses, c.URIs)
	}
	if _, err := authority(t, "c1").Reissue(req2, old, time.Hour); err == nil {
		t.Error("another CA reissued it")
	}
}

func TestKeeperReloadsOnlyValidFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := authority(t, "c1")
		k := keeper(t, ca, s1, time.Hour)
		first := k.Certificate().Leaf.SerialNumber
		time.Sleep(2 * recheck)
		if err := os.WriteFile(filepath.Join(k.dir, certFile), []byte("torn"), 0o644); err != nil {
			t.Fatal(err)
		}
		if got := k.Certificate().Leaf.SerialNumber; got.Cmp(first) != 0 {
			t.Error("a torn file replaced a good certificate")
		}
		save(t, k.dir, ca, s1, time.Hour)
		time.Sleep(2 * recheck)
		if got := k.Certificate().Leaf.SerialNumber; got.Cmp(first) == 0 {
			t.Error("the new certificate is not in use")
		}
	})
}

func TestKeyFilesHaveMode0600(t *testing.T) {
	ca := authority(t, "c1")
	k := keeper(t, ca, s1, time.Hour)
	if err := ca.Save(k.dir); err != nil {
		t.Fatal(err)
	}
	for _, f := range []string{keyFile, caKeyFile} {
		i, err := os.Stat(filepath.Join(k.dir, f))
		if err != nil || i.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", f, i.Mode(), err)
		}
	}
	again, err := LoadCA(k.dir)
	if err != nil || again.Cluster() != "c1" {
		t.Errorf("loaded %v, %v", again, err)
	}
}

func TestTokenRoundTripsAndIsRedactedInLogs(t *testing.T) {
	ca := authority(t, "c1")
	tok, err := NewToken("t-1", ca.CertificatePEM())
	if err != nil {
		t.Fatal(err)
	}
	got, err := ParseToken(" " + tok.String() + "\n")
	if err != nil || got != tok {
		t.Fatalf("got %v, %v", got, err)
	}
	if !got.Matches(tok.Hash()) || got.Matches(append([]byte{1}, tok.Hash()[1:]...)) {
		t.Error("Matches does not tell hashes apart")
	}
	var log strings.Builder
	slog.New(slog.NewTextHandler(&log, nil)).Info("joined", "token", tok)
	if strings.Contains(log.String(), tok.Secret) {
		t.Error("the log has the secret")
	}
}

func FuzzParseTokenRoundTrip(f *testing.F) {
	f.Add("t1." + strings.Repeat("a", 52) + "." + strings.Repeat("0", 64))
	f.Add("..")
	f.Fuzz(func(t *testing.T, s string) {
		tok, err := ParseToken(s)
		if err != nil {
			if len(s) > 20 && strings.Contains(err.Error(), s) {
				t.Fatal("the error repeats the token")
			}
			return
		}
		if tok.String() != strings.TrimSpace(s) {
			t.Fatalf("%q became %q", s, tok)
		}
	})
}

func FuzzIssueSignsOnlyAuthorizedIdentity(f *testing.F) {
	_, request, err := NewRequest(a1)
	if err != nil {
		f.Fatal(err)
	}
	ca, err := NewCA("c1")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(request)
	f.Add(ca.CertificatePEM())
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := ParseCA(data, data); err == nil {
			t.Errorf("%q is a CA", data)
		}
		if _, err := CAHash(data); err == nil && !bytes.Contains(data, []byte("CERTIFICATE")) {
			t.Errorf("%q has a CA", data)
		}
		chain, err := ca.Issue(data, a1, nil, nil, time.Hour)
		if err != nil {
			return
		}
		leaf, err := parseCertificate(chain)
		if err != nil {
			t.Fatal(err)
		}
		if id, err := CertificateIdentity(leaf); err != nil || id != a1 || leaf.IsCA || len(leaf.DNSNames)+len(leaf.IPAddresses) > 0 {
			t.Errorf("%q got a certificate of %v, %v", data, id, err)
		}
	})
}
