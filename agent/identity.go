package agent

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
)

// node is what node.json says. It is written once; a directory that belongs to
// another node or cluster is refused rather than taken over.
type node struct {
	Node        forestall.NodeID        `json:"node"`
	InstanceID  string                  `json:"instance_id"`
	Cluster     string                  `json:"cluster,omitempty"` // empty until joined
	Environment forestall.EnvironmentID `json:"environment,omitempty"`
	Gossip      []string                `json:"gossip,omitempty"` // addresses to join
	CAs         []string                `json:"cas,omitempty"`    // fingerprints of the cluster's earlier CAs
}

// identify says who this node is; the first time it draws an instance id.
func (h home) identify(cfg Config) (node, error) {
	var n node
	data, err := os.ReadFile(h.Path("node.json"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if tlsx.HasIdentity(h.Path("tls")) {
			return n, fmt.Errorf("data directory %s has a certificate but no node.json: restore the file, or start with an empty directory and a new join token", h.Root())
		}
		n = node{Node: cfg.Node, InstanceID: rand.Text(), Environment: cfg.Environment}
		return n, h.WriteJSON("node.json", n)
	case err != nil:
		return n, fmt.Errorf("read the node's identity: %w", err)
	}
	if data, err = durable.Unseal(data); err == nil {
		err = json.Unmarshal(data, &n)
	}
	if err != nil {
		return n, fmt.Errorf("read %s: %w: restore it, or start with an empty data directory and a new join token", h.Path("node.json"), err)
	}
	if n.Node != cfg.Node {
		return n, fmt.Errorf("data directory %s belongs to node %q, this is %q: give each node a directory of its own", h.Root(), n.Node, cfg.Node)
	}
	return n, nil
}

// trust returns the node's certificate, joining the cluster first where it has
// none.
func (h home) trust(ctx context.Context, cfg Config, n *node, dial conns.Dialer, log *slog.Logger) (*tlsx.Keeper, error) {
	if !tlsx.HasIdentity(h.Path("tls")) {
		if err := h.join(ctx, cfg, n, dial, log); err != nil {
			return nil, err
		}
	} else if text, err := cfg.token(); err == nil {
		if err := h.sameCluster(text, n.CAs); err != nil {
			return nil, err
		}
	}
	keeper, err := tlsx.Load(h.Path("tls"), log)
	if err != nil {
		return nil, err
	}
	id := keeper.Identity()
	switch end := keeper.Certificate().Leaf.NotAfter; {
	case time.Now().After(end):
		return nil, fmt.Errorf("the certificate in %s expired at %s: remove that directory and join again with a new token (forestall token create --role agent)", h.Path("tls"), end.Format(time.RFC3339))
	case id.Role != tlsx.RoleAgent || id.Name != string(n.Node):
		return nil, fmt.Errorf("the certificate in %s belongs to %s, not to agent %s", h.Path("tls"), id, n.Node)
	case n.Cluster != "" && id.Cluster != n.Cluster:
		return nil, fmt.Errorf("the certificate in %s belongs to cluster %s, but the node joined %s", h.Path("tls"), id.Cluster, n.Cluster)
	}
	n.Cluster = id.Cluster
	return keeper, nil
}

// sameCluster refuses a token of another cluster than the one already joined:
// that is a mix-up, and the token would silently do nothing.
func (h home) sameCluster(text string, earlier []string) error {
	t, err := tlsx.ParseToken(text)
	if err != nil {
		return err
	}
	ca, err := os.ReadFile(h.Path("tls", "ca.crt"))
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	if _, err := tlsx.CAHash(ca); err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	} else if !slices.Contains(append(tlsx.Fingerprints(ca), earlier...), t.CAHash) {
		return fmt.Errorf("the join token is for another cluster: remove the token to stay in the current cluster, or use an empty data directory to join the other one")
	}
	return nil
}

