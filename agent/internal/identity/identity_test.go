package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/testkit/bitrot"
)

func FuzzNodeFileMatchesNodeOrIsRejected(f *testing.F) {
	f.Add([]byte(`{"node":"east-1","instance_id":"x","environment":"east"}`))
	f.Add([]byte(`{"node":"west-1"}`))
	dir := datadir.At(f.TempDir())
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := os.WriteFile(dir.Path(File), data, 0o600); err != nil {
			t.Fatal(err)
		}
		if n, err := loadOrCreate(dir, Config{Node: "east-1"}); err == nil && n.Node != "east-1" {
			t.Errorf("%q was accepted as %+v", data, n)
		}
	})
}

func TestFlippedBitInDataDirectoryIsDetectedOrHarmless(t *testing.T) {
	root := t.TempDir()
	cfg := Config{Node: "east-1", Environment: "east"}
	read := func(root string) (string, error) {
		dir := datadir.At(root)
		n, err := loadOrCreate(dir, cfg)
		if err != nil {
			return "", err
		}
		store, err := assignment.Open(dir)
		if err != nil {
			return "", err
		}
		keys, err := tlsx.Load(dir.Path("tls"), slog.New(slog.DiscardHandler))
		if err != nil {
			return "", err
		}
		key, err := gossip.LoadKey(dir.Path("tls"))
		if err != nil {
			return "", err
		}
		encoded, err := json.Marshal(store.Current()) // unlike %+v, JSON contains no pointer values
		return fmt.Sprintf("%+v %s %x %x", n, encoded, keys.Certificate().Leaf.Raw, key), err
	}
	dir := datadir.At(root)
	if err := os.Mkdir(dir.Path("tls"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := loadOrCreate(dir, cfg); err != nil {
		t.Fatal(err)
	}
	ca, err := tlsx.NewCA("c1")
	if err != nil {
		t.Fatal(err)
	}
	id := tlsx.Identity{Cluster: "c1", Role: tlsx.RoleAgent, Name: string(cfg.Node)}
	key, request, err := tlsx.NewRequest(id)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := ca.Issue(request, id, nil, nil, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if err := saveEnrollment(dir, cfg, &Node{Node: cfg.Node, InstanceID: "i"}, key, &forestallpb.EnrollResponse{
		Certificate: chain, Ca: ca.CertificatePEM(), Cluster: "c1", Environment: "east", Gossip: []string{"10.0.0.1:7946"}, GossipKey: make([]byte, gossip.KeySize),
	}); err != nil {
		t.Fatal(err)
	}
	m := &forestallpb.Assignment{Revision: 7, Leased: []string{"db"}, Members: []*forestallpb.Member{{Group: "db", Node: "west-1", Peer: "10.0.1.1:7600"}}}
	store, openErr := assignment.Open(dir)
	a, decodeErr := assignment.Decode(m)
	if err := errors.Join(openErr, decodeErr); err != nil {
		t.Fatal(err)
	}
	if err := store.Commit(a); err != nil {
		t.Fatal(err)
	}
	bitrot.Flip(t, root, read)
}
