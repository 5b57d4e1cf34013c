// Package proxyproto reads and writes versions 1 and 2 of the PROXY protocol header, which
// passes a TCP client's address through a proxy.
package proxyproto

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"

	wire "github.com/pires/go-proxyproto"
)

const maxLineV1 = 107

// Errors of Read.
var (
	ErrAbsent    = errors.New("no PROXY protocol header")
	ErrMalformed = errors.New("malformed PROXY protocol header")
)

// Header holds the two ends of a client's connection. The zero value means that they are
// unknown, as in a proxy's own health check.
type Header struct{ Source, Destination netip.AddrPort }

// Between returns the header of a connection from source to destination.
func Between(source, destination net.Addr) Header {
	parse := func(a net.Addr) netip.AddrPort {
		tcp, _ := a.(*net.TCPAddr)
		return plain(tcp.AddrPort())
	}
	return Header{parse(source), parse(destination)}
}

func plain(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}

// Encode returns the header in the given version, "v1" or "v2".
func (h Header) Encode(version string) []byte {
	number := byte(2)
	if version == "v1" {
		number = 1
	}
	// Invalid addresses give a header without any, so Format cannot fail.
	encoded, _ := wire.HeaderProxyFromAddrs(number, net.TCPAddrFromAddrPort(h.Source), net.TCPAddrFromAddrPort(h.Destination)).Format()
	return encoded
}

// nginx's stream module sends an IPv4 address in a TCP6 header if the two ends have different families.
func init() { wire.V1AcceptIPv4InTCP6 = true }

// Read consumes a header of either version. If there is none, it returns ErrAbsent and consumes nothing.
func Read(r *bufio.Reader) (Header, error) {
	for n := 1; n <= maxLineV1; n++ { // the library rejects a line that arrives in pieces
		b, err := r.Peek(n)
		if err != nil {
			return Header{}, err
		}
		if b[n-1] == '\n' || !bytes.HasPrefix(b, wire.SIGV1[:min(n, len(wire.SIGV1))]) {
			break
		}
	}
	h, err := wire.Read(r)
	if errors.Is(err, wire.ErrNoProxyProtocol) {
		return Header{}, ErrAbsent
	} else if err != nil {
		return Header{}, errors.Join(ErrMalformed, err)
	}
	if source, destination, ok := h.TCPAddrs(); ok && h.Command.IsProxy() {
		return Between(source, destination), nil
	}
	return Header{}, nil
}

type expectedAt string

// Expect returns a context which records that the server at address expects a header of the
// given version. An empty version means none.
func Expect(ctx context.Context, address, version string) context.Context {
	if version == "" {
		return ctx
	}
	return context.WithValue(ctx, expectedAt(address), version)
}

// Expected returns the version that Expect recorded for address, or "".
func Expected(ctx context.Context, address string) string {
	version, _ := ctx.Value(expectedAt(address)).(string)
	return version
}

// Send writes h to a new connection, unless version is empty. If h is zero, it sends the
// connection's own addresses, as a health check does. It closes c after an error.
func Send(c net.Conn, version string, h Header) error {
	if version == "" {
		return nil
	}
	if h == (Header{}) {
		h = Between(c.LocalAddr(), c.RemoteAddr())
	}
	if _, err := c.Write(h.Encode(version)); err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}
