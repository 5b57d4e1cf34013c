package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/proxyproto"
)

// preface is what the router knows about a connection before it selects a site.
type preface struct {
	peer       proxyproto.Header // the ends of the socket
	header     proxyproto.Header // the ends according to the peer's PROXY protocol header
	hasHeader  bool
	encrypted  bool   // the router terminates TLS
	serverName string // from the TLS ClientHello, with protocol tcp
	unread     []byte // client data that was already read from the socket
}

// addressesFor returns the client's addresses. A header counts only for sites that trust its sender.
func (p preface) addressesFor(l *forestall.ListenSpec) proxyproto.Header {
	if p.header.Source.IsValid() && l.Trusts(p.peer.Source.Addr()) {
		return p.header
	}
	return p.peer
}

var errNoData = errors.New("the client sent no data")

// readPreface reads the PROXY protocol header and the TLS server name, if the sites use them.
func readPreface(ctx context.Context, c net.Conn, sites *siteTable) (p preface, err error) {
	p.peer = proxyproto.Between(c.RemoteAddr(), c.LocalAddr())
	trusted := sites.anyTrusts(p.peer.Source.Addr())
	needsName := sites.needsName() && !sites.all[0].listen.IsHTTP()
	if !trusted && !needsName {
		return p, nil
	}
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	stop := interruptOn(ctx, c)
	defer func() { err = cmp.Or(err, stop()) }()
	in := bufio.NewReader(c)
	if _, err := in.Peek(1); err != nil {
		return p, errNoData
	}
	if trusted {
		p.header, err = proxyproto.Read(in)
		if p.hasHeader = err == nil; !p.hasHeader && !errors.Is(err, proxyproto.ErrAbsent) {
			return p, err
		}
	}
	var read bytes.Buffer
	if needsName {
		first, err := in.Peek(1)
		if err != nil {
			return p, errNoData
		}
		if first[0] == handshakeRecord {
			if p.serverName, err = readServerName(io.TeeReader(io.LimitReader(in, headersMax), &read)); err != nil {
				return p, err
			}
		}
	}
	rest, _ := in.Peek(in.Buffered()) // cannot fail
	p.unread = append(read.Bytes(), rest...)
	return p, nil
}

// handshakeRecord is the first byte of every TLS connection.
const handshakeRecord = 22

var errHelloRead = errors.New("the ClientHello was read")

// readServerName parses a ClientHello, which may span several TLS records.
func readServerName(r io.Reader) (name string, err error) {
	err = tls.Server(helloConn{r}, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name = hello.ServerName
		return nil, errHelloRead
	}}).Handshake()
	if errors.Is(err, errHelloRead) {
		err = nil
	}
	return name, err
}

// helloConn is a connection from which crypto/tls can read, but on which it cannot respond.
type helloConn struct{ io.Reader }

func (helloConn) Write([]byte) (int, error)        { return 0, io.ErrClosedPipe }
func (helloConn) Close() error                     { return nil }
func (helloConn) LocalAddr() net.Addr              { return nil }
func (helloConn) RemoteAddr() net.Addr             { return nil }
func (helloConn) SetDeadline(time.Time) error      { return nil }
func (helloConn) SetReadDeadline(time.Time) error  { return nil }
func (helloConn) SetWriteDeadline(time.Time) error { return nil }

// origin describes the client for which the router connects to an endpoint.
type origin struct {
	proxyproto.Header
	proxied  bool      // the addresses are from a trusted proxy's PROXY header
	affinity *affinity // nil without listen.affinity
}

type originKey struct{}

func withOrigin(ctx context.Context, o origin) context.Context {
	return context.WithValue(ctx, originKey{}, o)
}

func originOf(ctx context.Context) origin {
	if c, ok := ctx.Value(callKey{}).(*call); ok {
		return c.request.from
	}
	o, _ := ctx.Value(originKey{}).(origin)
	return o
}
