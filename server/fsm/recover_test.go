package fsm

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/bitrot"
)

// database returns a replica with the writer db-1 on e1 and the standby db-2 on w1.
func database(t testing.TB) *replica {
	t.Helper()
	r := newReplica(t)
	r.world()
	r.setSpec(spec("db", forestall.Single))
	r.active("db", "db-1", "e1")
	r.standby("db", "db-2", "w1")
	return r
}

// saved returns a backup file of the state.
func (r *replica) saved() []byte {
	r.t.Helper()
	var b bytes.Buffer
	if err := (Backup{Term: 7, At: r.at, Server: "s1", Version: "v1", State: r.s}).Write(&b); err != nil {
		r.t.Fatal(err)
	}
	return b.Bytes()
}

// restore uploads a backup file in parts of the given size, and restores it.
func (r *replica) restore(file []byte, size int) error {
	r.t.Helper()
	n := 0
	for part := range slices.Chunk(file, size) {
		r.must(StageSnapshot{ID: "x", Part: n, Data: part})
		n++
	}
	sum := sha256.Sum256(file)
	return r.do("ann", RestoreSnapshot{ID: "x", Parts: n, SHA256: sum[:]})
}

// restoredCluster returns a new cluster of the same name that has restored file a day later.
func restoredCluster(t testing.TB, file []byte) *replica {
	t.Helper()
	r := newReplica(t)
	r.at = noon.Add(24 * time.Hour)
	r.must(InitCluster{ID: "test", LeaseTTL: 4 * time.Second})
	if err := r.restore(file, 1000); err != nil {
		t.Fatal(err)
	}
	return r
}

// reportInventory reports a node's resources of group db, and its highest stored epoch.
func (r *replica) reportInventory(node forestall.NodeID, epoch uint64, found ...forestall.InventoryItem) {
	r.t.Helper()
	h := Inventory{Found: found, Epochs: map[forestall.GroupID]uint64{"db": epoch}}
	r.must(NoteHoldings{Node: node, Holdings: h})
}

func inventoryItem(id, node string, role forestall.Role, phase forestall.Phase, epoch, writes uint64) forestall.InventoryItem {
	return forestall.InventoryItem{
		Resource: forestall.Resource{ID: forestall.ResourceID(id), Group: "db", Node: forestall.NodeID(node), Role: role, Phase: phase, Health: forestall.Healthy, Epoch: epoch, Address: node + ":1"},
		Writes:   writes,
	}
}

func TestFlippedBitInBackupIsDetected(t *testing.T) {
	r := database(t)
	file := r.saved()
	b, err := ReadBackup(bytes.NewReader(file))
	if err != nil || b.Term != 7 || b.Server != "s1" || b.State.Digest() != r.s.Saved().Digest() {
		t.Fatalf("%+v, %v", b, err)
	}
	bitrot.Each(t, "a snapshot that was saved", file, func(data []byte) error {
		_, err := ReadBackup(bytes.NewReader(data))
		if err != nil && !errors.Is(err, ErrCorrupt) {
			t.Errorf("the error is not ErrCorrupt: %v", err)
		}
		return err
	})
	for _, n := range []int{0, 10, len(file) - 1} {
		if _, err := ReadBackup(bytes.NewReader(file[:n])); !errors.Is(err, ErrCorrupt) {
			t.Errorf("cut after %d bytes: %v", n, err)
		}
	}
}

func TestBackupOmitsJoinTokensAndHistory(t *testing.T) {
	r := populated(t)
	s := r.s.Saved()
	if n := s.tokens.len() + s.seen.len() + s.operations.len() + s.decisions.len(); n > 0 || s.groups.len() != r.s.groups.len() || s.resources.len() != r.s.resources.len() || s.holds.len() != r.s.holds.len() {
		t.Errorf("%s", describe(s))
	}
	if err := s.checkConsistency(); err != nil {
		t.Error(err)
	}
}

