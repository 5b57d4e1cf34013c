// Package redislogin connects to the servers of a Redis group, with TLS if the group uses it.
package redislogin

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"syscall"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/net/expiry"
)

// ErrCertificate means that a certificate is unreadable or was rejected by either side. It does
// not indicate that the server is unhealthy.
var ErrCertificate = errors.New("check the files in redis.tls")

// Dial connects to address and logs in, unless password is empty. If files is not nil, it uses
// TLS. Like a Redis replica, it verifies the server's issuer but not its host name.
func Dial(ctx context.Context, files *forestall.RedisTLS, address, user, password string) (*resp.Conn, error) {
	if files == nil {
		return resp.Dial(ctx, address, user, password)
	}
	roots, err := readRoots(files)
	if err != nil {
		return nil, fmt.Errorf("%w; %w", err, ErrCertificate)
	}
	return dialTLS(ctx, files, address, user, password, func(s tls.ConnectionState) error {
		valid, err := expiry.Verify(s.PeerCertificates, x509.VerifyOptions{Roots: roots})
		expiry.ObserverOf(ctx).Record(expiry.Handshake{Chain: s.PeerCertificates, Verified: valid})
		if err != nil {
			return fmt.Errorf("%w; %w", err, ErrCertificate)
		}
		return nil
	})
}

// DialLocal is like Dial, for a server that the caller has identified among this host's
// processes. It accepts any server certificate, so that an expired one can be replaced.
func DialLocal(ctx context.Context, files *forestall.RedisTLS, address, user, password string) (*resp.Conn, error) {
	if files == nil {
		return resp.Dial(ctx, address, user, password)
	}
	responded := false
	c, err := dialTLS(ctx, files, address, user, password, func(tls.ConnectionState) error { responded = true; return nil })
	if !responded && isClosed(err) { // Redis cannot send its error before the handshake
		return nil, resp.ErrMaxClients
	}
	return c, err
}

func dialTLS(ctx context.Context, files *forestall.RedisTLS, address, user, password string, check func(tls.ConnectionState) error) (*resp.Conn, error) {
	requested := false
	dialer := tls.Dialer{Config: &tls.Config{
		InsecureSkipVerify: true, VerifyConnection: check, // check replaces the default verification
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			requested = true
			pair, _ := tls.LoadX509KeyPair(files.CertFile, files.KeyFile) // with tls-auth-clients optional, none is needed
			return &pair, nil
		},
	}}
	var c *resp.Conn
	nc, err := dialer.DialContext(ctx, "tcp", address)
	if err == nil {
		c, err = resp.Login(ctx, nc, user, password)
	}
	// A server that rejects the client's certificate may reset the connection before its alert is read.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" || requested && isClosed(err) {
		err = fmt.Errorf("the server rejected the TLS connection: %w; %w", err, ErrCertificate)
	}
	return c, err
}

func isClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// readRoots reads the group's CA certificates.
func readRoots(files *forestall.RedisTLS) (*x509.CertPool, error) {
	text, err := os.ReadFile(files.CAFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no PEM certificate", files.CAFile)
	}
	return roots, nil
}

// Check returns an error unless the certificate matches its key and Dial would accept it.
func Check(files *forestall.RedisTLS) error {
	roots, err := readRoots(files)
	if err != nil {
		return fmt.Errorf("redis.tls.ca_file: %w", err)
	}
	pair, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
	if err != nil {
		return fmt.Errorf("redis.tls.cert_file and key_file must be a certificate and its unencrypted key: %w", err)
	}
	chain, err := x509.ParseCertificates(slices.Concat(pair.Certificate...))
	if err == nil {
		_, err = expiry.Verify(chain, x509.VerifyOptions{Roots: roots})
	}
	if err != nil {
		return fmt.Errorf("redis.tls.cert_file must be a current certificate from a CA in ca_file: %w", err)
	}
	return nil
}
