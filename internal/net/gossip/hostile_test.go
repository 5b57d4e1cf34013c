package gossip

import (
	"bytes"
	"compress/lzw"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/forestall/forestall/internal/testkit/memnet"
)

// The messages of memberlist's protocol (its net.go) that are forged here.
const (
	pingMsg     = 0
	suspectMsg  = 3
	aliveMsg    = 4
	deadMsg     = 5
	pushPullMsg = 6
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
)

// fields holds the fields of a forged message. msgpack encodes this map in the same way as a
// struct.
type fields map[string]any

func (f fields) pack(kind byte) []byte {
	out := []byte{kind, 0x80 | byte(len(f))}
	raw := func(s string) {
		out = append(binary.BigEndian.AppendUint32(append(out, 0xdb), uint32(len(s))), s...)
	}
	for _, k := range slices.Sorted(maps.Keys(f)) {
		raw(k)
		switch v := f[k].(type) {
		case string:
			raw(v)
		case []string:
			out = append(out, 0x90|byte(len(v)))
			for _, s := range v {
				raw(s)
			}
		case int:
			out = binary.BigEndian.AppendUint64(append(out, 0xd3), uint64(v))
		}
	}
	return out
}

// hostile simulates a compromised agent, which has the gossip key.
type hostile struct {
	t       testing.TB
	host    *memnet.Host
	packets *memnet.PacketConn
	to      string
	version byte // of the encryption
}

func newHostile(t testing.TB, network *memnet.Network, to string) *hostile {
	packets, err := network.Host("eve").ListenPacket(0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = packets.Close() })
	return &hostile{t: t, host: network.Host("eve"), packets: packets, to: network.Host(to).IP().String() + ":7946", version: 1}
}

// seal encrypts as memberlist does.
func (h *hostile) seal(plain, data []byte) []byte {
	block, err := aes.NewCipher(key)
	if err != nil {
		h.t.Fatal(err)
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		h.t.Fatal(err)
	}
	nonce := make([]byte, gcm.NonceSize())
	return gcm.Seal(append([]byte{h.version}, nonce...), nonce, plain, data)
}

type address string

func (address) Network() string  { return "udp" }
func (a address) String() string { return string(a) }

// packet sends one message.
func (h *hostile) packet(plain []byte) []byte {
	b, err := memberlist.AddLabelHeaderToPacket(h.seal(plain, []byte("c1")), "c1")
	if err != nil {
		h.t.Fatal(err)
	}
	h.raw(b)
	return b
}

func (h *hostile) raw(b []byte) {
	if _, err := h.packets.WriteTo(b, address(h.to)); err != nil {
		h.t.Fatal(err)
	}
}

// stream sends one message over a connection, and waits until that is closed.
func (h *hostile) stream(plain []byte) {
	c, err := h.host.Dial(h.to, time.Second)
	if err != nil {
		h.t.Fatal(err)
	}
	defer c.Close()
	if err := memberlist.AddLabelHeaderToStream(c, "c1"); err != nil {
		h.t.Fatal(err)
	}
	overhead := 1 + 12 + 16
	head := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(overhead+len(plain)))
	if _, err := c.Write(append(head, h.seal(plain, append(slices.Clone(head), "c1"...))...)); err != nil {
		return
	}
	_ = c.SetReadDeadline(time.Now().Add(time.Second))
	for b := make([]byte, 4096); err == nil; {
		_, err = c.Read(b)
	}
}

// bomb returns a message of a few kilobytes that decompresses to more than memberlist's limit
// of 40 MiB.
var bomb = sync.OnceValue(func() []byte {
	var small bytes.Buffer
	w := lzw.NewWriter(&small, lzw.LSB, 8)
	_, err1 := w.Write(make([]byte, 41<<20))
	if err := errors.Join(err1, w.Close()); err != nil {
		panic(err)
	}
	return fields{"Algo": 0, "Buf": small.String()}.pack(compressMsg)
})

