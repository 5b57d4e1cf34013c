// Package identity manages a node's identity and credentials. It joins the cluster with a
// token, renews the node's certificate, and installs rotated CAs and gossip keys.
package identity

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// File is the name of the file in the data directory that holds the Node.
const File = "node.json"

// SafeDefaultsFile exists unless the node joined before 0.6.0 and still has the allow lists' former defaults.
const SafeDefaultsFile = "safe-defaults"

// Config describes the node that joins a cluster.
type Config struct {
	Node        forestall.NodeID
	Environment forestall.EnvironmentID // optional; must match the token's
	Address     string
	Slots       int
	Servers     []string               // tried in this order when joining
	Token       func() (string, error) // returns the join token
	Dial        conns.Dialer
	Log         *slog.Logger
}

// Establish returns the identity and certificate that are stored in dir. A node that has no
// certificate joins the cluster first, which blocks until a server responds.
func Establish(ctx context.Context, dir datadir.Dir, cfg Config) (Node, *tlsx.Keeper, error) {
	n, err := loadOrCreate(dir, cfg)
	if err != nil {
		return n, nil, err
	}
	keeper, err := loadCertificate(ctx, dir, cfg, &n)
	return n, keeper, err
}

// Node is the content of File. A directory that belongs to another node or cluster is
// rejected, not taken over.
type Node struct {
	Node        forestall.NodeID        `json:"node"`
	InstanceID  string                  `json:"instance_id"`
	Cluster     string                  `json:"cluster,omitempty"` // empty until joined
	Environment forestall.EnvironmentID `json:"environment,omitempty"`
	Gossip      []string                `json:"gossip,omitempty"` // addresses to join
	CAs         []string                `json:"cas,omitempty"`    // fingerprints of the cluster's earlier CAs
}

// loadOrCreate reads the node's identity. At the first start, it creates one with a random
// instance ID.
func loadOrCreate(dir datadir.Dir, cfg Config) (Node, error) {
	var n Node
	data, err := os.ReadFile(dir.Path(File))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if tlsx.HasIdentity(dir.Path("tls")) {
			return n, fmt.Errorf("data directory %s has a certificate but no node.json: restore the file, or join again with another data_dir, because this one has the workloads' data", dir.Root())
		}
		n = Node{Node: cfg.Node, InstanceID: rand.Text(), Environment: cfg.Environment}
		return n, errors.Join(durable.WriteFile(dir.Path(SafeDefaultsFile), nil, 0o600), dir.WriteJSON(File, n))
	case err != nil:
		return n, fmt.Errorf("read the node's identity: %w", err)
	}
	if data, err = durable.Unseal(data); err == nil {
		err = json.Unmarshal(data, &n)
	}
	if err != nil {
		return n, fmt.Errorf("read %s: %w: restore it, or join again with another data_dir, because this one has the workloads' data", dir.Path(File), err)
	}
	if n.Node != cfg.Node {
		return n, renamed(dir.Root(), n.Node, cfg.Node)
	}
	return n, nil
}

func renamed(dir string, was, now forestall.NodeID) error {
	return fmt.Errorf("data directory %s belongs to node %s, but node is %s; keep node: %[2]s, which need not match the host's name; "+
		"another directory would abandon this node's data, and is right only for a second agent", dir, was, now)
}

// CheckName returns an error if the data directory at root is readable, and belongs to another node.
func CheckName(root string, node forestall.NodeID) error {
	var n Node
	if datadir.ReadJSON(filepath.Join(root, File), &n) == nil && n.Node != node {
		return renamed(root, n.Node, node)
	}
	return nil
}

// loadCertificate returns the node's certificate. If there is none, it joins the cluster
// first.
func loadCertificate(ctx context.Context, dir datadir.Dir, cfg Config, n *Node) (*tlsx.Keeper, error) {
	if !tlsx.HasIdentity(dir.Path("tls")) {
		if err := join(ctx, dir, cfg, n); err != nil {
			return nil, err
		}
	} else if text, err := cfg.Token(); err == nil {
		if err := checkTokenCluster(dir, text, n.CAs); err != nil {
			return nil, err
		}
	}
	keeper, err := tlsx.Load(dir.Path("tls"), cfg.Log)
	if err != nil {
		return nil, err
	}
	id := keeper.Identity()
	switch end := keeper.Certificate().Leaf.NotAfter; {
	case time.Now().After(end):
		return nil, fmt.Errorf("the certificate in %s expired at %s: remove that directory and join again with a new token (forestall token create --role agent)", dir.Path("tls"), end.Format(time.RFC3339))
	case id.Role != tlsx.RoleAgent || id.Name != string(n.Node):
		return nil, fmt.Errorf("the certificate in %s belongs to %s, not to agent %s", dir.Path("tls"), id, n.Node)
	case n.Cluster != "" && id.Cluster != n.Cluster:
		return nil, fmt.Errorf("the certificate in %s belongs to cluster %s, but the node joined %s", dir.Path("tls"), id.Cluster, n.Cluster)
	}
	n.Cluster = id.Cluster
	return keeper, nil
}

// checkTokenCluster rejects a join token of another cluster than the one that the node has
// joined. Such a token is a configuration error, and would otherwise be ignored silently.
func checkTokenCluster(dir datadir.Dir, text string, earlier []string) error {
	t, err := tlsx.ParseToken(text)
	if err != nil {
		return err
	}
	ca, err := os.ReadFile(dir.Path("tls", "ca.crt"))
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	if _, err := tlsx.CAHash(ca); err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	} else if !slices.Contains(append(tlsx.Fingerprints(ca), earlier...), t.CAHash) {
		return fmt.Errorf("the join token is for another cluster: remove the token to stay in the current cluster, or use another data_dir to join the other one")
	}
	return nil
}