// The snapshot is three epochs older than the nodes' inventories.
func TestInventoriesCorrectOutdatedSnapshot(t *testing.T) {
	old := database(t)
	before := old.group("db")
	r := restoredCluster(t, old.saved())
	if !r.s.Recovers("db") || r.s.Index() <= old.s.Index() || r.s.Cluster().Known != noon {
		t.Fatalf("%s", describe(r.s))
	}
	o := operation("op", forestall.Failover, "db", "", "db-2")
	o.RequestedBy = "ann"
	for _, c := range []Command{StartOperation{o}, DeleteGroup{ID: "db", Disposition: forestall.Stop}} {
		if err := r.do("ann", c); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), "forestall group accept db") {
			t.Errorf("%T: %v", c, err)
		}
	}
	now := before.Epoch + 3
	r.reportInventory("e1", now, inventoryItem("db-1", "e1", forestall.RoleStandby, forestall.Steady, now, 0))
	if err := r.do("ann", AcceptGroup{Group: "db"}); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), "forestall node waive") {
		t.Fatalf("accepted before all nodes reported: %v", err)
	}
	r.reportInventory("w1", now, inventoryItem("db-2", "w1", forestall.RoleWriter, forestall.Steady, now, now))
	r.reportInventory("w2", now-1, inventoryItem("db-3", "w2", forestall.RoleStandby, forestall.Provisioning, now, 0)) // the snapshot does not contain db-3
	if err := r.do("ann", WaiveNode{Node: "w1"}); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("excluding a node that has reported: %v", err)
	}
	r.must(WaiveNode{Node: "e2", Reason: "its host burnt"})
	r.must(AcceptGroup{Group: "db"})
	g := r.group("db")
	if g.Epoch != now || g.NextEpoch() != now+1 || g.Recovery != nil || len(g.Route.Endpoints) != 2 || r.s.MayRenew("db-2", now) != nil {
		t.Errorf("%+v", g)
	}
	for id, want := range map[string]string{"db-1": "standby/steady", "db-2": "writer/steady", "db-3": "standby/provisioning"} {
		if have := r.resource(forestall.ResourceID(id)); string(have.Role)+"/"+string(have.Phase) != want {
			t.Errorf("%s is %s/%s, not %s", id, have.Role, have.Phase, want)
		}
	}
	if g.Route.Version <= before.Route.Version || !slices.ContainsFunc(g.Route.Endpoints, func(e forestall.Endpoint) bool { return e.Resource == "db-2" && e.Weight == 100 }) {
		t.Errorf("route %+v", g.Route)
	}
	if err := r.s.checkConsistency(); err != nil {
		t.Error(err)
	}
	r.must(AcceptGroup{Group: "db"}) // a repeat is accepted
}

func TestUnreportedResourceIsRemoved(t *testing.T) {
	r := restoredCluster(t, database(t).saved())
	r.reportInventory("e1", 9, inventoryItem("db-1", "e1", forestall.RoleWriter, forestall.Steady, 9, 9))
	for _, n := range []forestall.NodeID{"e2", "w1", "w2"} {
		r.reportInventory(n, 3)
	}
	r.must(AcceptGroup{Group: "db"})
	if all := r.s.ResourcesOf("db"); len(all) != 1 || all[0].ID != "db-1" {
		t.Errorf("%v", all)
	}
}

