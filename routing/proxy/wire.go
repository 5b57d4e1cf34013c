package proxy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
)

// This file implements the part of PostgreSQL's frontend/backend protocol 3.0 (PostgreSQL 15
// manual, chapter 55) that the router needs: message framing and a few message types.
// Everything else is forwarded without parsing.

// maxBody limits how much of a message body is kept. A longer message is still forwarded, and
// is marked as cut.
const maxBody = 64 << 10

// retainedBodySize is the largest body buffer that is reused for the next message.
const retainedBodySize = 4 << 10

// maxMessage is the largest length that PostgreSQL itself accepts.
const maxMessage = 1<<30 - 1

// maxHello is the largest startup message that PostgreSQL accepts.
const maxHello = 10_000

var errProtocol = errors.New("PostgreSQL protocol violation")

// message is a complete protocol message. Its body is empty unless its type is in framer.keep.
type message struct {
	kind byte
	body []byte // valid until the framer's next message
	cut  bool   // the body was longer than maxBody
}

// framer finds message boundaries in a stream that arrives in pieces. The zero value is at the
// start of a message and keeps no bodies.
type framer struct {
	keep string // the types whose bodies are kept
	head [5]byte
	got  int // bytes of head received
	left int // bytes of the body still to come
	m    message
}

// inside reports whether a message has begun and not ended.
func (f *framer) inside() bool { return f.got > 0 }

// next consumes b up to the end of the current message and returns the number of bytes
// consumed. If the message is complete, whole is true and m is the message.
func (f *framer) next(b []byte) (n int, m message, whole bool, err error) {
	if f.got < len(f.head) {
		n = copy(f.head[f.got:], b)
		if f.got += n; f.got < len(f.head) {
			return n, m, false, nil
		}
		length := binary.BigEndian.Uint32(f.head[1:])
		if length < 4 || length > maxMessage {
			return n, m, false, fmt.Errorf("message %q of %d bytes: %w", f.head[0], length, errProtocol)
		}
		f.left, f.m = int(length)-4, message{kind: f.head[0], body: f.m.body[:0]}
		if cap(f.m.body) > retainedBodySize {
			f.m.body = nil
		}
	}
	part := b[n:min(len(b), n+f.left)]
	if strings.IndexByte(f.keep, f.m.kind) >= 0 {
		room := maxBody - len(f.m.body)
		f.m.cut = f.m.cut || len(part) > room
		f.m.body = append(f.m.body, part[:min(len(part), room)]...)
	}
	n, f.left = n+len(part), f.left-len(part)
	if f.left > 0 {
		return n, m, false, nil
	}
	f.got = 0
	return n, f.m, true, nil
}

// encode returns a message of the given type whose body is the concatenated parts.
func encode(kind byte, parts ...[]byte) []byte {
	out := []byte{kind, 0, 0, 0, 0}
	for _, p := range parts {
		out = append(out, p...)
	}
	binary.BigEndian.PutUint32(out[1:], uint32(len(out)-1))
	return out
}

// text encodes s as a NUL-terminated string.
func text(s string) []byte { return append([]byte(s), 0) }

// cutText splits a NUL-terminated string off the front of b.
func cutText(b []byte) (s, rest []byte, ok bool) { return bytes.Cut(b, []byte{0}) }

// fatal returns an ErrorResponse of severity FATAL with the given SQLSTATE.
func fatal(code, what string) []byte {
	return encode('E', text("SFATAL"), text("VFATAL"), text("C"+code), text("M"+what), []byte{0})
}

// The SQLSTATEs with which the router ends or refuses a session.
const (
	adminShutdown    = "57P01" // makes clients reconnect
	cannotConnectNow = "57P03"
	tooManyConns     = "53300"
)

// errorFields returns the fields of an ErrorResponse by their type byte.
func errorFields(body []byte) map[byte]string {
	out := map[byte]string{}
	for len(body) > 1 {
		value, rest, ok := cutText(body[1:])
		if !ok {
			break
		}
		out[body[0]], body = string(value), rest
	}
	return out
}

