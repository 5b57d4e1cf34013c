package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// word is a guardian that only gives its word.
type word struct {
	Guardian
	given int
}

func (w *word) Promise(context.Context, forestall.GroupID, uint64, time.Duration, uint64) error {
	w.given++
	return nil
}

func TestOnlyTheGroupsOwnNodesArePromisedAnything(t *testing.T) {
	ca, err := tlsx.NewCA("prod")
	if err != nil {
		t.Fatal(err)
	}
	as := func(role, name string) (context.Context, string) {
		id := tlsx.Identity{Cluster: "prod", Role: role, Name: name}
		_, request, err := tlsx.NewRequest(id)
		if err != nil {
			t.Fatal(err)
		}
		chain, err := ca.Issue(request, id, nil, nil, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(chain)
		leaf, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{leaf}}}
		return peer.NewContext(t.Context(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: state}}), tlsx.KeyID(leaf)
	}
	member, key := as(tlsx.RoleAgent, "east-1")
	before, _ := as(tlsx.RoleAgent, "east-1")
	other, _ := as(tlsx.RoleAgent, "east-2")
	server, _ := as(tlsx.RoleServer, "east-1")
	a := &Agent{log: slog.New(slog.DiscardHandler), node: identity.Node{Cluster: "prod"}}
	a.assignments = storeOf(&assignment.Assignment{Members: map[forestall.GroupID][]lease.Member{"db": {{Node: "east-1", Key: key}, {Node: "west-1"}}}})
	w := &word{}
	p := &peers{a: a, guard: w}
	ask := func(ctx context.Context, group string, ttl time.Duration) codes.Code {
		_, err := p.Promise(ctx, &forestallpb.PromiseRequest{Group: group, Epoch: 7, Ttl: durationpb.New(ttl), Round: 1})
		return status.Code(err)
	}
	for name, c := range map[string]struct {
		from  context.Context
		group string
		ttl   time.Duration
		want  codes.Code
	}{
		"a node of the group":         {member, "db", time.Second, codes.OK},
		"of another group":            {member, "shop", time.Second, codes.PermissionDenied},
		"the host before it":          {before, "db", time.Second, codes.PermissionDenied},
		"another node":                {other, "db", time.Second, codes.PermissionDenied},
		"a server":                    {server, "db", time.Second, codes.PermissionDenied},
		"nobody known":                {t.Context(), "db", time.Second, codes.PermissionDenied},
		"longer than any lease lasts": {member, "db", time.Hour, codes.InvalidArgument},
	} {
		if got := ask(c.from, c.group, c.ttl); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
	if w.given != 1 {
		t.Errorf("the guardian gave its word %d times", w.given)
	}
}

func TestWhereAnAgentListensForOthersAndWhereTheyAskIt(t *testing.T) {
	for _, c := range []struct{ address, peer, listen, told string }{
		{"10.0.0.7", "", ":7600", "10.0.0.7:7600"},
		{"127.0.0.1", "", "127.0.0.1:7600", "127.0.0.1:7600"},
		{"10.0.0.7", "0.0.0.0:99", "0.0.0.0:99", "10.0.0.7:99"},
		{"10.0.0.7", ":99", ":99", "10.0.0.7:99"},
		{"db.example", "10.0.0.7:99", "10.0.0.7:99", "10.0.0.7:99"},
	} {
		listen, told := Config{Address: c.address, Peer: c.peer}.peerAddresses()
		if listen != c.listen || told != c.told {
			t.Errorf("%s, %q: listens on %s and tells %s; want %s and %s", c.address, c.peer, listen, told, c.listen, c.told)
		}
	}
}