// Excluding a node ends the wait for its inventory, but safety rule 1 still applies.
func TestWriterOnExcludedNodeStillNeedsFencing(t *testing.T) {
	r := restoredCluster(t, database(t).saved())
	r.must(WaiveNode{Node: "e1"}, WaiveNode{Node: "e2"}, WaiveNode{Node: "w2"})
	r.reportInventory("w1", 4, inventoryItem("db-2", "w1", forestall.RoleStandby, forestall.Steady, 4, 0))
	r.must(AcceptGroup{Group: "db"})
	if w := r.resource("db-1"); w.Role != forestall.RoleWriter || r.group("db").Epoch <= 4 {
		t.Fatalf("%+v", w)
	}
	r.health("db-1", TriggerFail)
	o := operation("op", forestall.Failover, "db", "db-1", "db-2")
	o.RequestedBy = "ann"
	r.must(StartOperation{o})
	if err := r.do(ActorLeader, CommitEpoch{Operation: "op", Epoch: r.group("db").NextEpoch(), Proof: ProofGone}); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("another writer without proof: %v", err)
	}
	r.refused(t, "may keep writing without servers", func() Transition {
		r.must(SetFenceable{Resource: "db-1", Fenceable: "its guardian"}, Transition{Resource: "db-1", Trigger: TriggerFenceFailed, Operation: "op", Epoch: r.group("db").Epoch})
		return r.leaseExpired("")
	}())
	r.must(r.leaseExpired("db-2"))
}

func TestContradictoryInventoriesAreRejected(t *testing.T) {
	r := restoredCluster(t, database(t).saved())
	r.must(WaiveNode{Node: "e2"}, WaiveNode{Node: "w2"})
	r.reportInventory("e1", 8, inventoryItem("db-1", "e1", forestall.RoleWriter, forestall.Steady, 8, 8))
	r.reportInventory("w1", 9, inventoryItem("db-2", "w1", forestall.RoleWriter, forestall.Steady, 9, 9))
	r.refused(t, "both db-1 and db-2", AcceptGroup{Group: "db"})
	r.reportInventory("w1", 9, inventoryItem("db-2", "w1", forestall.RoleStandby, forestall.Steady, 9, 0))
	r.refused(t, "db-1 is the writer for epoch 8, but epoch 9", AcceptGroup{Group: "db"})
	r.reportInventory("e1", 8, inventoryItem("db-1", "e1", forestall.RoleWriter, forestall.Steady, 8, 0))
	r.must(AcceptGroup{Group: "db"})
}

func TestGroupMissingFromSnapshotIsRecoveredFromInventory(t *testing.T) {
	r := restoredCluster(t, database(t).saved())
	x := spec("x", forestall.Single)
	x.Home = "north"
	f := inventoryItem("x-1", "n9", forestall.RoleWriter, forestall.Steady, 30, 30)
	f.Resource.Group = "x"
	h := Inventory{
		Node:  forestall.Node{ID: "n9", Environment: "north", Slots: 4, InstanceID: "i-n9", Key: "k"},
		Found: []forestall.InventoryItem{f}, Specs: []forestall.GroupSpec{x}, Epochs: map[forestall.GroupID]uint64{"x": 30},
	}
	r.must(NoteHoldings{Node: "n9", Holdings: h})
	for _, n := range []forestall.NodeID{"e1", "e2", "w1", "w2"} {
		r.must(WaiveNode{Node: n})
	}
	r.must(AcceptGroup{Group: "x"})
	if g, w := r.group("x"), r.resource("x-1"); g.Epoch != 30 || w.Role != forestall.RoleWriter || w.Environment != "north" {
		t.Errorf("%+v, %+v", g, w)
	}
	r.setSpec(spec("y", forestall.Single))
	if g := r.group("y"); g.Epoch <= 30 {
		t.Errorf("a new group begins at epoch %d, which was used", g.Epoch)
	}
	h.Node.ID = "n8"
	if err := database(t).do(ActorLeader, NoteHoldings{Node: "n8", Holdings: h}); !errors.Is(err, forestall.ErrUnknown) {
		t.Errorf("a removed node was added again outside a recovery: %v", err)
	}
}

