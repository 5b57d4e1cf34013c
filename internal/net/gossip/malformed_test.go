package gossip

import (
	"bytes"
	"compress/lzw"
	"log/slog"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// logBuffer collects a member's log. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// serfQuery encodes a serf query inside a memberlist user message.
func serfQuery(query fields) []byte {
	const queryMsg = 4
	return append([]byte{userMsg}, query.pack(queryMsg)...)
}

// TestMemberSurvivesMalformedMessages sends correctly encrypted messages that the
// transport filter cannot inspect. Each one crashes memberlist 0.6.0 or serf 0.10.4,
// except the last, which memberlist 0.6.0 decompresses without a limit (docs/adr/0002).
func TestMemberSurvivesMalformedMessages(t *testing.T) {
	const addr = "\x0a\x00\x00\x01" // an existing host, so that probes of the forged member time out
	logged := func(text string) func(*Gossip, string) bool {
		return func(_ *Gossip, log string) bool { return strings.Contains(log, text) }
	}
	var empty bytes.Buffer
	if err := lzw.NewWriter(&empty, lzw.LSB, 8).Close(); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name           string
		packet, stream []byte // one of them is set
		// reached reports whether the message got as far as the vulnerable code, so that
		// a case cannot pass because an earlier check dropped it.
		reached func(g *Gossip, log string) bool
	}{
		{
			name:    "new member with three version bytes",
			packet:  fields{"Node": "n9", "Incarnation": 1, "Addr": addr, "Port": 1, "Vsn": "\x01\x05\x02"}.pack(aliveMsg),
			reached: func(g *Gossip, _ string) bool { return g.Alive("n9") },
		},
		{
			name: "state exchange with one version byte",
			stream: append(fields{"Nodes": 1}.pack(pushPullMsg),
				fields{"Name": "n9", "Incarnation": 1, "Addr": addr, "Port": 1, "Vsn": "\x01"}.pack(0)[1:]...), // a node has no type byte
			reached: logged("Node 'n9' protocol version (0) is incompatible"),
		},
		{
			name:    "compressed stream without content",
			stream:  fields{"Algo": 0, "Buf": empty.String()}.pack(compressMsg),
			reached: logged("decompressed message is empty"),
		},
		{
			name:    "user message with an enormous length",
			stream:  fields{"UserMsgLen": math.MaxInt}.pack(userMsg),
			reached: logged("user message length"),
		},
		{
			name:    "key query without a payload",
			packet:  serfQuery(fields{"LTime": 100, "ID": 1, "Name": "_serf_install-key", "Addr": addr, "Port": 1, "Timeout": int(time.Second)}),
			reached: logged("Invalid key request payload"),
		},
		{
			// Serf drops this query silently, after it has advanced its query clock.
			name:    "query with an empty filter",
			packet:  serfQuery(fields{"LTime": 100, "ID": 1, "Name": "q", "Filters": []string{""}}),
			reached: func(g *Gossip, _ string) bool { return g.serf.Stats()["query_time"] == "101" },
		},
		{
			name:    "compressed stream above the size limit",
			stream:  bomb(),
			reached: logged("decompressed message is larger than limit"),
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log logBuffer
				p := newPool(t)
				g := p.add("n1", func(c *Config) {
					c.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
				})
				peer := p.add("n2", nil)
				time.Sleep(5 * time.Second)

				if sender := newHostile(t, p.net, "n1"); tc.packet != nil {
					sender.packet(tc.packet)
				} else {
					sender.stream(tc.stream)
				}
				time.Sleep(time.Second)
				if !tc.reached(g, log.String()) {
					t.Errorf("the message did not reach the expected check; members: %s; log:\n%s", statuses(g), &log)
				}

				// Within a minute, n2 would notice if n1 stopped responding, and n1 drops the forged
				// member. Until then, that member's missing versions make n1 reject joins.
				time.Sleep(time.Minute)
				if !g.Alive("n2") || !peer.Alive("n1") {
					t.Errorf("n1 sees %s and n2 sees %s, want both alive", statuses(g), statuses(peer))
				}
				joined := p.add("n3", nil)
				time.Sleep(5 * time.Second)
				if !g.Alive("n3") || !joined.Alive("n1") {
					t.Errorf("n3 did not join through n1: n1 sees %s and n3 sees %s", statuses(g), statuses(joined))
				}
			})
		})
	}
}
