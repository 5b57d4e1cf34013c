package proxy

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestLoginThatIsSlowAtEachStepIsUnanswered(t *testing.T) {
	const startup, password = "\x00\x00\x00\x10\x00\x03\x00\x00user\x00a\x00\x00", "p\x00\x00\x00\x06x\x00"
	for step, want := range map[time.Duration]uint64{100 * time.Millisecond: 0, 700 * time.Millisecond: 1} {
		synctest.Test(t, func(t *testing.T) {
			m := newHTTPFixture(t, "a")
			l, err := m.net.Host("a").Listen(5432)
			noError(t, err)
			defer l.Close()
			r := m.proxy.Routes()[0]
			r.Version, r.Listen.Protocol, r.Endpoints = 2, forestall.ProtocolPostgres, []forestall.Endpoint{end("a", "a:5432", 100)}
			noError(t, m.proxy.Apply(t.Context(), r))
			client, err := m.net.Host("client").Dial("router:80", time.Second)
			noError(t, err)
			send := func(c net.Conn, message string, pause time.Duration) {
				_, err := io.WriteString(c, message)
				noError(t, err)
				time.Sleep(pause)
			}
			send(client, startup, step)
			server, err := l.Accept()
			noError(t, err)
			defer server.Close()
			send(server, "R\x00\x00\x00\x08\x00\x00\x00\x03", 2*time.Second) // the user types the password
			send(client, password, step)
			noError(t, client.Close())
			if time.Sleep(time.Second); counts(t, m.proxy, "a").Unanswered != want {
				t.Errorf("%s per step: %+v", step, counts(t, m.proxy, "a"))
			}
		})
	}
}

func TestOpenStatementCountsAsAWait(t *testing.T) {
	const startup, ready, query = "\x00\x00\x00\x10\x00\x03\x00\x00user\x00a\x00\x00", "Z\x00\x00\x00\x05I", "Q\x00\x00\x00\x06;\x00"
	synctest.Test(t, func(t *testing.T) {
		m := newHTTPFixture(t, "a")
		l, err := m.net.Host("a").Listen(5432)
		noError(t, err)
		defer l.Close()
		r := m.proxy.Routes()[0]
		r.Version, r.Listen.Protocol, r.Endpoints = 2, forestall.ProtocolPostgres, []forestall.Endpoint{end("a", "a:5432", 100)}
		noError(t, m.proxy.Apply(t.Context(), r))
		client, err := m.net.Host("client").Dial("router:80", time.Second)
		noError(t, err)
		defer client.Close()
		waitAfter := func(c net.Conn, message string) time.Duration {
			_, err := io.WriteString(c, message)
			noError(t, err)
			time.Sleep(5 * time.Second)
			return counts(t, m.proxy, "a").LongestWait.D().Round(time.Second)
		}
		waitAfter(client, startup)
		server, err := l.Accept()
		noError(t, err)
		defer server.Close()
		idle := waitAfter(server, "R\x00\x00\x00\x08\x00\x00\x00\x00"+ready)
		if open, done := waitAfter(client, query), waitAfter(server, ready); idle != 0 || open != 5*time.Second || done != 0 {
			t.Errorf("idle: %s; with an open statement: %s; after its response: %s", idle, open, done)
		}
	})
}