func TestRestoreRevertsSpecsAndKeepsRuntimeState(t *testing.T) {
	r := database(t)
	r.setSpec(spec("lost", forestall.Multi))
	file := r.saved()
	s := r.group("db").Spec
	s.Policy.Autonomy = forestall.Auto
	r.setSpec(s)
	r.must(DeleteGroup{ID: "lost", Disposition: forestall.Refuse})
	r.setSpec(spec("new", forestall.Multi))
	r.must(StartOperation{operation("op", forestall.Switchover, "db", "db-1", "db-2")})
	if err := r.restore(file, MaxPartBytes); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), "cancel op") {
		t.Fatalf("in the middle of a move: %v", err)
	}
	r.must(EndOperation{ID: "op", State: forestall.Cancelled})
	before := r.group("db")
	if err := r.restore(file, MaxPartBytes); err != nil {
		t.Fatal(err)
	}
	if g := r.group("db"); g.Spec.Policy.Autonomy == forestall.Auto || g.Epoch != before.Epoch || r.resource("db-1").Role != forestall.RoleWriter {
		t.Errorf("%+v", g)
	}
	if len(r.s.Recovering()) != 3 || !r.s.Cluster().Known.IsZero() || r.s.parts.len() > 0 {
		t.Errorf("%s", describe(r.s))
	}
	other := newReplica(t)
	other.must(InitCluster{ID: "other", LeaseTTL: time.Second})
	if err := other.restore(file, 1000); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("into another cluster: %v", err)
	}
	file[len(file)-1]++
	if err := other.restore(file, 1000); !errors.Is(err, forestall.ErrInvalid) {
		t.Errorf("damaged: %v", err)
	}
}

// A revoked user still holds a valid certificate.
func TestRevocationSurvivesRecovery(t *testing.T) {
	r := database(t)
	for i, role := range []string{"viewer", "admin", "viewer", "agent"} { // ann and eve are revoked, and eve gets a new token
		id, hash := []string{"ann", "ben", "eve", "t-1"}[i], bytes.Repeat([]byte{9}, 32)
		put := PutToken{forestall.JoinToken{ID: id, Hash: hash, Role: role, ExpiresAt: noon.Add(time.Hour)}}
		r.must(put, UseToken{ID: id, Hash: hash, Role: role, By: id + " (key 1)"})
		if role == "viewer" {
			r.must(DeleteToken{ID: id})
		}
		if id == "eve" {
			r.must(put)
		}
	}
	ben := PutToken{forestall.JoinToken{ID: "ben", Hash: bytes.Repeat([]byte{9}, 32), Role: "admin", ExpiresAt: noon.Add(time.Hour)}}
	r.must(DeleteToken{ID: "ben"}, ben, UseToken{ID: "ben", Hash: ben.Token.Hash, Role: "admin", By: "ben (key 2)"}) // ben returns with a new key
	if tok, _ := r.s.Recover(noon.Add(time.Hour), "s1 goes on alone").Token("ben"); tok.Former != "ben (key 1)" {
		t.Errorf("the former user of that name was lost: %+v", tok)
	}
	check := func(after State) {
		t.Helper()
		for id, role := range map[string]string{"ann": forestall.Revoked, "ben": "admin", "eve": forestall.Revoked, "t-1": ""} {
			if tok, _ := after.Token(id); tok.Role != role || len(tok.Hash) > 0 || role != "" && !strings.HasPrefix(tok.UsedBy, id+" (key ") {
				t.Errorf("%s: %+v", id, tok)
			}
		}
	}
	check(r.s.Recover(noon.Add(time.Hour), "s1 goes on alone"))
	check(restoredCluster(t, r.saved()).s)
}

