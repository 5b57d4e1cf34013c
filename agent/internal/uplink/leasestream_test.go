package uplink

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

const testLease = 12 * time.Second

// grantor refuses the group "refused". The revision of a grant is the arrival time of its request.
type grantor struct {
	forestallpb.UnimplementedAgentLinkServer
	released               bool        // it lacks KeepLeases
	overloaded             bool        // calls of Renew time out
	fails                  atomic.Bool // the next leadership check of the stream
	messages, calls, delay atomic.Int64
}

func grant(r *forestallpb.RenewRequest) *forestallpb.RenewResponse {
	return &forestallpb.RenewResponse{Granted: r.GetGroup() != "refused", Reason: r.GetGroup(), Ttl: durationpb.New(testLease), Revision: uint64(time.Now().UnixNano())}
}

func (g *grantor) Renew(ctx context.Context, r *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	if g.calls.Add(1); g.overloaded {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return grant(r), nil
}

func (g *grantor) KeepLeases(stream forestallpb.AgentLink_KeepLeasesServer) error {
	for !g.released {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		g.messages.Add(1)
		res := &forestallpb.KeepLeasesResponse{}
		for _, r := range m.GetRenewals() {
			res.Results = append(res.Results, grant(r))
		}
		select {
		case <-time.After(time.Duration(g.delay.Load())):
		case <-stream.Context().Done():
		}
		if g.fails.Swap(false) {
			return context.DeadlineExceeded
		}
		if err := stream.Send(res); err != nil {
			return err
		}
	}
	return g.UnimplementedAgentLinkServer.KeepLeases(stream)
}

// renewer returns a function that renews a lease in a cluster of the given size.
func (g *grantor) renewer(t *testing.T, nodes uint32) func(group string) lease.Answer {
	l, server := bufconn.Listen(64<<10), grpc.NewServer()
	forestallpb.RegisterAgentLinkServer(server, g)
	go func() { _ = server.Serve(l) }()
	servers := NewServers(func() []string { return []string{"s1"} }, func(address string) (*grpc.ClientConn, error) {
		return conns.ConnectWith(address, insecure.NewCredentials(), func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })
	})
	t.Cleanup(func() { servers.Close(); server.Stop() })
	servers.nodes.Store(nodes)
	client := NewLeaseClient(servers, func(forestall.GroupID) bool { return false }, "")
	return func(group string) lease.Answer {
		ctx, cancel := context.WithTimeout(t.Context(), lease.State{TTL: testLease}.Timeout()+client.Patience(forestall.GroupID(group)))
		defer cancel()
		sent := time.Now()
		a, err := client.Renew(ctx, forestall.GroupID(group), "r", 1, 0, true)
		if err == nil && (a.Reason != group || a.Revision < uint64(sent.UnixNano())) {
			t.Errorf("%s got the response to another request: %+v", group, a)
		}
		return a
	}
}

func TestLeasesOfANodeShareOneMessage(t *testing.T) {
	for released, want := range map[bool][2]int64{false: {1, 1}, true: {0, 9}} {
		synctest.Test(t, func(t *testing.T) {
			g := &grantor{released: released}
			renew := g.renewer(t, 5000)
			var all sync.WaitGroup
			for i := range 8 {
				all.Go(func() {
					if !renew(fmt.Sprint("db", i)).Granted {
						t.Errorf("db%d was not renewed", i)
					}
				})
			}
			if a := renew("refused"); a.Granted || a.Reason == "" {
				t.Errorf("the refusal is %+v", a)
			}
			all.Wait()
			if got := [2]int64{g.messages.Load(), g.calls.Load()}; got != want {
				t.Errorf("released server %t: messages and calls %v, want %v", released, got, want)
			}
		})
	}
}

func TestRenewalNeverTakesTheResponseToAnEarlierOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grantor{}
		g.delay.Store(int64(time.Second))
		renew := g.renewer(t, 3)
		for range 10 {
			if !renew("db").Granted {
				t.Error("not renewed")
			}
		}
	})
}

func TestLargeClusterSparesASlowLeaderForAtMostHalfALease(t *testing.T) {
	for nodes, want := range map[uint32][2]time.Duration{3: {0, time.Second}, 5000: {4 * time.Second, testLease/2 + time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			g := &grantor{}
			renew, began := g.renewer(t, nodes), time.Now()
			renew("db")
			g.delay.Store(int64(time.Hour))
			for !renew("db").Granted && time.Since(began) < testLease {
				time.Sleep(20 * time.Millisecond)
			}
			if took := time.Since(began); took < want[0] || took > want[1] {
				t.Errorf("%d nodes: Renew was called after %s, want within %v", nodes, took, want)
			}
		})
	}
}

func TestSlowGrantsKeepALeaseInALargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grantor{overloaded: true}
		renew := g.renewer(t, 1000)
		for _, delay := range []time.Duration{1500 * time.Millisecond, 5 * time.Second, 5 * time.Second} {
			if g.delay.Store(int64(delay)); !renew("db").Granted {
				t.Errorf("the grant after %s was discarded", delay)
			}
		}
	})
}

func TestSlowGrantLeavesTimeToAskTheOtherServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grantor{}
		renew := g.renewer(t, 5000)
		renew("db")
		g.delay.Store(int64(testLease/2 - 100*time.Millisecond))
		expiry := time.Now().Add(testLease)
		renew("db")
		g.delay.Store(int64(time.Hour))
		for !renew("db").Granted && time.Now().Before(expiry) {
			time.Sleep(20 * time.Millisecond)
		}
		if left := time.Until(expiry); left < testLease/5 {
			t.Errorf("Renew was called %s before the lease expired", left)
		}
	})
}

func TestStreamIsReopenedAfterALeadershipCheckTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &grantor{overloaded: true}
		renew := g.renewer(t, 1000)
		renew("db")
		g.delay.Store(int64(2 * time.Second))
		g.fails.Store(true)
		if first, second := renew("db"), renew("db"); first.Granted || !second.Granted {
			t.Errorf("granted: %t by the failed check, then %t", first.Granted, second.Granted)
		}
	})
}
