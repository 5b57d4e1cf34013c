package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/memnet"
	"github.com/forestall/forestall/server/fsm"
)

func TestWritesToOneRecordGetDistinctRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := newCluster(t, 3, nil).leader()
		var revisions sync.Map
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				req := put("one")
				req.ID = "" // disable deduplication
				r, err := leader.Propose(t.Context(), req)
				if err != nil || r.Err != nil {
					t.Errorf("write %d: %v, %v", i, err, r.Err)
				}
				if other, twice := revisions.LoadOrStore(r.Index, i); twice {
					t.Errorf("writes %d and %d both got revision %d", i, other, r.Index)
				}
			})
		}
		wg.Wait()
	})
}

func TestHotRecordDoesNotDelayOtherWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		c.net.SetAll(memnet.Link{Delay: 50 * time.Millisecond})
		var wg sync.WaitGroup
		for range 40 {
			wg.Go(func() {
				req := put("one")
				req.ID = "" // disable deduplication
				if _, err := leader.Propose(t.Context(), req); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if _, err := leader.Propose(t.Context(), put("two")); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took > 300*time.Millisecond {
			t.Errorf("a write to another record waited %s, longer than two commits", took)
		}
		wg.Wait()
	})
}

func TestClusterSurvivesLeaderLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var events sync.Map
		c := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID
			cfg.OnApply = func(s fsm.State, es []forestall.Event) {
				for _, e := range es {
					events.Store(fmt.Sprintf("%s %d.%d", id, e.Index, e.Seq), e.Type)
				}
			}
		})
		first := c.leader()
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				if err := try(first, put(fmt.Sprintf("e%03d", i)), time.Second); err != nil {
					t.Errorf("e%03d: %v", i, err)
				}
			})
		}
		wg.Wait()
		if n := first.Stats().LastIndex; n > 50 {
			t.Errorf("200 concurrent requests took %d entries: not coalesced", n)
		}
		c.converge()

		start := time.Now()
		c.net.Isolate(string(first.id))
		second := c.commit(put("after"), first)
		if took := time.Since(start); took > 4*time.Second {
			t.Errorf("new commit after %v", took)
		}
		if first.Leading() {
			t.Error("an isolated server still acts as leader")
		}
		if _, now := first.led(); now.Err() == nil {
			t.Error("lead's context outlived the leadership")
		}
		if _, err := first.Propose(t.Context(), put("lost")); !errors.Is(err, forestall.ErrNotLeader) {
			t.Errorf("proposing to the old leader: %v", err)
		}
		c.net.Rejoin(string(first.id))
		c.commit(put("healed"))
		s := c.converge()
		if got := len(slices.Collect(s.Environments())); got != 202 {
			t.Errorf("%d environments, want 202", got)
		}
		if _, ok := s.Environment("lost"); ok {
			t.Error("a refused proposal was applied")
		}
		n := 0
		events.Range(func(any, any) bool { n++; return true })
		if n < 3*202 {
			t.Errorf("OnApply received %d events on 3 servers for 202 changes", n)
		}
		if id, addr := second.Leader(); id != second.id || addr != address(second.id) {
			t.Errorf("the leader is %s at %s", id, addr)
		}
	})
}

func TestLeaderCallbackRunsAtMostOncePerTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		for i := range 5 {
			s := c.leader()
			if i%2 == 0 {
				if err := s.TransferLeadership(t.Context(), ""); err != nil {
					t.Fatal(err)
				}
			} else {
				c.net.Isolate(string(s.id))
				c.leader(s)
				c.net.Rejoin(string(s.id))
			}
			time.Sleep(10 * time.Second)
		}
		var all []uint64
		for _, s := range c.servers {
			terms, _ := s.led()
			if !slices.IsSorted(terms) {
				t.Errorf("%s led %v", s.id, terms)
			}
			all = append(all, terms...)
		}
		slices.Sort(all)
		if len(all) < 6 || len(slices.Compact(slices.Clone(all))) != len(all) {
			t.Errorf("terms led: %v", all)
		}
	})
}

func TestReadConsistencyLevels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		leader := c.leader()
		if err := try(leader, put("e1"), time.Second); err != nil {
			t.Fatal(err)
		}
		for _, how := range []string{"", Default, Linearizable} {
			s, err := leader.Read(t.Context(), how)
			if err != nil || environments(s) != "e1" {
				t.Errorf("%q on the leader: %q, %v", how, environments(s), err)
			}
		}
		c.converge()
		for _, s := range c.servers {
			if st, err := s.Read(t.Context(), Stale); err != nil || environments(st) != "e1" {
				t.Errorf("stale on %s: %v", s.id, err)
			}
			if s == leader {
				continue
			}
			for _, how := range []string{Default, Linearizable} {
				if _, err := s.Read(t.Context(), how); !errors.Is(err, forestall.ErrNotLeader) {
					t.Errorf("%s on follower %s: %v", how, s.id, err)
				}
			}
		}
		if _, err := leader.Read(t.Context(), "fresh"); !errors.Is(err, forestall.ErrInvalid) {
			t.Errorf("unknown consistency: %v", err)
		}
		// An isolated leader serves default reads until its lease expires.
		c.net.Isolate(string(leader.id))
		if _, err := leader.Read(t.Context(), Default); err != nil {
			t.Errorf("default read within the lease: %v", err)
		}
		if s, err := leader.Read(t.Context(), Linearizable); err == nil {
			t.Errorf("an isolated leader answered a linearizable read: %q", environments(s))
		}
	})
}

