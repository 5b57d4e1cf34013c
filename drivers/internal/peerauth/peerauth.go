// Package peerauth secures a transfer between the agents of two copies of a database, with the
// group's password.
//
// The transfer runs over TLS 1.3. Each side proves that it knows the password with an HMAC of the
// session's exported keying material (RFC 8446, section 7.5), so a proof is useless on any other
// connection. The client goes first, so one without the password learns nothing about it.
package peerauth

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

// The labels of the two proofs are part of the protocol.
const clientLabel, serverLabel = "standby", "primary"

var errDenied = errors.New("authentication failed; both nodes need the same replication password")

// Key authenticates the transfers of one protocol for one database.
type Key struct {
	protocol string
	secret   []byte
}

// NewKey derives a key. database distinguishes the groups that share a password.
func NewKey(protocol, password string, database []byte) (*Key, error) {
	secret, err := pbkdf2.Key(sha256.New, password, append([]byte(protocol), database...), 4096, sha256.Size)
	return &Key{protocol, secret}, err
}

func (k *Key) proof(conn *tls.Conn, label string) ([]byte, error) {
	state := conn.ConnectionState()
	binding, err := state.ExportKeyingMaterial("EXPERIMENTAL "+k.protocol, []byte(label), sha256.Size)
	if err != nil {
		return nil, err
	}
	mac := hmac.New(sha256.New, k.secret)
	_, err = mac.Write(binding)
	return mac.Sum(nil), err
}

func (k *Key) sendProof(conn *tls.Conn, label string) error {
	proof, err := k.proof(conn, label)
	if err == nil {
		_, err = conn.Write(proof)
	}
	return err
}

func (k *Key) verifyProof(conn *tls.Conn, label string) error {
	want, err := k.proof(conn, label)
	if err != nil {
		return err
	}
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil {
		return fmt.Errorf("%w: %w", errDenied, err)
	}
	if !hmac.Equal(got, want) {
		return errDenied
	}
	return nil
}

// Server authenticates the connections that a listener has accepted.
type Server struct {
	key *Key
	tls *tls.Config
}

// NewServer returns a Server with a temporary certificate.
func (k *Key) NewServer() (*Server, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	cert, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	if err != nil {
		return nil, err
	}
	return &Server{k, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{k.protocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}},
	}}, nil
}

// Accept performs the server's side of the authentication. The caller limits it by closing raw.
func (s *Server) Accept(ctx context.Context, raw net.Conn) (*tls.Conn, error) {
	conn := tls.Server(raw, s.tls)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	if err := s.key.verifyProof(conn, clientLabel); err != nil {
		return nil, err
	}
	return conn, s.key.sendProof(conn, serverLabel)
}

// Connect performs the client's side of the authentication. The caller limits it by closing raw.
func (k *Key) Connect(ctx context.Context, raw net.Conn) (*tls.Conn, error) {
	// Skip certificate verification: the peer's certificate is temporary and self-signed, and
	// verifyProof authenticates the peer.
	conn := tls.Client(raw, &tls.Config{MinVersion: tls.VersionTLS13, NextProtos: []string{k.protocol}, InsecureSkipVerify: true})
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	if err := k.sendProof(conn, clientLabel); err != nil {
		return nil, err
	}
	return conn, k.verifyProof(conn, serverLabel)
}
