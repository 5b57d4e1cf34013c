package fsm

import (
	"testing"
	"time"

	"github.com/forestall/forestall"
)

// withPolicy gives group db another policy for the loss of all servers.
func (r *replica) withPolicy(on string) {
	r.t.Helper()
	s := r.group("db").Spec
	s.Policy.OnControlLoss = on
	r.setSpec(s)
}

func (r *replica) confirm(index uint64) {
	r.t.Helper()
	r.must(ConfirmMembers{Group: "db", Epoch: r.group("db").Epoch, Index: index})
}

// isOver is the end of the lease of db-1 as the leader's clock has it.
func (r *replica) isOver(withheld forestall.ResourceID) Transition {
	away := r.order("db-1", TriggerQuarantine)
	away.Proof, away.Lease = ProofLease, LeaseOver{Epoch: r.group("db").Epoch, Idle: time.Minute, Withheld: withheld}
	return away
}

func TestTheEndOfALeaseProvesNothingWhileTheWriterMayGoOnByPromises(t *testing.T) {
	begin := func(t *testing.T) *replica {
		t.Helper()
		r := moving(t, forestall.Failover)
		r.confirm(0)
		return r
	}
	t.Run("nobody withholds", func(t *testing.T) {
		r := begin(t)
		r.refused(t, "may keep writing without servers", r.isOver(""))
		r.refused(t, "is not among the members", r.isOver("db-1"))
		r.refused(t, "is not among the members", r.isOver("db-9"))
		r.must(r.isOver("db-2"))
	})
	t.Run("who came later is not asked by the writer", func(t *testing.T) {
		r := newReplica(t)
		r.world()
		r.setSpec(spec("db", forestall.Single))
		r.carrier("db", "db-1", "e1")
		r.standby("db", "db-2", "w1")
		r.must(SetFenceable{Resource: "db-1", Fenceable: "its guardian"})
		r.confirm(0)
		r.standby("db", "db-3", "w2")
		r.standby("db", "db-4", "e1") // in the care of the writer's own guardian
		joined := r.index
		before := r.s
		r.confirm(joined)
		after := r.s
		for _, s := range []State{before, after} {
			r.s = s
			r.health("db-1", TriggerFail)
			r.must(StartOperation{operation("op", forestall.Failover, "db", "db-1", "db-2")}, r.order("db-1", TriggerFenceFailed))
			if s.Index() == before.Index() {
				r.refused(t, "joined db after", r.isOver("db-3"))
			}
			r.refused(t, "is not among the members", r.isOver("db-4"))
		}
		r.must(r.isOver("db-3"))
	})
	t.Run("keep_writing", func(t *testing.T) {
		r := begin(t)
		r.withPolicy(forestall.KeepWriting)
		r.refused(t, "keeps writing", r.isOver("db-2"))
		away := r.order("db-1", TriggerQuarantine)
		away.Proof = ProofSelfFence
		r.must(away)
	})
}

func TestAWriterMayDoWhatItWasToldUntilItConfirmsThatItKnowsBetter(t *testing.T) {
	r := moving(t, forestall.Failover)
	told := func(want, may string) {
		t.Helper()
		db := r.resource("db-1")
		if got := r.s.ControlLossPolicy(db, db.Epoch); got != want {
			t.Errorf("it is told %q, and should be %q", got, want)
		}
		if got := mayLose(r.group("db")); got != may {
			t.Errorf("it may do %q, and the state says %q", may, got)
		}
	}
	told(forestall.Fence, forestall.Fence) // before the state says that it is told anything
	r.confirm(0)
	told(forestall.Failsafe, forestall.Failsafe)
	r.withPolicy(forestall.KeepWriting)
	told(forestall.KeepWriting, forestall.KeepWriting)
	known := r.index
	r.withPolicy(forestall.Fence)
	told(forestall.Fence, forestall.KeepWriting)
	if c := r.s.Unconfirmed(r.resource("db-1"), known); c != nil {
		t.Errorf("%+v follows from its word that it knows nothing of the change", c)
	}
	r.confirm(known)
	told(forestall.Fence, forestall.KeepWriting)
	c := r.s.Unconfirmed(r.resource("db-1"), r.index)
	if c == nil {
		t.Fatal("nothing follows from its word that it knows of the change")
	}
	r.must(c)
	told(forestall.Fence, forestall.Fence)
	if c := r.s.Unconfirmed(r.resource("db-1"), r.index); c != nil {
		t.Errorf("%+v although it is known", c)
	}
	r.must(r.isOver(""))
	r.must(CommitEpoch{Operation: "op", Epoch: r.group("db").Epoch + 1, Proof: ProofLease})
	if err := r.do(ActorLeader, ConfirmMembers{Group: "db", Epoch: r.group("db").Epoch - 1, Index: r.index}); err == nil {
		t.Error("the writer of an epoch that is over is heard")
	}
}

func TestAResourceThatComesBackUnderItsNameIsAnother(t *testing.T) {
	r := newReplica(t)
	r.world()
	r.setSpec(spec("db", forestall.Single))
	r.carrier("db", "db-1", "e1")
	r.standby("db", "db-2", "w1")
	r.confirm(0)
	r.must(DeleteNode{ID: "w1", Gone: true})
	r.must(PutNode{forestall.Node{ID: "w1", Environment: "west", Address: "10.0.0.7", Slots: 100, InstanceID: "another host"}})
	r.at = r.at.Add(time.Second)
	o := operation("again", forestall.PreProvision, "db", "", "")
	o.RequestedBy = "setup"
	r.must(StartOperation{o}, AddResource{forestall.Resource{ID: "db-2", Group: "db", Node: "w1", Tier: forestall.Hot}, "again"})
	if err := r.s.CheckStopsWithoutGrants(r.resource("db-1"), "db-2"); err == nil {
		t.Error("the writer asks the host before it, which may promise still")
	}
}

func TestNothingIsToldToAWriterWhoseGroupHasAgentsThatCannotBeAsked(t *testing.T) {
	r := moving(t, forestall.Failover)
	for _, n := range []forestall.NodeID{"e1", "w1"} {
		if c := r.s.Unconfirmed(r.resource("db-1"), 0); c != nil {
			t.Errorf("%+v before the agent of %s said where it is asked", c, n)
		}
		r.must(SetPeer{Node: n, Peer: "10.0.0.1:7600"})
	}
	if r.s.Unconfirmed(r.resource("db-1"), 0) == nil {
		t.Error("all can be asked, and its writer is told nothing")
	}
}

func TestWhereAnAgentIsAskedByOthersOutlastsItsNextWord(t *testing.T) {
	r := newReplica(t)
	r.world()
	r.must(SetPeer{Node: "e1", Peer: "10.0.0.1:7600"})
	at := r.index
	r.must(SetPeer{Node: "e1", Peer: "10.0.0.1:7600"})
	if n, _ := r.s.Node("e1"); n.Peer != "10.0.0.1:7600" || n.Index != at {
		t.Errorf("%+v", n)
	}
	if err := r.do(ActorLeader, SetPeer{Node: "e9"}); err == nil {
		t.Error("a node that is not there has an address")
	}
}
