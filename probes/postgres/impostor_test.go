package postgres

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/testcert"
	"github.com/forestall/forestall/probes"
)

// impostor asks one client for its password, and returns what it gets after the startup message.
func impostor(conn net.Conn, certificate *tls.Certificate, request pgproto3.BackendMessage) (got any) {
	backend := pgproto3.NewBackend(conn, conn)
	m, err := backend.ReceiveStartupMessage()
	if _, wantsTLS := m.(*pgproto3.SSLRequest); wantsTLS {
		if certificate == nil {
			_, _ = conn.Write([]byte("N"))
		} else {
			_, _ = conn.Write([]byte("S"))
			conn = tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{*certificate}})
		}
		backend = pgproto3.NewBackend(conn, conn)
		_, err = backend.ReceiveStartupMessage()
	}
	if backend.Send(request); err != nil || backend.Flush() != nil {
		return nil
	}
	reply, _ := backend.Receive()
	if password, ok := reply.(*pgproto3.PasswordMessage); ok {
		return password
	}
	return nil
}

func TestImpostorGetsNoPassword(t *testing.T) {
	dir := t.TempDir()
	ca, own := testcert.New(t, "cluster", nil, time.Hour), testcert.New(t, "impostor", nil, time.Hour)
	if err := os.WriteFile(dir+"/password", []byte("s3cret"), 0o600); err != nil {
		t.Fatal(err)
	}
	scram := &pgproto3.AuthenticationSASL{AuthMechanisms: []string{"SCRAM-SHA-256"}}
	for name, c := range map[string]struct {
		tls         string
		certificate *tls.Certificate
		request     pgproto3.BackendMessage
	}{
		"clear text":          {"disable", nil, &pgproto3.AuthenticationCleartextPassword{}},
		"clear text over TLS": {"disable", new(own.Pair()), &pgproto3.AuthenticationCleartextPassword{}},
		"MD5":                 {"disable", nil, &pgproto3.AuthenticationMD5Password{}},
		"no TLS":              {forestall.TLSIssued, nil, scram},
		"another certificate": {forestall.TLSIssued, new(own.Pair()), scram},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			got := make(chan any, 1)
			go func() {
				conn, _ := l.Accept()
				got <- impostor(conn, c.certificate, c.request)
				_, _ = conn.Close(), l.Close()
			}()
			expect(t, probes.Target{
				Address: l.Addr().String(), Spec: forestall.ProbeSpec{Timeout: forestall.Duration(20 * time.Second)},
				CAFile: ca.Write(t, filepath.Join(dir, "ca.crt")),
				Group:  forestall.GroupSpec{Postgres: &forestall.PostgresSpec{PasswordFile: dir + "/password", TLS: c.tls}}.WithDefaults(),
			}, probes.Inconclusive, "the password was withheld")
			if reply := <-got; reply != nil {
				t.Errorf("the server got %+v", reply)
			}
		})
	}
}
