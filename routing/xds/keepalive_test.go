package xds

import (
	"io"
	"log/slog"
	"net"
	"testing"

	"golang.org/x/net/http2"

	"github.com/forestall/forestall/internal/host/local"
)

func TestFrequentPingsAreAllowed(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ports, err := local.Ports(1)
	check(err)
	s, up := New(Config{Listen: ports[0], Log: slog.New(slog.DiscardHandler)}), make(chan error, 2)
	go func() { up <- s.serve(t.Context(), func() { up <- nil }) }()
	check(<-up)
	c, err := net.Dial("tcp", ports[0])
	check(err)
	defer c.Close()
	_, err = io.WriteString(c, http2.ClientPreface)
	check(err)
	f := http2.NewFramer(c, c)
	check(f.WriteSettings())
	for range 10 {
		check(f.WritePing(false, [8]byte{}))
		for acked := false; !acked; {
			frame, err := f.ReadFrame()
			check(err)
			if away, ok := frame.(*http2.GoAwayFrame); ok {
				t.Fatalf("disconnected: %s", away.DebugData())
			}
			_, acked = frame.(*http2.PingFrame)
		}
	}
}
