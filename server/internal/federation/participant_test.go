package federation

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/renewal"
	"github.com/forestall/forestall/server/internal/replica"
)

// distantLeader is a fake federation leader that grants leases of four seconds, and takes 100
// ms to respond.
type distantLeader struct {
	grpc.ClientConnInterface
	calls int
}

func (l *distantLeader) Invoke(_ context.Context, _ string, _, out any, _ ...grpc.CallOption) error {
	l.calls++
	time.Sleep(100 * time.Millisecond)
	proto.Merge(out.(proto.Message), renewal.Response(true, 4*time.Second, ""))
	return nil
}

func TestFederationCachesOnlyEpochChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, expiry := &distantLeader{}, time.Now().Add(4*time.Second)
		conn := renewals{ClientConnInterface: leader, cache: &epochCache{}}
		ask := func(resource string, epoch uint64, wantCalls int) time.Duration {
			var resp forestallpb.RenewResponse
			if err := conn.Invoke(t.Context(), "", &forestallpb.RenewRequest{Group: "db", Resource: resource, Epoch: epoch}, &resp); err != nil || leader.calls != wantCalls {
				t.Errorf("%q at epoch %d: %d calls, want %d (%v)", resource, epoch, leader.calls, wantCalls, err)
			}
			return resp.GetTtl().AsDuration()
		}
		ask("", 1, 1)
		if left := ask("", 1, 1); left == 0 || left > time.Until(expiry) {
			t.Errorf("a cached check lasts %s, but the lease only %s", left, time.Until(expiry))
		}
		ask("db-1", 1, 2)
		ask("", 2, 3)
	})
}

func TestFederationFlippedBitInMembershipChangesRaftID(t *testing.T) {
	p := &Participant{local: &replica.Replica{Config: replica.Config{ID: "s1"}}, cfg: Config{Cluster: "east", DataDir: t.TempDir()}}
	id := func() string {
		self, _, err := p.prepare(fsm.Federation{ID: "f", Generation: 2, Seed: "west/s1/a", Index: 5})
		if err != nil {
			t.Fatal(err)
		}
		return self.ID()
	}
	first := id()
	if _, open, err := p.prepare(fsm.Federation{ID: "f", Generation: 1, Seed: "west/s2/a", Index: 4}); open || err != nil || id() != first {
		t.Fatalf("replaying an old record changed the log (%v)", err)
	}
	b, err := os.ReadFile(p.path("member.json"))
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)/2] ^= 1
	if err := os.WriteFile(p.path("member.json"), b, 0o600); err != nil || id() == first {
		t.Errorf("the server kept its ID (%v)", err)
	}
}