// columns returns the values of a DataRow. NULL becomes the empty string.
func columns(body []byte) (out []string, ok bool) {
	if len(body) < 2 {
		return nil, false
	}
	n := int(binary.BigEndian.Uint16(body))
	body = body[2:]
	for range n {
		if len(body) < 4 {
			return nil, false
		}
		size := int(int32(binary.BigEndian.Uint32(body)))
		if body = body[4:]; size > len(body) || size < -1 {
			return nil, false
		}
		out = append(out, string(body[:max(size, 0)]))
		body = body[max(size, 0):]
	}
	return out, true
}

// The request codes of a client's first message.
const (
	helloCancel  = 80877102
	helloSSL     = 80877103
	helloGSS     = 80877104
	helloVersion = 3 << 16 // plus the minor version
)

// hello is a client's startup message, cancel request or passed-through encryption request.
type hello struct {
	raw         []byte            // the message as received
	params      map[string]string // startup parameters
	cancel      []byte            // the key of a cancel request; nil for a startup message
	passthrough bool              // raw is an encryption request that the router has not responded to
	wantedTLS   bool              // the client asked for TLS and the router declined; also set with a read error
}

// readHello reads a client's first message. It declines requests for encryption, unless pass
// is true.
func readHello(client net.Conn, pass bool) (hello, error) {
	wantedTLS := false
	for range 3 { // one request for GSS, one for TLS, then the startup
		raw, code, err := first(client)
		switch {
		case err != nil:
			return hello{wantedTLS: wantedTLS}, err
		case pass && (raw[0] == 0x16 || code == helloSSL || code == helloGSS):
			return hello{raw: raw, passthrough: true}, nil
		case code == helloSSL || code == helloGSS:
			wantedTLS = wantedTLS || code == helloSSL
			if _, err := client.Write([]byte{'N'}); err != nil {
				return hello{}, err
			}
		case code == helloCancel && len(raw) > 8:
			return hello{raw: raw, cancel: raw[8:]}, nil
		case code>>16 == helloVersion>>16:
			params, err := parameters(raw[8:])
			return hello{raw: raw, params: params, wantedTLS: wantedTLS}, err
		default:
			return hello{}, fmt.Errorf("first message has code %d: %w", code, errProtocol)
		}
	}
	return hello{}, fmt.Errorf("too many encryption requests: %w", errProtocol)
}

// first reads exactly one message without a type byte. For a direct TLS handshake, it returns
// the first 8 bytes.
func first(r io.Reader) (raw []byte, code uint32, err error) {
	raw = make([]byte, 8)
	if _, err := io.ReadFull(r, raw); err != nil {
		return nil, 0, err
	}
	if raw[0] == 0x16 {
		return raw, 0, nil
	}
	length := binary.BigEndian.Uint32(raw)
	if length < 8 || length > maxHello {
		return nil, 0, fmt.Errorf("first message of %d bytes: %w", length, errProtocol)
	}
	raw = append(raw, make([]byte, length-8)...)
	_, err = io.ReadFull(r, raw[8:])
	return raw, binary.BigEndian.Uint32(raw[4:]), err
}

func parameters(b []byte) (map[string]string, error) {
	out := map[string]string{}
	for len(b) > 0 && b[0] != 0 {
		name, rest, named := cutText(b)
		value, rest, ok := cutText(rest)
		if !named || !ok {
			return nil, fmt.Errorf("startup parameters: %w", errProtocol)
		}
		out[string(name)], b = string(value), rest
	}
	if out["user"] == "" {
		return nil, fmt.Errorf("startup without a user: %w", errProtocol)
	}
	if out["database"] == "" {
		out["database"] = out["user"]
	}
	return out, nil
}

// stepwise is a connection whose reads never cross a message boundary, so that another reader
// can take over without losing data.
type stepwise struct {
	net.Conn
	f framer
}

func (s *stepwise) Read(b []byte) (int, error) {
	switch {
	case s.f.got < len(s.f.head):
		b = b[:min(len(b), len(s.f.head)-s.f.got)]
	default:
		b = b[:min(len(b), s.f.left)]
	}
	n, err := s.Conn.Read(b)
	if n > 0 {
		if _, _, _, bad := s.f.next(b[:n]); bad != nil {
			return n, bad
		}
	}
	return n, err
}
