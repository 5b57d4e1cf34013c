package gossip

import (
	"bytes"
	"compress/lzw"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/coordinate"
)

// The first bytes of memberlist's messages and of serf's payloads.
const (
	pingMessage, ackMessage, aliveMessage          = 0, 2, 4
	compoundMessage, compressedMessage, crcMessage = 7, 9, 12
	coordinatePayload, tagsPayload                 = 1, 255
)

// crowd is the transport of a real member in a pool of simulated ones. On average, a member receives
// what it sends, so each ping is answered with an ack and a ping, and each broadcast comes back.
// Streams, which exchange whole member lists, lead to another real member.
type crowd struct {
	memberlist.NodeAwareTransport
	partner  string // address of the other real member
	cipher   cipher.AEAD
	in       chan *memberlist.Packet
	udp, tcp atomic.Int64 // bytes sent in packets; bytes in both directions of outgoing streams
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newCrowd(t memberlist.NodeAwareTransport, partner string) *crowd {
	return &crowd{NodeAwareTransport: t, partner: partner, cipher: must(cipher.NewGCM(must(aes.NewCipher(key)))), in: make(chan *memberlist.Packet, 64)}
}

var msgpack codec.MsgpackHandle

func encodeMessage(kind byte, v any) []byte {
	var b []byte
	codec.NewEncoderBytes(&b, &msgpack).MustEncode(v)
	return append([]byte{kind}, b...)
}

// announce delivers the alive message of the ith simulated member.
func (c *crowd) announce(i, incarnation int) {
	id := fmt.Sprintf("host-%04d", i)
	c.receive(encodeMessage(aliveMessage, map[string]any{
		"Incarnation": incarnation, "Node": "agent." + id, "Addr": []byte{10, 200, byte(i >> 8), byte(i)}, "Port": 7946, "Vsn": []byte{1, 5, 2, 2, 5, 5},
		"Meta": encodeMessage(tagsPayload, map[string]any{TagRole: "agent", TagEnvironment: "east", TagID: id}),
	}))
}

func (c *crowd) receive(message []byte) {
	nonce := make([]byte, c.cipher.NonceSize())
	packet := must(memberlist.AddLabelHeaderToPacket(c.cipher.Seal(append([]byte{encryption}, nonce...), nonce, message, []byte("c1")), "c1"))
	time.AfterFunc(10*time.Millisecond, func() {
		select {
		case c.in <- &memberlist.Packet{Buf: packet, From: &net.UDPAddr{IP: net.IP{10, 200, 0, 0}, Port: 7946}, Timestamp: time.Now()}:
		default:
		}
	})
}

func (c *crowd) PacketCh() <-chan *memberlist.Packet { return c.in }

func (c *crowd) WriteToAddress(packet []byte, _ memberlist.Address) (time.Time, error) {
	c.udp.Add(int64(len(packet)))
	sealed, label, err := memberlist.RemoveLabelHeaderFromPacket(packet)
	if body := 1 + c.cipher.NonceSize(); err == nil {
		message := must(c.cipher.Open(nil, sealed[1:body], sealed[body:], []byte(label)))
		if !c.answerProbe(message) {
			c.receive(message)
		}
	}
	return time.Now(), err
}

// answerProbe reports whether m begins with a ping or an ack, and answers a ping.
func (c *crowd) answerProbe(m []byte) bool {
	var body struct {
		SeqNo uint32
		Buf   []byte
	}
	switch m[0] {
	case crcMessage:
		return c.answerProbe(m[5:])
	case compressedMessage:
		codec.NewDecoderBytes(m[1:], &msgpack).MustDecode(&body)
		return c.answerProbe(must(io.ReadAll(lzw.NewReader(bytes.NewReader(body.Buf), lzw.LSB, 8))))
	case compoundMessage: // a count, the lengths, and the parts
		return c.answerProbe(m[2+2*int(m[1]):][:binary.BigEndian.Uint16(m[2:])])
	case pingMessage:
		codec.NewDecoderBytes(m[1:], &msgpack).MustDecode(&body)
		position := encodeMessage(coordinatePayload, coordinate.NewCoordinate(coordinate.DefaultConfig()))
		c.receive(encodeMessage(ackMessage, map[string]any{"SeqNo": body.SeqNo, "Payload": position}))
		c.receive(encodeMessage(pingMessage, map[string]any{"SeqNo": body.SeqNo}))
		return true
	}
	return m[0] == ackMessage
}

func (c *crowd) DialAddressTimeout(_ memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := c.DialTimeout(c.partner, timeout)
	return meteredConn{conn, &c.tcp}, err
}

type meteredConn struct {
	net.Conn
	total *atomic.Int64
}

func (m meteredConn) Read(b []byte) (int, error) {
	n, err := m.Conn.Read(b)
	m.total.Add(int64(n))
	return n, err
}

func (m meteredConn) Write(b []byte) (int, error) {
	m.total.Add(int64(len(b)))
	return m.Conn.Write(b)
}
