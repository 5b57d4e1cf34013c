package proxy

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/listeners"
)

func TestRelayedConnectionContinuesInAnotherRouter(t *testing.T) {
	want := make([]byte, 100_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	r := routeOf(1, 0, end("a", serve(t, "a", func(c *net.TCPConn) { _, _ = io.Copy(c, c) }).address(), 100))
	from := run(t, Config{DialTimeout: time.Minute})
	client := dialPeer(t, apply(t, from, r))
	var over atomic.Bool
	echoed, got := make(chan error, 1), make([]byte, len(want))
	go func() {
		var err error
		for last := false; !last && err == nil; {
			last = over.Load()
			_, _ = client.Write(want)
			if _, err = io.ReadFull(client, got); err == nil && !bytes.Equal(got, want) {
				err = errors.New("the data has changed")
			}
		}
		echoed <- err
	}()
	until(t, func() bool { return counts(t, from, "a").Bytes > 0 })
	for range 10 {
		to, at := run(t, Config{}), &net.UnixAddr{Net: "unixpacket", Name: filepath.Join(t.TempDir(), "s")}
		apply(t, to, r)
		l, err := net.ListenUnix(at.Net, at)
		noError(t, err)
		out, err := net.DialUnix(at.Net, nil, at)
		noError(t, err)
		in, err := l.AcceptUnix()
		noError(t, err)
		t.Cleanup(func() { _, _ = l.Close(), in.Close() })
		go func(p *Proxy) {
			p.Release(t.Context(), func(forestall.GroupID) bool { return true }, func(pair listeners.Pair) error { return pair.Send(out) })
			_ = out.Close()
		}(from)
		listeners.ReceivePairs(in, to.Adopt, nil)
		if counts(t, from, "a").Open != 0 {
			t.Fatal("the connection was not released")
		}
		until(t, func() bool { return counts(t, to, "a").Open == 1 })
		from = to
	}
	over.Store(true)
	noError(t, <-echoed)
	noError(t, client.Close())
}
