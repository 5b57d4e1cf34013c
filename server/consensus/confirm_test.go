package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

// confirmed asks a leader whether it leads, from when nothing that it sends arrives
// any more, at several moments of its heartbeats: what the others answered before is
// still on its way then. It counts how often the answer was yes.
func confirmed(t *testing.T, ask func(context.Context, *Node) error) (yes int) {
	c := newCluster(t, 3, nil)
	c.leader()
	c.net.SetAll(memnet.Link{Delay: 50 * time.Millisecond})
	for range 8 {
		time.Sleep(3 * time.Second)
		leader := c.leader()
		if err := ask(t.Context(), leader.Node); err != nil {
			t.Fatalf("all is well, and it is not confirmed: %v", err)
		}
		go ask(t.Context(), leader.Node) //nolint:errcheck // so that there is a heartbeat
		time.Sleep(60 * time.Millisecond)
		for id := range c.servers {
			if id != leader.id {
				c.net.Cut(string(leader.id), string(id))
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if ask(ctx, leader.Node) == nil {
			yes++
		}
		cancel()
		for id := range c.servers {
			c.net.Heal(string(leader.id), string(id))
		}
	}
	return yes
}

func TestTheBareLibraryConfirmsALeadershipByAnswersToEarlierQuestions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if confirmed(t, func(ctx context.Context, n *Node) error {
			return n.await(ctx, func() error { return n.raft.VerifyLeader().Error() })
		}) == 0 {
			t.Error("it does not any more: take the guard out of verifyRound")
		}
	})
}

func TestALeadershipIsConfirmedByAnswersToThisQuestionOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if yes := confirmed(t, func(ctx context.Context, n *Node) error { return n.Confirm(ctx) }); yes > 0 {
			t.Errorf("%d of 8 times it was confirmed by what was said before it was asked", yes)
		}
	})
}

func TestAServerClosesWhileItsLeadershipIsConfirmed(t *testing.T) {
	for range 20 { // the library drops a question half of the time
		synctest.Test(t, func(t *testing.T) {
			leader := newCluster(t, 1, nil).leader()
			leader.disk.hang()
			go try(leader, put("e1"), time.Second) //nolint:errcheck // so that the library is busy
			time.Sleep(time.Millisecond)
			go leader.Confirm(t.Context()) //nolint:errcheck // it is on its way when the server closes
			time.Sleep(time.Millisecond)
			time.AfterFunc(time.Millisecond, leader.disk.release)
			if err := leader.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestARequestThatWasGivenUpBeforeItBeganIsNeverDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCluster(t, 1, nil).leader()
		s.disk.hang()
		first := make(chan error, 1)
		go func() { first <- try(s, put("e1"), 10*time.Second) }()
		time.Sleep(10 * time.Millisecond)
		if err := try(s, put("e2"), 50*time.Millisecond); !errors.Is(err, forestall.ErrUnavailable) {
			t.Errorf("while the one before is written: %v", err)
		}
		s.disk.release()
		if err := errors.Join(<-first, try(s, put("e3"), time.Second)); err != nil {
			t.Error(err)
		}
		if got := environments(s.State()); got != "e1 e3" {
			t.Errorf("done: %s", got)
		}
	})
}

func TestOnlyWhatSurelyDidNotHappenIsSaidNotToHave(t *testing.T) {
	for err, want := range map[error]error{
		raft.ErrNotLeader:                    forestall.ErrNotLeader,
		raft.ErrEnqueueTimeout:               forestall.ErrUnavailable,
		raft.ErrLeadershipTransferInProgress: forestall.ErrUnavailable,
		raft.ErrLeadershipLost:               forestall.ErrOutcomeUnknown,
		raft.ErrRaftShutdown:                 forestall.ErrOutcomeUnknown,
		errors.New("the disk is full"):       forestall.ErrOutcomeUnknown,
	} {
		if got := certainty(err); !errors.Is(got, want) {
			t.Errorf("%v means %v, not %v", err, got, want)
		}
	}
}
