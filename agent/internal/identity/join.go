package identity

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
)

// Enroll is like Establish for an agent that is not started afterwards. It returns the node's
// environment.
func Enroll(ctx context.Context, dataDir string, cfg Config) (_ forestall.EnvironmentID, err error) {
	dir := datadir.At(dataDir)
	joining := !tlsx.HasIdentity(dir.Path("tls"))
	if joining { // otherwise a running agent may hold the lock
		if dir, err = datadir.Open(dataDir); err != nil {
			return "", err
		}
		defer func() { err = errors.Join(err, dir.Close()) }()
	}
	n, err := loadOrCreate(dir, cfg)
	if err != nil {
		return "", err
	}
	isNew := n.Cluster == ""
	_, err = loadCertificate(ctx, dir, cfg, &n)
	if err != nil && joining && (!retryable(err) || tlsx.HasIdentity(dir.Path("tls"))) {
		// The node name or the token's role was wrong. Remove the files that would block another
		// attempt to join.
		if err = errors.Join(err, os.RemoveAll(dir.Path("tls"))); isNew {
			err = errors.Join(err, os.Remove(dir.Path(File)), os.RemoveAll(dir.Path(SafeDefaultsFile)))
		}
	}
	return n.Environment, err
}

// join sends the token to each server in turn until one responds. The private key is generated
// here and never leaves the node. Retrying after a lost response is safe, because the token
// stays valid for the node that used it.
func join(ctx context.Context, dir datadir.Dir, cfg Config, n *Node) error {
	text, err := cfg.Token()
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
	var foreignCA atomic.Pointer[error] // set if the latest server's certificate is not from the token's CA
	verify := pinned.VerifyConnection
	pinned.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs) // gRPC would return only the error's text
		if err != nil {
			foreignCA.Store(&err)
		}
		return err
	}
	for try := 0; ; try++ {
		foreign := 0
		for _, server := range cfg.Servers {
			foreignCA.Store(nil)
			reply, err := enroll(ctx, server, pinned, cfg.Dial, request)
			if foreignCA.Load() != nil {
				foreign++
			}
			if err == nil {
				return saveEnrollment(dir, cfg, n, keyPEM, reply)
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
			cfg.Log.Warn("cannot join yet; trying the next server", "peer", server, "err", err)
		}
		if foreign == len(cfg.Servers) { // all servers belong to another cluster, so retrying is useless
			return fmt.Errorf("join the cluster through %s: %w", strings.Join(cfg.Servers, ", "), *foreignCA.Load())
		}
		if err := conns.Reconnect.Wait(ctx, try); err != nil {
			return fmt.Errorf("join the cluster: %w", err)
		}
	}
}

// retryable reports whether another server, or a later attempt, may succeed.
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
	defer conn.Close()
	reply, err := forestallpb.NewEnrollmentClient(conn).Enroll(ctx, request)
	return reply, convert.FromError(err)
}

func saveEnrollment(dir datadir.Dir, cfg Config, n *Node, keyPEM []byte, reply *forestallpb.EnrollResponse) error {
	if cfg.Environment != "" && reply.GetEnvironment() != "" && reply.GetEnvironment() != string(cfg.Environment) {
		return fmt.Errorf("the join token is for environment %q, but the configuration says %q", reply.GetEnvironment(), cfg.Environment)
	}
	n.Cluster, n.Gossip = reply.GetCluster(), reply.GetGossip()
	n.Environment = forestall.EnvironmentID(reply.GetEnvironment())
	if len(reply.GetGossipKey()) > 0 {
		if err := gossip.SaveKey(dir.Path("tls"), reply.GetGossipKey()); err != nil {
			return err
		}
	}
	if err := dir.WriteJSON(File, n); err != nil {
		return err
	}
	return tlsx.SaveIdentity(dir.Path("tls"), reply.GetCa(), reply.GetCertificate(), keyPEM) // node.crt is written last: without it, the node joins again
}
