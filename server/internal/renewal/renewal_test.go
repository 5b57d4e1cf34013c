package renewal

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/memnet"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/statetest"
)

// The isolated server does not know yet that it has lost the leadership.
func TestIsolatedLeaderRenewsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, ctx := memnet.New(1), t.Context()
		var list []consensus.Server
		nodes := map[string]*consensus.Node{}
		for _, id := range []string{"s1", "s2", "s3"} {
			l, err := network.Host(id).Listen(1)
			if err != nil {
				t.Fatal(err)
			}
			n, err := consensus.Open(consensus.Config{
				ID: forestall.ServerID(id), Storage: consensus.Memory, Log: slog.New(slog.DiscardHandler), Stream: statetest.Stream(l, network.Host(id)),
			})
			if err != nil {
				t.Fatal(err)
			}
			nodes[id], list = n, append(list, consensus.Server{ID: forestall.ServerID(id), Address: id + ":1"})
		}
		ctx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		for _, n := range nodes {
			if err := n.Bootstrap(list); err != nil {
				t.Fatal(err)
			}
			wg.Go(func() {
				if err := n.Run(ctx, func(ctx context.Context, _ uint64) error { <-ctx.Done(); return ctx.Err() }); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(10 * time.Second)
		for id, n := range nodes {
			if !n.Leading() {
				continue
			}
			ask := func() error {
				_, err := (&Service{Raft: n}).Renew(ctx, "e1", &forestallpb.RenewRequest{Group: "pg", Resource: "pg-1", Epoch: 7})
				return err
			}
			const read = "its node is not registered yet" // this error shows that the state was read
			if err := ask(); err == nil || !strings.Contains(err.Error(), read) {
				t.Errorf("while it leads: %v", err)
			}
			network.Isolate(id)
			wg.Go(func() {
				if _, err := new(sharedReads).read(ctx, n); err == nil {
					t.Error("the isolated leader passed the check for routine renewals")
				}
			})
			if err := ask(); err == nil || strings.Contains(err.Error(), read) {
				t.Errorf("the isolated leader still responded: %v", err)
			}
			network.Rejoin(id)
			break
		}
		time.Sleep(10 * time.Second)
		cancel()
		wg.Wait()
		time.Sleep(time.Minute) // lets Raft's remaining timers expire
	})
}
