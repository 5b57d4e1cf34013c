package postgres

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/forestall/forestall/drivers/internal/peerauth"
)

// FuzzHandoffListener sends bytes before or after the TLS handshake. None of them may
// authenticate the client.
func FuzzHandoffListener(f *testing.F) {
	f.Add(false, []byte("\x00\x00\x00\x08\x04\xd2\x16\x2f")) // a PostgreSQL client
	f.Add(true, make([]byte, 32))
	f.Add(true, []byte("short"))
	key, err := peerauth.NewKey(handoffProtocol, "password", nil)
	if err != nil {
		f.Fatal(err)
	}
	server, err := key.NewServer()
	if err != nil {
		f.Fatal(err)
	}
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
			if withDeadline(t.Context(), conn, func(ctx context.Context) error { _, err := server.Accept(ctx, conn); return err }) == nil {
				t.Error("the client was authenticated")
			}
		})
	})
}