func TestRetryAfterUnknownOutcomeIsAppliedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		changes := map[forestall.ServerID]int{}
		var mu sync.Mutex
		c := newCluster(t, 3, func(cfg *Config) {
			id := cfg.ID
			cfg.OnApply = func(_ fsm.State, es []forestall.Event) {
				mu.Lock()
				changes[id] += len(es)
				mu.Unlock()
			}
		})
		first := c.leader()
		c.net.Isolate(string(first.id))
		if err := try(first, put("e1"), 200*time.Millisecond); !errors.Is(err, forestall.ErrOutcomeUnknown) {
			t.Errorf("deadline while in flight: %v", err)
		}
		c.net.Rejoin(string(first.id)) // within the lease, so the entry is still replicated
		time.Sleep(5 * time.Second)
		c.commit(put("e1"))
		c.converge()
		mu.Lock()
		defer mu.Unlock()
		for id, n := range changes {
			if n != 1 {
				t.Errorf("%s saw %d changes, want 1", id, n)
			}
		}
	})
}

func TestOversizedRequestAndFullQueueAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		s := c.leader()
		big := fsm.Request{Commands: []fsm.Command{fsm.PutGroup{Spec: forestall.GroupSpec{ID: forestall.GroupID(make([]byte, maxEntryBytes))}}}}
		before := s.Stats().LastIndex
		if _, err := s.Propose(t.Context(), big); !errors.Is(err, forestall.ErrInvalid) {
			t.Errorf("too big: %v", err)
		}
		if s.Stats().LastIndex != before {
			t.Error("it reached the log")
		}
		// While one entry is in flight, the queue fills up and then rejects requests.
		s.disk.hang()
		var full atomic.Int32
		var wg sync.WaitGroup
		for i := range proposalQueue + maxEntryRequests + 10 {
			wg.Go(func() {
				if err := try(s, put(fmt.Sprintf("q%d", i)), 100*time.Millisecond); errors.Is(err, forestall.ErrUnavailable) {
					full.Add(1)
				}
			})
		}
		wg.Wait()
		s.disk.release()
		if full.Load() == 0 {
			t.Error("no request was rejected for a full queue")
		}
	})
}

func TestServerRestartsFromSnapshotAndLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = 10, time.Second, 5
		})
		for i := range 50 {
			c.commit(put(fmt.Sprintf("e%02d", i)))
			time.Sleep(100 * time.Millisecond)
		}
		c.converge()
		var down *server
		for _, s := range c.servers {
			if !s.Leading() {
				down = s
			}
		}
		if err := down.stop(); err != nil {
			t.Fatal(err)
		}
		for i := 50; i < 100; i++ { // more entries than the others retain, so the stopped server needs a snapshot
			c.commit(put(fmt.Sprintf("e%02d", i)), down)
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		if list, err := down.stores.Snapshots.List(); err != nil || len(list) == 0 {
			t.Fatalf("no snapshot was taken: %v", err)
		}
		c.start(down)
		if had, err := down.HasState(); err != nil || !had {
			t.Errorf("HasState: %v, %v", had, err)
		}
		s := c.converge()
		if n := len(slices.Collect(s.Environments())); n != 100 {
			t.Errorf("%d environments, want 100", n)
		}
		c.commit(put("more"))
		c.converge()
		if err := down.stop(); err != nil {
			t.Fatal(err)
		}
		c.start(down) // the installed snapshot must have left no gap in the log
		c.converge()
	})
}

func TestUndecodableEntryStopsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		s := c.leader()
		if err := try(s, put("e1"), time.Second); err != nil {
			t.Fatal(err)
		}
		bad := s.raft.Apply([]byte("\xff\xff\xff not an entry"), time.Second)
		next := s.raft.Apply(encode(t, put("e2")), time.Second)
		if err := errors.Join(bad.Error(), next.Error()); err != nil && !errors.Is(err, raft.ErrRaftShutdown) {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if got := environments(s.State()); got != "e1" {
			t.Errorf("the state went on past an unreadable entry: %q", got)
		}
		if _, err := s.machine.Snapshot(); err == nil {
			t.Error("a snapshot of a state that stopped short was taken")
		}
		if err := s.stop(); err == nil {
			t.Error("Run returned no error")
		}
	})
}

