package postgres

import (
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
)

// A WAL handoff runs over TLS 1.3. Each side proves that it knows the replication
// password with an HMAC of the session's exported keying material (RFC 8446, section
// 7.5), so a proof is useless on any other connection. The standby goes first, so a
// client without the password learns nothing about it.
const handoffProtocol = "forestall-wal/1"

var errHandoffDenied = errors.New("authentication failed; both nodes need the same replication password")

// handoffKey derives the authentication key for a WAL handoff from the server's own password
// file, so that a failover does not depend on password_command. The salt includes the system
// identifier, so a standby cannot fetch the WAL of another database cluster.
func handoffKey(p resourceDir) ([]byte, error) {
	secret, err := readInside(p.Run(), passFile)
	if err != nil {
		return nil, err
	}
	system, _, err := p.controlHeader()
	if err != nil {
		return nil, err
	}
	return pbkdf2.Key(sha256.New, string(secret), append([]byte(handoffProtocol), system...), 4096, sha256.Size)
}

func handoffProof(conn *tls.Conn, key []byte, role string) ([]byte, error) {
	state := conn.ConnectionState()
	binding, err := state.ExportKeyingMaterial("EXPERIMENTAL "+handoffProtocol, []byte(role), sha256.Size)
	if err != nil {
		return nil, err
	}
	mac := hmac.New(sha256.New, key)
	_, err = mac.Write(binding)
	return mac.Sum(nil), err
}

func sendProof(conn *tls.Conn, key []byte, role string) error {
	proof, err := handoffProof(conn, key, role)
	if err == nil {
		_, err = conn.Write(proof)
	}
	return err
}

func verifyProof(conn *tls.Conn, key []byte, role string) error {
	want, err := handoffProof(conn, key, role)
	if err != nil {
		return err
	}
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil {
		return fmt.Errorf("%w: %w", errHandoffDenied, err)
	}
	if !hmac.Equal(got, want) {
		return errHandoffDenied
	}
	return nil
}

// handoffServer authenticates the standbys that connect to fetch a fenced primary's WAL.
type handoffServer struct {
	key []byte
	tls *tls.Config
}

func newHandoffServer(p resourceDir) (*handoffServer, error) {
	key, err := handoffKey(p)
	if err != nil {
		return nil, err
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	cert, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	if err != nil {
		return nil, err
	}
	return &handoffServer{key, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{handoffProtocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}},
	}}, nil
}

func (s *handoffServer) accept(ctx context.Context, raw net.Conn) (*tls.Conn, error) {
	conn := tls.Server(raw, s.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	if err := verifyProof(conn, s.key, "standby"); err != nil {
		return nil, err
	}
	return conn, sendProof(conn, s.key, "primary")
}

// joinHandoff performs mutual authentication between the standby in p and the fenced primary's
// agent.
func joinHandoff(ctx context.Context, p resourceDir, raw net.Conn) (*tls.Conn, error) {
	key, err := handoffKey(p)
	if err != nil {
		return nil, err
	}
	// Skip certificate verification: the peer's certificate is temporary and self-signed, and
	// verifyProof authenticates the peer.
	conn := tls.Client(raw, &tls.Config{MinVersion: tls.VersionTLS13, NextProtos: []string{handoffProtocol}, InsecureSkipVerify: true})
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	if err := sendProof(conn, key, "standby"); err != nil {
		return nil, err
	}
	return conn, verifyProof(conn, key, "primary")
}
