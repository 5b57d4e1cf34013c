package proxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/forestall/forestall/api/forestall"
)

// Codes of PostgreSQL's authentication requests.
var (
	authOK       = []byte{0, 0, 0, 0}
	authPassword = []byte{0, 0, 0, 3}
	authSASL     = []byte{0, 0, 0, 10}
)

// readStartup reads a client's first message. With listen.tls terminate, it returns the
// decrypted connection and accepts only cancel requests without TLS.
func (rt *route) readStartup(ctx context.Context, client net.Conn, mode string) (net.Conn, hello, error) {
	terminates := mode == forestall.TLSTerminate || mode == forestall.TLSOffer && !rt.tls.unencrypted.declines(client)
	h, err := readHello(client, mode == forestall.TLSPass || terminates)
	if !terminates {
		return client, h, err
	}
	if h.passthrough && binary.BigEndian.Uint32(h.raw[4:]) == helloGSS {
		if _, err = client.Write([]byte{'N'}); err == nil {
			h, err = readHello(client, true)
		}
	}
	switch {
	case err != nil || h.cancel != nil:
		return client, h, err
	case !h.passthrough && mode == forestall.TLSOffer:
		return client, h, nil
	case !h.passthrough:
		rt.p.refused.WithLabelValues(string(rt.group), "tls").Inc()
		_, err = client.Write(fatal("28000", "the Forestall router requires TLS for this database; connect with sslmode=require or stronger"))
		return client, h, cmp.Or(err, io.EOF)
	case h.raw[0] == 0x16: // sslnegotiation=direct
		client = &prefixed{client, h.raw}
	default:
		if _, err := client.Write([]byte{'S'}); err != nil {
			return client, h, err
		}
	}
	h = hello{}
	client, err = terminate(ctx, client, func(string) *route { return rt }, func(secure net.Conn) (err error) {
		h, err = readHello(secure, false)
		return err
	}, "postgresql")
	return client, h, err
}

// readMessage reads one message of the login, including its header.
func readMessage(r io.Reader) ([]byte, error) {
	m := make([]byte, 5)
	if _, err := io.ReadFull(r, m); err != nil {
		return nil, err
	}
	length := binary.BigEndian.Uint32(m[1:])
	if length < 4 || length > maxBody {
		return nil, errProtocol
	}
	m = append(m, make([]byte, length-4)...)
	_, err := io.ReadFull(r, m[5:])
	return m, err
}

// bridgeLogin handles SCRAM authentication when the connection to the PostgreSQL server uses
// TLS. Other logins are relayed unchanged.
//
// Over TLS the server offers channel binding, which fails by design if a proxy terminates TLS.
// For a client without TLS, it is enough to remove the offer. A client with TLS would then
// report a downgrade, so the router asks it for the password and logs in itself.
//
// passwords holds those that remain to be tried, each on a new link; see errTryNextPassword.
func (s *session) bridgeLogin(ctx context.Context, l *link, passwords *[]string) (err error) {
	backend, ok := l.Conn.(*encrypted)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startupTimeout)
	defer cancel()
	stopClient, stopBackend := interruptOn(ctx, s.client), interruptOn(ctx, backend)
	defer func() { err = errors.Join(err, stopClient(), stopBackend()) }()
	offer, err := readMessage(backend)
	if err == nil && offer[0] == 'v' { // NegotiateProtocolVersion
		if len(*passwords) == 0 { // otherwise the client got it in the first attempt
			_, err = s.client.Write(offer)
		}
		if err == nil {
			offer, err = readMessage(backend)
		}
	}
	backend.unread = offer
	if err != nil || offer[0] != 'R' || !bytes.Contains(offer, text("SCRAM-SHA-256-PLUS")) {
		return err
	}
	backend.unread = encode('R', authSASL, text("SCRAM-SHA-256"), []byte{0})
	if _, secure := s.client.(*tls.Conn); !secure {
		return nil
	}
	if len(*passwords) == 0 {
		if *passwords, err = s.askPassword(); err != nil {
			return err
		}
	}
	backend.unread, err = finishLogin(ctx, backend, (*passwords)[0])
	*passwords = (*passwords)[1:]
	if len(*passwords) > 0 && err == nil && backend.unread[0] == 'E' && bytes.Contains(backend.unread, text("C"+invalidPassword)) {
		return errTryNextPassword
	}
	return err
}

const invalidPassword = "28P01" // SQLSTATE

var errTryNextPassword = errors.New("the server has rejected one of a rotation's passwords")

// askPassword gets the client's password, and returns those to try for it, in order.
func (s *session) askPassword() ([]string, error) {
	if _, err := s.client.Write(encode('R', authPassword)); err != nil {
		return nil, err
	}
	reply, err := readMessage(s.client)
	if err != nil || reply[0] != 'p' {
		if s.rt.spec().Listen.TLS == forestall.TLSOffer { // it may know only SCRAM, with which it worked before
			s.rt.tls.unencrypted.decline(s.client)
		}
		return nil, cmp.Or(err, errProtocol)
	}
	password, _, _ := cutText(reply[5:])
	presented := string(password)
	if swap := s.rt.p.cfg.CurrentPassword; swap != nil {
		if current := swap(s.rt.group, s.hello.params["user"], presented); current != presented {
			return []string{current, presented, current}, nil // the server gets it after the routers, and may do so between two attempts
		}
	}
	return []string{presented}, nil
}

// finishLogin runs SCRAM on a connection whose startup message was already sent. It
// returns what the server sent after the exchange, which may be an error message.
func finishLogin(ctx context.Context, backend net.Conn, password string) ([]byte, error) {
	cfg, err := pgconn.ParseConfig("host=127.0.0.1 user=unused password=unused sslmode=disable")
	if err != nil {
		return nil, err
	}
	conn := &loginConn{Conn: &stepwise{Conn: backend}}
	cfg.Password, cfg.Fallbacks, cfg.ValidateConnect = scramPassword(password), nil, nil
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	c, err := pgconn.ConnectConfig(ctx, cfg)
	if rejected, ok := errors.AsType[*pgconn.PgError](err); ok {
		return fatal(rejected.Code, rejected.Message), nil
	}
	if err == nil {
		err = c.SyncConn(ctx) // stops its background reader
	}
	if err != nil {
		return nil, err
	}
	var out []byte
	for {
		m, err := readMessage(&conn.received)
		if err != nil {
			return nil, err
		}
		if m[0] != 'R' || bytes.Equal(m[5:], authOK) {
			out = append(out, m...)
		}
		if m[0] == 'Z' {
			return out, nil
		}
	}
}

// loginConn drops pgconn's startup message and records the server's messages.
type loginConn struct {
	net.Conn
	started  bool
	received bytes.Buffer
}

func (c *loginConn) Write(b []byte) (int, error) {
	if !c.started {
		c.started = true
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *loginConn) Read(b []byte) (int, error) { return io.TeeReader(c.Conn, &c.received).Read(b) }

// Close leaves the connection to the session.
func (*loginConn) Close() error { return nil }
