package mysql

import (
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// The server offers no TLS, and asks for the password itself. A client that goes on requests the server's public key.
func TestImpostorGetsNoPassword(t *testing.T) {
	file := t.TempDir() + "/password"
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil || os.WriteFile(file, []byte("s3cret"), 0o600) != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	var sessions sync.WaitGroup
	var logins, keyRequests int
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			sessions.Add(1)
			s := &server{Conn: conn}
			s.send("\x0a8.0.36\x00\x01\x00\x00\x00", salt[:8], "\x00\x0f\xa2\x21\x02\x00\x08\x00\x15", strings.Repeat("\x00", 10),
				salt[8:], "\x00caching_sha2_password\x00")
			if s.receive() != nil {
				logins++
				if s.send("\x01\x04"); s.receive() != nil {
					keyRequests++
				}
			}
			_ = conn.Close()
			sessions.Done()
		}
	}()
	for wantLogins, own := range []bool{false, true} {
		r := Probe(t.Context(), probes.Target{
			Address: l.Addr().String(), Own: own, Spec: forestall.ProbeSpec{Name: forestall.DefaultProbeName, Timeout: forestall.Duration(20 * time.Second)},
			Group: forestall.GroupSpec{MySQL: &forestall.MySQLSpec{PasswordFile: file, TLS: forestall.TLSIssued}},
		})
		if sessions.Wait(); (r.Verdict == probes.Inconclusive) != own || logins != wantLogins || keyRequests > 0 {
			t.Errorf("on its own node: %t; %d logins, %d requests for a key, %+v", own, logins, keyRequests, r)
		}
	}
}