// join presents the token to the servers in turn until one answers. The key is
// made here and never leaves. Asking again after an answer that was lost is safe:
// the token stays good for the node that used it.
func (h home) join(ctx context.Context, cfg Config, n *node, dial conns.Dialer, log *slog.Logger) error {
	text, err := cfg.token()
	if err != nil {
		return err
	}
	token, err := tlsx.ParseToken(text)
	if err != nil {
		return err
	}
	keyPEM, requestPEM, err := tlsx.NewRequest(tlsx.Identity{Role: tlsx.RoleAgent, Name: string(n.Node)})
	if err != nil {
		return err
	}
	request := &forestallpb.EnrollRequest{
		Token: text, Csr: requestPEM, Name: string(n.Node), InstanceId: n.InstanceID,
		Address: cfg.Address, Slots: int32(cfg.Slots), Version: version.String(),
	}
	pinned := tlsx.PinnedConfig(token.CAHash, "h2")
	var stranger atomic.Pointer[error] // why the server last asked is not of the token's cluster
	verify := pinned.VerifyConnection
	pinned.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs) // gRPC would tell us only its text
		if err != nil {
			stranger.Store(&err)
		}
		return err
	}
	for try := 0; ; try++ {
		strangers := 0
		for _, server := range cfg.Servers {
			stranger.Store(nil)
			reply, err := enroll(ctx, server, pinned, dial, request)
			if stranger.Load() != nil {
				strangers++
			}
			if err == nil {
				return h.joined(cfg, n, keyPEM, reply)
			}
			if ctx.Err() != nil {
				return fmt.Errorf("join the cluster: %w", ctx.Err())
			}
			if errors.Is(err, forestall.ErrPermissionDenied) {
				return fmt.Errorf("join the cluster through %s: %w; create another token: forestall token create --role agent --environment ENVIRONMENT", server, err)
			}
			if !retryable(err) {
				return fmt.Errorf("join the cluster through %s: %w", server, err)
			}
			log.Warn("cannot join yet; trying the next server", "peer", server, "err", err)
		}
		if strangers == len(cfg.Servers) { // no waiting makes them ours
			return fmt.Errorf("join the cluster through %s: %w", strings.Join(cfg.Servers, ", "), *stranger.Load())
		}
		if err := conns.Reconnect.Wait(ctx, try); err != nil {
			return fmt.Errorf("join the cluster: %w", err)
		}
	}
}

// renewal asks the servers in turn for another certificate for the same key. The
// present one, on the connection, says who asks.
func (a *Agent) renewal(ctx context.Context, request []byte) ([]byte, error) {
	var errs []error
	for _, server := range a.servers() {
		reply, err := enroll(ctx, server, a.keeper.ClientConfig("h2"), a.parts.Dial, &forestallpb.EnrollRequest{
			Csr: request, Name: string(a.cfg.Node), InstanceId: a.node.InstanceID,
			Address: a.cfg.Address, Slots: int32(a.cfg.Slots), Version: version.String(),
		})
		if err == nil {
			return reply.GetCertificate(), nil
		}
		errs = append(errs, fmt.Errorf("renew the certificate through %s: %w", server, err))
	}
	return nil, errors.Join(errs...)
}

// retryable reports whether another server, or another moment, may say yes.
func retryable(err error) bool {
	for _, final := range []error{
		forestall.ErrInvalid, forestall.ErrPermissionDenied, forestall.ErrUnknown, forestall.ErrExists,
		forestall.ErrRefused, forestall.ErrConflict,
	} {
		if errors.Is(err, final) {
			return false
		}
	}
	return true
}

func enroll(ctx context.Context, server string, trust *tls.Config, dial conns.Dialer, request *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	conn, err := conns.Connect(server, trust, dial)
	if err != nil {
		return nil, err
	}
	defer conn.Close() //nolint:errcheck // the answer is in hand
	reply, err := forestallpb.NewEnrollmentClient(conn).Enroll(ctx, request)
	return reply, convert.FromError(err)
}

func (h home) joined(cfg Config, n *node, keyPEM []byte, reply *forestallpb.EnrollResponse) error {
	if cfg.Environment != "" && reply.GetEnvironment() != "" && reply.GetEnvironment() != string(cfg.Environment) {
		return fmt.Errorf("the join token is for environment %q, but the configuration says %q", reply.GetEnvironment(), cfg.Environment)
	}
	n.Cluster, n.Gossip = reply.GetCluster(), reply.GetGossip()
	n.Environment = forestall.EnvironmentID(reply.GetEnvironment())
	if len(reply.GetGossipKey()) > 0 {
		if err := gossip.SaveKey(h.Path("tls"), reply.GetGossipKey()); err != nil {
			return err
		}
	}
	if err := h.WriteJSON("node.json", n); err != nil {
		return err
	}
	return tlsx.SaveIdentity(h.Path("tls"), reply.GetCa(), reply.GetCertificate(), keyPEM) // node.crt comes last: without it, we join again
}

// home is the data directory, with the methods for the files in it.
type home struct{ datadir.Dir }

func openHome(dir string) (home, error) {
	d, err := datadir.Open(dir)
	return home{d}, err
}
