package haproxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestHungHAProxyDelaysOnlyFirstRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{
			Backends: []Backend{pg, {Group: "mail", Backend: "mail", Slots: "slot"}}, Log: slog.New(slog.DiscardHandler),
			Dial: func(context.Context) (net.Conn, error) { // reads commands but never responds
				ours, its := net.Pipe()
				go io.Copy(io.Discard, its)
				return ours, nil
			},
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- s.Run(ctx) }()
		synctest.Wait()
		mail := route(1, 1, end("mail-1", "127.0.0.1:25", 100))
		mail.Group = "mail"
		began := time.Now()
		for i, r := range []func() error{
			func() error { return s.Apply(ctx, route(1, 1, end("db-1", "127.0.0.1:5432", 100))) },
			func() error { return s.Apply(ctx, mail) },
			func() error { return s.Apply(ctx, route(1, 2, end("db-1", "127.0.0.1:5432", 0))) },
		} {
			if err := r(); !errors.Is(err, errUnreachable) {
				t.Errorf("route %d: %v", i, err)
			}
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("three routes waited %s", took)
		}
		for _, st := range s.Status() { // reported as applied with an error, so that the leader does not wait for it
			if st.Version == 0 || !strings.Contains(st.Error, "is not responding") {
				t.Errorf("got %+v", st)
			}
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
