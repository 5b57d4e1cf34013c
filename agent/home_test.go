package agent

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

func TestNoFlippedBitGoesUnnoticed(t *testing.T) {
	dir := t.TempDir()
	cfg := Config{Node: "east-1", Environment: "east"}
	read := func(dir string) (string, error) {
		h := home{datadir.At(dir)}
		n, err := h.identify(cfg)
		if err != nil {
			return "", err
		}
		store, err := assignment.Open(h.Dir)
		if err != nil {
			return "", err
		}
		keys, err := tlsx.Load(h.Path("tls"), slog.New(slog.DiscardHandler))
		if err != nil {
			return "", err
		}
		key, err := gossip.LoadKey(h.Path("tls"))
		if err != nil {
			return "", err
		}
		told, err := json.Marshal(store.Current()) // no pointers
		return fmt.Sprintf("%+v %s %x %x", n, told, keys.Certificate().Leaf.Raw, key), err
	}
	h := home{datadir.At(dir)}
	if err := os.Mkdir(h.Path("tls"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := h.identify(cfg); err != nil {
		t.Fatal(err)
	}
	ca, err := tlsx.NewCA("c1")
	if err != nil {
		t.Fatal(err)
	}
	who := tlsx.Identity{Cluster: "c1", Role: tlsx.RoleAgent, Name: string(cfg.Node)}
	key, request, err := tlsx.NewRequest(who)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := ca.Issue(request, who, nil, nil, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if err := h.joined(cfg, &node{Node: cfg.Node, InstanceID: "i"}, key, &forestallpb.EnrollResponse{
		Certificate: chain, Ca: ca.CertificatePEM(), Cluster: "c1", Environment: "east", Gossip: []string{"10.0.0.1:7946"}, GossipKey: make([]byte, gossip.KeySize),
	}); err != nil {
		t.Fatal(err)
	}
	m := &forestallpb.Assignment{Revision: 7, Leased: []string{"db"}, Members: []*forestallpb.Member{{Group: "db", Node: "west-1", Peer: "10.0.1.1:7600"}}}
	store, openErr := assignment.Open(h.Dir)
	a, decodeErr := assignment.Decode(m)
	if err := errors.Join(openErr, decodeErr); err != nil {
		t.Fatal(err)
	}
	if err := store.Commit(a); err != nil {
		t.Fatal(err)
	}
	bitrot.Flip(t, dir, read)
}