func TestNewerCommandStopsServerWithUpgradeHint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		s := c.commit(put("e1"))
		message := func(field protowire.Number, body []byte) []byte {
			return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), body)
		}
		s.raft.Apply(message(2, message(3, message(9999, nil))), time.Second) // Entry.requests, Request.commands, an unknown body
		for range 2 {                                                         // the server must stop again after a restart
			<-s.failed
			if err := s.stop(); !errors.Is(err, fsm.ErrTooNew) || !strings.Contains(err.Error(), "upgrade this server") {
				t.Errorf("Run ended with %v", err)
			}
			if got := environments(s.State()); got != "e1" {
				t.Errorf("the state went on to %q", got)
			}
			c.start(s)
		}
	})
}

func encode(t *testing.T, r fsm.Request) []byte {
	t.Helper()
	b, err := fsm.EncodeEntry(fsm.Entry{At: time.Now(), Requests: []fsm.Request{r}})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestRunReturnsErrorOfLeaderCallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		s := c.leader()
		if err := s.stop(); err != nil {
			t.Fatal(err)
		}
		n, err := Open(Config{ID: "s1", Storage: Memory, Stores: s.stores, Log: s.cfg.Log, Stream: newStream(t, c.net.Host("s1"))})
		if err != nil {
			t.Fatal(err)
		}
		broken := errors.New("broken")
		if err := n.Run(t.Context(), func(context.Context, uint64) error { return broken }); !errors.Is(err, broken) {
			t.Errorf("Run: %v", err)
		}
	})
}

func TestBootstrapDoesNotChangeExistingMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		s := c.leader()
		list := []Server{{ID: "s3", Address: "s3:1"}, {ID: "s1", Address: "s1:1"}, {ID: "s2", Address: "s2:1"}}
		if err := s.Bootstrap(list); err != nil {
			t.Errorf("the same servers again: %v", err)
		}
		if err := s.Bootstrap(list[:2]); !errors.Is(err, forestall.ErrExists) {
			t.Errorf("other servers: %v", err)
		}
	})
}

func TestBootstrapAfterAVoteWaitsForTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 0, nil)
		first, second := c.add("s1"), c.add("s2")
		list := []Server{{ID: "s1", Address: address("s1")}, {ID: "s2", Address: address("s2")}}
		if err := first.Bootstrap(list); err != nil {
			t.Fatal(err)
		}
		for second.raft.CurrentTerm() == 0 {
			time.Sleep(50 * time.Microsecond)
		}
		if err := second.Bootstrap(list); err != nil {
			t.Error(err)
		}
		if c.leader(); len(second.Servers()) != 2 {
			t.Errorf("members: %v", second.Servers())
		}
	})
}

// alive is a Liveness that the test controls.
type alive struct {
	mu   sync.Mutex // guards gone
	gone map[forestall.ServerID]bool
}

func (a *alive) Alive(id forestall.ServerID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.gone[id]
}

func TestDeadServerIsDemotedOnlyAfterReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gossip := &alive{gone: map[forestall.ServerID]bool{}}
		c := newCluster(t, 3, func(cfg *Config) { cfg.Liveness, cfg.DeadAfter = gossip, time.Minute })
		leader := c.leader()
		var dead *server
		for _, s := range c.servers {
			if s != leader {
				dead = s
			}
		}
		// A server that gossip has lost but that still responds keeps its vote.
		gossip.mu.Lock()
		gossip.gone[dead.id] = true
		gossip.mu.Unlock()
		c.add("s4")
		if err := leader.AddServer(t.Context(), "s4", "s4:1"); err != nil {
			t.Fatal(err)
		}
		if v, _ := leader.server("s4"); v.Voter {
			t.Error("a new server got a vote at once")
		}
		time.Sleep(5 * time.Minute)
		if v, ok := leader.server("s4"); !ok || !v.Voter {
			t.Errorf("the new server has no vote: %+v", v)
		}
		if v, _ := leader.server(dead.id); !v.Voter {
			t.Fatal("a responding server was demoted because gossip does not see it")
		}
		// Once the server also stops responding to Raft, it is demoted, because three voters
		// remain.
		if err := dead.stop(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if v, ok := leader.server(dead.id); !ok || v.Voter {
			t.Errorf("a dead server with a replacement: member %t, voter %t", ok, v.Voter)
		}
		// The second dead server has no replacement, so it keeps its vote.
		var next *server
		for _, s := range c.servers {
			if s != leader && s != dead {
				next = s
			}
		}
		gossip.mu.Lock()
		gossip.gone[next.id] = true
		gossip.mu.Unlock()
		if err := next.stop(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if v, _ := leader.server(next.id); !v.Voter {
			t.Error("a dead server without a replacement was demoted")
		}
		// An operator cannot remove a server that the quorum needs either.
		for _, s := range leader.Servers() {
			if s.Voter && s.ID != leader.id && s.ID != next.id {
				if err := leader.RemoveServer(t.Context(), s.ID); !errors.Is(err, forestall.ErrRefused) {
					t.Errorf("removing %s: %v", s.ID, err)
				}
			}
		}
		delete(c.servers, dead.id)
	})
}
