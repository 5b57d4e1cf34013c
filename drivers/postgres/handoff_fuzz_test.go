package postgres

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http/httptest"
	"testing"
	"testing/synctest"
)

// FuzzHandoffListener sends bytes before or after the TLS handshake. None of them may
// authenticate the client.
func FuzzHandoffListener(f *testing.F) {
	f.Add(false, []byte("\x00\x00\x00\x08\x04\xd2\x16\x2f")) // a PostgreSQL client
	f.Add(true, make([]byte, 32))
	f.Add(true, []byte("short"))
	donor := httptest.NewTLSServer(nil) // provides a certificate
	donor.Close()
	server := &handoffServer{[]byte("key"), &tls.Config{Certificates: donor.TLS.Certificates, SessionTicketsDisabled: true}}
	f.Fuzz(func(t *testing.T, encrypted bool, data []byte) {
		synctest.Test(t, func(t *testing.T) {
			client, conn := net.Pipe()
			if encrypted {
				client = tls.Client(client, &tls.Config{InsecureSkipVerify: true})
			}
			go func() {
				_, _ = client.Write(data)
				_, _ = io.Copy(io.Discard, client)
			}()
			if withDeadline(t.Context(), conn, func(ctx context.Context) error { _, err := server.accept(ctx, conn); return err }) == nil {
				t.Error("the client was authenticated")
			}
		})
	})
}
