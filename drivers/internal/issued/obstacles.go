package issued

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"debug/elf"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/net/tlsx"
)

// CheckProgram returns an error if a server program was evidently built without TLS. A program that is
// missing or is a script passes.
func CheckProgram(program string) error {
	path, err := exec.LookPath(program)
	if err != nil {
		return nil
	}
	file, err := elf.Open(path)
	if err != nil {
		return nil
	}
	defer file.Close()
	symbols, _ := file.DynamicSymbols() // a static program has none
	if !slices.ContainsFunc(symbols, func(s elf.Symbol) bool { return s.Name == "SSL_CTX_new" }) {
		return fmt.Errorf("%s was built without TLS", program)
	}
	return nil
}

// Served returns the certificate of the running server on a port of this host. It returns nil if the server offers
// no TLS, or still has an issued certificate from before a release.
// begin speaks the server's protocol up to the handshake, and reports whether that follows.
func Served(ctx context.Context, host string, port int, begin func(net.Conn) (bool, error)) (*x509.Certificate, error) {
	const within = 2 * time.Second
	var conn net.Conn
	var err error
	for _, at := range []string{host, "localhost"} {
		if conn, err = (&net.Dialer{Timeout: within}).DialContext(ctx, "tcp", net.JoinHostPort(at, strconv.Itoa(port))); err == nil {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("the server cannot be checked: %w", err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(within)); err != nil {
		return nil, err
	}
	if offers, err := begin(conn); err != nil || !offers {
		return nil, err
	}
	secure := tls.Client(conn, &tls.Config{InsecureSkipVerify: true}) // nothing is sent
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	if own := secure.ConnectionState().PeerCertificates[0]; !strings.HasPrefix(own.Issuer.CommonName, tlsx.CANamePrefix) {
		return own, nil
	}
	return nil, nil
}

// ErrOwnCertificate means that clients may verify the certificate that an issued one would replace.
var ErrOwnCertificate = errors.New("the server has a certificate of its own, which clients may verify")
