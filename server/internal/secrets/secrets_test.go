package secrets

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/sealed"
)

// cluster is a log without Raft, and its agents. n1 hosts the group db, n2 probes it, and n3 does neither.
type cluster struct {
	*testing.T
	*Service
	state     fsm.State
	ring      keyring.Ring
	keptFiles bool
}

func (c *cluster) State() fsm.State                                    { return c.state }
func (c *cluster) Read(context.Context, string) (fsm.State, error)     { return c.state, nil }
func (c *cluster) Connected(forestall.NodeID) bool                     { return true }
func (c *cluster) Probes(n forestall.NodeID, _ forestall.GroupID) bool { return n == "n2" }
func (c *cluster) MayKeepFiles(fsm.State, forestall.GroupID) bool      { return c.keptFiles }

func (c *cluster) Change(_ context.Context, w rpc.Write, commands ...fsm.Command) (fsm.State, error) {
	next, results, _ := c.state.Apply(c.state.Index()+1, fsm.Entry{At: time.Now(), Requests: []fsm.Request{{ID: w.RequestID, Actor: "ann", Commands: commands}}})
	c.state = next
	return next, results[0].Err
}

func (c *cluster) check(_ any, err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) apply(commands ...fsm.Command) {
	c.Helper()
	for _, command := range commands {
		c.check(c.Change(c.Context(), rpc.Write{}, command))
	}
}

func newRing(t *testing.T) keyring.Ring {
	ca, err := tlsx.NewCA("c1")
	if err != nil {
		t.Fatal(err)
	}
	return keyring.Initial(ca, nil)
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{T: t, state: fsm.New(), ring: newRing(t)}
	c.Service = &Service{Raft: c, Agents: c, Sealed: &sealed.Store{Raft: c, Keys: func() keyring.Ring { return c.ring }}}
	c.apply(fsm.InitCluster{ID: "c1", LeaseTTL: 4 * time.Second, Rules: fsm.Newest},
		fsm.PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"east"}}})
	for _, n := range []string{"n1", "n2", "n3"} {
		c.apply(fsm.PutNode{Node: forestall.Node{ID: forestall.NodeID(n), Environment: "east", Address: n, Slots: 2, InstanceID: n}})
	}
	c.apply(fsm.PutGroup{Spec: forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: "db", Kind: forestall.Database, Driver: "redis", Home: "east", WriterPolicy: forestall.Single,
		Redis: &forestall.RedisSpec{PasswordFile: "secret:own", ClientPasswordFile: "secret:app"},
	}}, fsm.StartOperation{Operation: forestall.Operation{
		ID: "op1", Kind: forestall.PreProvision, Group: "db", Destination: "db-1", Environment: "east", Node: "n1", Tier: forestall.Hot,
		State: forestall.Running, Step: "place", RequestedBy: "planner", Reason: "test",
	}}, fsm.AddResource{Claim: "op1", Resource: forestall.Resource{ID: "db-1", Group: "db", Node: "n1", Tier: forestall.Hot}})
	return c
}

// sync requests both secrets for a node, which presents the copies that it has.
func (c *cluster) sync(node string, has map[string]*forestallpb.NodeSecret) map[string]*forestallpb.NodeSecret {
	c.Helper()
	r, err := c.SyncSecrets(c.Context(), rpc.Caller{Name: node}, &forestallpb.SyncSecretsRequest{Secrets: []*forestallpb.NodeSecret{
		{Group: "db", Name: "own", Sealed: has["own"].GetSealed()}, {Group: "db", Name: "app", Sealed: has["app"].GetSealed(), Resources: has["app"].GetResources()},
	}})
	c.check(r, err)
	got := map[string]*forestallpb.NodeSecret{}
	for _, s := range r.GetSecrets() {
		got[s.GetName()] = s
	}
	return got
}

func (c *cluster) value(name string) string {
	c.Helper()
	r, err := c.RevealSecret(c.Context(), "db", name)
	c.check(r, err)
	return r.GetValue()
}

// replace stores the next version, as a rotation does.
func (c *cluster) replace(name string) {
	c.Helper()
	stored, err := c.read(id{"db", name})
	c.check(nil, errors.Join(err, c.put(c.Context(), leader, id{"db", name}, stored.next(), eventRotated, "rotated")))
}

func TestNodesGetOnlyTheSecretsThatTheyNeed(t *testing.T) {
	c := newCluster(t)
	if got := c.sync("n1", nil); len(got) != 2 || got["app"].GetValue() != c.value("app") || c.value("app") == c.value("own") {
		t.Errorf("the host got %v", got)
	}
	if got := c.sync("n2", nil); len(got) != 1 || got["own"] == nil {
		t.Errorf("the probing node got %v, want only own", got)
	}
	if got := c.sync("n3", c.sync("n1", nil)); len(got) != 0 {
		t.Errorf("an unrelated node got %v", got)
	}
}

