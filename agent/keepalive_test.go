package agent

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

// stalledGuardian does not respond before the caller gives up.
type stalledGuardian struct{ Guardian }

func (stalledGuardian) Promise(ctx context.Context, _ forestall.GroupID, _ uint64, _ time.Duration, _ uint64) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestPeerConnectionSurvivesKeepalivePings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		ca, err := tlsx.NewCA("prod")
		must(err)
		id, dir := tlsx.Identity{Cluster: "prod", Role: tlsx.RoleAgent, Name: "east-1"}, t.TempDir()
		key, request, err := tlsx.NewRequest(id)
		must(err)
		chain, err := ca.Issue(request, id, nil, nil, time.Hour)
		must(err)
		must(tlsx.SaveIdentity(dir, ca.CertificatePEM(), chain, key))
		a := &Agent{log: slog.New(slog.DiscardHandler), node: identity.Node{Cluster: "prod"}}
		a.keeper, err = tlsx.Load(dir, a.log)
		must(err)
		keyID, err := tlsx.RequestKeyID(request)
		must(err)
		a.assignments = storeOf(&assignment.Assignment{Members: map[forestall.GroupID][]lease.Member{"db": {{Node: "east-1", Key: keyID}}}})

		host := memnet.New(1).Host("east-1")
		l, err := host.Listen(7600)
		must(err)
		go (&peers{a: a, guard: stalledGuardian{}}).serve(t.Context(), l)
		conn, err := conns.Connect(l.Addr().String(), a.keeper.AgentConfig("east-1", keyID, "h2"), func(ctx context.Context, address string) (net.Conn, error) {
			return host.DialContext(ctx, "tcp", address)
		})
		must(err)
		defer conn.Close()

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		began := time.Now()
		_, err = forestallpb.NewAgentPeerClient(conn).Promise(ctx, &forestallpb.PromiseRequest{Group: "db", Epoch: 1, Ttl: durationpb.New(time.Second), Round: 1})
		if status.Code(err) == codes.Unavailable || time.Since(began) < 3*time.Minute {
			t.Errorf("the call ended after %s: %v", time.Since(began), err)
		}
	})
}
