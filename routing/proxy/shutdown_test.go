package proxy

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"

	"github.com/forestall/forestall/internal/net/listeners"
)

func TestShutdownWaitsForConnectionThatIsStillDialling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		front := bufconn.Listen(1024)
		p, err := New(Config{
			Log:    slog.New(slog.DiscardHandler),
			Listen: func(string) (net.Listener, error) { return front, nil },
			Dial: func(context.Context, string) (net.Conn, error) {
				time.Sleep(shutdownGrace / 10)
				ours, backend := net.Pipe()
				go func() {
					defer backend.Close()
					io.WriteString(backend, "hello")
				}()
				return ours, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		done := make(chan error)
		go func() { done <- p.Run(ctx) }()
		synctest.Wait()
		apply(t, p, routeOf(1, 0, end("a", "127.0.0.1:1", 100)))
		client, err := front.Dial()
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		stop()
		if got, err := io.ReadAll(client); string(got) != "hello" {
			t.Errorf("got %q, %v; want the backend's response", got, err)
		}
		client.Close()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// slowListener leaves each connection in the kernel's accept queue for a moment.
type slowListener struct{ *net.TCPListener }

func (l slowListener) Accept() (net.Conn, error) {
	time.Sleep(shutdownGrace / 10)
	return l.TCPListener.Accept()
}

func TestShutdownServesConnectionThatIsNotAcceptedYet(t *testing.T) {
	p, err := New(Config{Log: slog.New(slog.DiscardHandler), Listen: func(address string) (net.Listener, error) {
		l, err := listeners.TCP(address)
		if err != nil {
			return nil, err
		}
		return slowListener{l.(*net.TCPListener)}, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	client, response := dialRouter(t, apply(t, p, routeOf(1, 0, end("a", serve(t, "a", nil).address(), 100))))
	stop()
	if got, err := response.ReadString('\n'); got != "a\n" {
		t.Errorf("got %q, %v; want the backend's response", got, err)
	}
	client.Close()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
