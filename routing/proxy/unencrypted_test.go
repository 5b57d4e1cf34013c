package proxy

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/pgtest"
)

func TestOfferOfTLSLosesNoClient(t *testing.T) {
	issued, _ := issuedFiles(t)
	server := pgtest.New(t, 0)
	pair, err := issued.Pair()
	info, _ := os.Stat(server.Dir)
	file := filepath.Join(server.Dir, "server.pem")
	noError(t, errors.Join(err, os.WriteFile(file, pair, 0o600), os.Chown(file, int(info.Sys().(*syscall.Stat_t).Uid), -1)))
	for _, setting := range []string{"ssl_cert_file = 'server.pem'", "ssl_key_file = 'server.pem'", "ssl = on"} {
		server.SQL(t, "ALTER SYSTEM SET "+setting)
	}
	server.SQL(t, "SELECT pg_reload_conf()")
	p := run(t, Config{CertFile: issued.PairFile(), CAFile: issued.CAFile()})
	_, port, _ := net.SplitHostPort(closedPort(t))
	r := routeOf(1, time.Minute, forestall.Endpoint{Resource: "a", Weight: 100, Address: server.Address})
	r.Listen.Address, r.Listen.Protocol = "0.0.0.0:"+port, forestall.ProtocolPostgres
	r.Listen.TLS, r.Listen.BackendTLS = forestall.TLSOffer, forestall.BackendTLSVerifyFull
	apply(t, p, r)
	connect := func(options string) (encrypted bool, _ error) {
		c, err := pgconn.Connect(t.Context(), "host=127.0.0.1 port="+port+" user=app dbname=postgres password='"+pgtest.Password+"' "+options)
		if err != nil {
			return false, err
		}
		_, encrypted = c.Conn().(*tls.Conn)
		return encrypted, c.Close(t.Context())
	}
	if encrypted, err := connect("sslmode=prefer"); !encrypted || err != nil || len(p.Unencrypted()) > 0 {
		t.Errorf("a default client: TLS %t, %v, %v", encrypted, err, p.Unencrypted())
	}
	if _, err := connect("sslmode=disable"); err != nil || !strings.Contains(p.Unencrypted()[r.Group].Client, `"app" from 127.0.0.1`) {
		t.Errorf("a client without TLS: %v, %v", err, p.Unencrypted())
	}
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if _, err := connect("sslmode=prefer require_auth=scram-sha-256"); err == nil {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("a client that uses only SCRAM: %v", err)
		}
	}
}