func TestQuorumRecoveryEndsOperationsAndDropsJoinTokens(t *testing.T) {
	r := database(t)
	r.must(PutToken{forestall.JoinToken{ID: "t-1", Hash: bytes.Repeat([]byte{9}, 32), Role: "server", ExpiresAt: noon.Add(time.Hour)}})
	r.must(StartOperation{operation("op", forestall.Switchover, "db", "db-1", "db-2")})
	s := r.s.Recover(noon.Add(time.Hour), "s1 goes on alone")
	if o, _ := s.Operation("op"); o.State != forestall.FailedOperation || len(s.RunningOperations()) > 0 || s.tokens.len() > 0 || len(s.Awaited()) != 4 {
		t.Errorf("%s", describe(s))
	}
	if err := s.checkConsistency(); err != nil {
		t.Error(err)
	}
	after, _, _ := s.Apply(r.index+1+s.Cluster().Lift, Entry{At: noon.Add(time.Hour)})
	if after.Index() <= s.Index() || s.Index() < uint64(noon.UnixMilli()) {
		t.Errorf("revision %d follows %d, and that %d", after.Index(), s.Index(), r.s.Index())
	}
}

// For any inventories, recovery leaves at most one writer, reuses no epoch, and keeps a valid
// lease.
func TestRecoveryKeepsSingleWriterAndUniqueEpochs(t *testing.T) {
	file := database(t).saved()
	rapid.Check(t, func(t *rapid.T) {
		r := restoredCluster(panicking{}, file)
		highest, holder := uint64(0), forestall.ResourceID("")
		lease := rapid.Uint64Range(5, 20).Draw(t, "lease")
		has := rapid.SampledFrom([]string{"", "e1", "e2", "w1", "w2"}).Draw(t, "holder")
		for i, n := range []string{"e1", "e2", "w1", "w2"} {
			if n != has && rapid.IntRange(0, 3).Draw(t, "silent") == 0 {
				r.must(WaiveNode{Node: forestall.NodeID(n)})
				continue
			}
			epoch := rapid.Uint64Range(1, lease).Draw(t, "epoch")
			id := fmt.Sprintf("db-%d", []int{1, 3, 2, 4}[i])
			f := inventoryItem(id, n, rapid.SampledFrom([]forestall.Role{forestall.RoleNone, forestall.RoleStandby, forestall.RoleWriter}).Draw(t, "role"), rapid.SampledFrom(allPhases).Draw(t, "phase"), epoch, 0)
			if n == has {
				f.Writes, epoch, holder = lease, lease, f.Resource.ID
			}
			highest = max(highest, epoch)
			r.reportInventory(forestall.NodeID(n), epoch, f)
		}
		r.must(AcceptGroup{Group: "db"})
		g := r.group("db")
		if err := errors.Join(r.s.checkConsistency(), checkWriters(g, r.s)); err != nil {
			t.Fatal(err)
		}
		if g.NextEpoch() <= highest || holder == "" && g.Epoch <= highest {
			t.Fatalf("epoch %d, and then %d, though %d was used", g.Epoch, g.NextEpoch(), highest)
		}
		if holder != "" && r.s.MayRenew(holder, lease) != nil {
			t.Fatalf("%s is stopped: %v", holder, r.s.MayRenew(holder, lease))
		}
	})
}

// FuzzReadBackup mutates the uncompressed content, and recomputes the checksum.
func FuzzReadBackup(f *testing.F) {
	file := database(f).saved()
	z, err := gzip.NewReader(bytes.NewReader(file[len(backupMagic)+sha256.Size:]))
	if err != nil {
		f.Fatal(err)
	}
	body, err := io.ReadAll(z)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(body)
	f.Add([]byte("{}\n"))
	f.Fuzz(func(t *testing.T, body []byte) {
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		if _, err := z.Write(body); err != nil {
			t.Fatal(err)
		}
		if err := z.Close(); err != nil {
			t.Fatal(err)
		}
		sum := sha256.Sum256(packed.Bytes())
		b, err := ReadBackup(io.MultiReader(strings.NewReader(backupMagic), bytes.NewReader(sum[:]), &packed))
		if err != nil {
			if !errors.Is(err, ErrTooNew) && !errors.Is(err, ErrCorrupt) {
				t.Fatalf("the error is neither ErrTooNew nor ErrCorrupt: %v", err)
			}
			return
		}
		b.Describe()
		State{}.Changes(b)
	})
}