func TestRestoreRecoversNewerVersionFromNode(t *testing.T) {
	c := newCluster(t)
	outdated, snapshot := c.sync("n1", nil), c.state
	c.replace("app")
	current := c.sync("n1", outdated)
	if current["app"].GetValue() == outdated["app"].GetValue() {
		t.Fatal("the node's older copy has replaced the new version")
	}
	c.state = snapshot
	if got := c.sync("n1", current); got["app"].GetValue() != current["app"].GetValue() || c.value("app") != current["app"].GetValue() {
		t.Error("the restore has brought back the older password")
	}

	own := c.value("own")
	c.sync("n1", map[string]*forestallpb.NodeSecret{"own": current["app"]})
	if c.value("own") != own {
		t.Error("the record of one secret was accepted for another")
	}
}

func TestSnapshotOpensOnlyWithItsKeysOrLaterOnes(t *testing.T) {
	c := newCluster(t)
	password, first, older := c.sync("n1", nil)["app"].GetValue(), c.ring, c.state.Saved()
	var file bytes.Buffer
	c.check(nil, older.Snapshot(&file))
	if strings.Contains(file.String(), password) || bytes.Contains(older.SecurityRecord(id{"db", "app"}.key()).Value, []byte(password)) ||
		strings.Contains(file.String(), base64.StdEncoding.EncodeToString([]byte(password))) {
		t.Error("the snapshot contains the password")
	}
	rotated, err := c.ring.Begin(true, false, "ann", time.Now(), 0)
	for rotated.Step != "" {
		rotated = rotated.Advance(nil, nil, time.Now())
	}
	c.ring = rotated
	c.check(nil, errors.Join(err, c.tidy(t.Context())))
	newer := c.state.Saved()
	for name, test := range map[string]struct {
		snapshot fsm.State
		keys     keyring.Ring
		opens    bool
	}{
		"same keys": {older, first, true}, "rotated after the snapshot": {older, rotated, true}, "rotated before the snapshot": {newer, rotated, true},
		"retired keys": {newer, first, false}, "another cluster": {older, newRing(t), false},
	} {
		c.state, c.ring = test.snapshot, test.keys
		if got, err := c.read(id{"db", "app"}); (got.Value == password) != test.opens || errors.Is(err, sealed.ErrUnreadable) == test.opens {
			t.Errorf("%s: version %d, %v; want opens = %t", name, got.Version, err, test.opens)
		}
	}
}

func TestSecretsOutliveReleaseAndKeptFiles(t *testing.T) {
	c := newCluster(t)
	password := c.sync("n1", nil)["app"].GetValue()
	if err := c.DeleteSecret(t.Context(), leader, "db", "app"); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("deletion of a secret in use: %v", err)
	}
	c.apply(fsm.EndOperation{ID: "op1", State: forestall.Cancelled})
	managed := c.state

	c.apply(fsm.DeleteGroup{ID: "db", Disposition: forestall.Release})
	c.check(nil, c.tidy(t.Context()))
	if _, err := c.RotateSecret(t.Context(), leader, "db", "app"); !errors.Is(err, forestall.ErrRefused) || c.value("app") != password {
		t.Errorf("rotation of a released database's password: %v", err)
	}

	c.state, c.keptFiles = managed, true
	c.apply(fsm.PutSecurity{Record: fsm.SecurityRecord{Key: fsm.StoppedPrefix + "db", Value: []byte("true")}}, fsm.DeleteGroup{ID: "db", Disposition: forestall.Release})
	if c.check(nil, c.tidy(t.Context())); c.value("app") != password {
		t.Error("the password changed while files are kept")
	}
	c.keptFiles = false
	if c.check(nil, c.tidy(t.Context())); len(c.state.SecurityRecords("")) > 0 {
		t.Errorf("records are left after the data is gone: %v", c.state.SecurityRecords(""))
	}
}

func TestPasswordIsPendingUntilItsVersionIsConfirmed(t *testing.T) {
	c := newCluster(t)
	held, i := c.sync("n1", nil), id{"db", "app"}
	primary := []forestall.Resource{{ID: "db-1", Node: "n1", Role: forestall.RoleWriter}}
	expect := func(want ...string) {
		t.Helper()
		stored, _ := c.read(i)
		if got := c.waitingFor(primary, i, stored); !slices.Equal(got, want) {
			t.Errorf("waiting for %q, want %q", got, want)
		}
	}
	held["app"].Resources = map[string]string{"db-1": "rejected " + held["app"].GetValue()}
	c.sync("n1", held)
	expect("db-1: rejected [redacted]")
	held["app"].Resources["db-1"] = ""
	c.sync("n1", held)
	expect()
	c.replace("app")
	c.sync("n1", held)
	expect("db-1: node n1 has not confirmed this version")
}

func TestCreateSecretNeverReplacesValue(t *testing.T) {
	c := newCluster(t)
	for _, value := range []string{"existing", "existing", ""} {
		c.check(c.CreateSecret(t.Context(), leader, "cache", "app", value))
	}
	if _, err := c.CreateSecret(t.Context(), leader, "cache", "app", "other"); !errors.Is(err, forestall.ErrExists) {
		t.Errorf("another value: %v", err)
	}
	if r, err := c.RevealSecret(t.Context(), "cache", "app"); r.GetValue() != "existing" {
		t.Errorf("got %v, %v", r, err)
	}
}