// TestKeyHolderCannotCrashOrEvictMembers sends messages that a compromised agent could send.
func TestKeyHolderCannotCrashOrEvictMembers(t *testing.T) {
	current := string([]byte{1, 5, 2, 2, 5, 4})
	addr := string([]byte{10, 0, 0, 99})
	long := strings.Repeat("x", 10<<10)
	for name, send := range map[string]func(*hostile){
		"a packet of an old version whose padding is longer than it": func(h *hostile) { h.version = 0; h.packet(bytes.Repeat([]byte{255}, 16)) },
		"a stream of an old version whose padding is longer than it": func(h *hostile) { h.version = 0; h.stream(bytes.Repeat([]byte{255}, 16)) },
		"an empty stream":           func(h *hostile) { h.stream(nil) },
		"an empty packet":           func(h *hostile) { h.packet(nil) },
		"a member without versions": func(h *hostile) { h.packet(fields{"Node": "n9", "Addr": addr, "Port": 1, "Vsn": ""}.pack(aliveMsg)) },
		"a member with half of its versions": func(h *hostile) {
			h.packet(fields{"Node": "n2", "Addr": addr, "Port": 1, "Vsn": "\x01\x05\x02"}.pack(aliveMsg))
		},
		"a member whose name has control characters": func(h *hostile) {
			h.packet(fields{"Node": "n\x00\n9", "Addr": addr, "Port": 1, "Vsn": current}.pack(aliveMsg))
		},
		"a member whose tags are longer than allowed": func(h *hostile) {
			h.packet(fields{"Node": "n9", "Addr": addr, "Port": 1, "Vsn": current, "Meta": "\xff" + strings.Repeat("\x81", 512)}.pack(aliveMsg))
		},
		"a compressed bomb in a packet": func(h *hostile) { h.packet(bomb()) },
		"a compressed bomb in a stream": func(h *hostile) { h.stream(bomb()) },
		"a state exchange with a false length": func(h *hostile) {
			h.stream(fields{"Nodes": 1 << 30, "UserStateLen": 1 << 30, "Join": 1}.pack(pushPullMsg))
			h.stream(fields{"Nodes": -1, "UserStateLen": -1}.pack(pushPullMsg))
			h.stream(fields{"Nodes": 2}.pack(pushPullMsg))
		},
		"an oversized user event": func(h *hostile) {
			h.packet(append([]byte{userMsg}, fields{"LTime": math.MaxInt64, "Name": long, "Payload": long}.pack(3)...))
		},
		"a replayed packet": func(h *hostile) {
			b := h.packet(fields{"Node": "n2", "Incarnation": 0, "From": "n9"}.pack(suspectMsg))
			time.Sleep(20 * time.Second)
			h.raw(b)
			h.raw(b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPool(t)
				g := p.add("n1", nil)
				p.add("n2", nil)
				time.Sleep(5 * time.Second)
				send(newHostile(t, p.net, "n1"))
				time.Sleep(time.Minute)
				if !g.Alive("n1") || !g.Alive("n2") || !p.member["n2"].Alive("n1") {
					t.Errorf("afterwards: n1 sees %s, n2 sees %s", statuses(g), statuses(p.member["n2"]))
				}
			})
		})
	}
}

// FuzzPackets sends arbitrary messages with a valid header, encrypted with the right key.
func FuzzPackets(f *testing.F) {
	f.Add(false, byte(1), fields{"Node": "n2", "Incarnation": 7, "From": "n9"}.pack(deadMsg))
	f.Add(false, byte(1), fields{"Node": "n9", "Addr": "\x0a\x00\x00\x09", "Port": 1, "Vsn": "\x01\x05\x02\x02\x05\x04", "Meta": "\xff\x81\xa4role\xa5agent"}.pack(aliveMsg))
	f.Add(false, byte(0), bytes.Repeat([]byte{255}, 16))
	f.Add(false, byte(1), append([]byte{userMsg}, fields{"LTime": 1, "Name": "x", "Payload": "y"}.pack(3)...))
	f.Add(true, byte(1), fields{"Nodes": 0, "UserStateLen": 3, "Join": 1}.pack(pushPullMsg))
	f.Add(true, byte(1), []byte{})
	network := memnet.New(1)
	tr, err := network.Host("n1").Gossip(7946)
	if err != nil {
		f.Fatal(err)
	}
	g, err := Open(Config{Name: "n1", Cluster: "c1", Bind: "10.0.0.1:7946", Key: key, Transport: tr, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = g.Close() })
	h := newHostile(f, network, "n1")
	f.Fuzz(func(t *testing.T, stream bool, version byte, plain []byte) {
		h.version = version
		if stream {
			h.stream(plain)
		} else {
			h.packet(plain)
		}
		h.version = 1
		h.packet(fields{"SeqNo": 1, "Node": "n1"}.pack(pingMsg))
		if _, _, err := h.packets.ReadFrom(make([]byte, 2048)); err != nil { // the member must still respond
			t.Fatal(err)
		}
		if !g.Alive("n1") {
			t.Errorf("%v %d %x made the member consider itself failed", stream, version, plain)
		}
	})
}
