package redis

import (
	"context"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/testkit/conformance"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// relayTo returns an address that forwards to target. After a call of stall, the connections that are open then get no response.
func relayTo(t *testing.T, target string) (address string, stall func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	var stalls atomic.Int32
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := net.Dial("tcp", target)
				if err != nil {
					return
				}
				defer server.Close()
				defer context.AfterFunc(t.Context(), func() { _ = client.Close() })()
				before := stalls.Load()
				go func() {
					_, _ = io.Copy(writerFunc(func(b []byte) (int, error) {
						if stalls.Load() > before {
							return len(b), nil
						}
						return client.Write(b)
					}), server)
				}()
				_, _ = io.Copy(server, client)
			}()
		}
	}()
	return l.Addr().String(), func() { stalls.Add(1) }
}

func TestReplicaReplacesAStalledConnection(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.Spec.Redis.Settings = map[string]string{"repl-timeout": "3600"}
	writer, _ := b.Server(t, "r-1", "", 1)
	primary := b.Do(t, (*Driver).Activate, writer).Address
	source, stall := relayTo(t, primary)
	standby, at := b.Server(t, "r-2", source, 1)
	for i := range 2 {
		value := strconv.Itoa(i)
		must(t, primary, "SET", "k", value)
		conformance.Until(t, "the replica has the write", func() bool {
			b.Observe(t, standby)
			got, _ := app(t, at.Address, "GET", "k")
			return got == value
		})
		stall()
	}
	if stats := resp.Info(mustAdmin(t, writer, "INFO", "stats").(string)); stats["sync_full"] != "1" {
		t.Errorf("%s full synchronizations", stats["sync_full"])
	}
}
