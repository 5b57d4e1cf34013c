package trust

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// JoinConfig describes a server that joins a running cluster.
type JoinConfig struct {
	ID        forestall.ServerID
	Dir       string // directory for its keys
	Address   string
	JoinToken string
	Servers   []string
}

// Join obtains a server's certificate, the CA and the gossip key, unless it has a certificate.
func Join(ctx context.Context, cfg JoinConfig, options ...grpc.DialOption) error {
	dir := cfg.Dir
	if cfg.JoinToken == "" || tlsx.HasIdentity(dir) {
		return nil
	}
	t, err := tlsx.ParseToken(cfg.JoinToken)
	if err != nil {
		return fmt.Errorf("join_token: %w", err)
	}
	key, req, err := tlsx.NewRequest(tlsx.Identity{Role: tlsx.RoleServer, Name: string(cfg.ID)})
	if err != nil {
		return err
	}
	pinned := tlsx.PinnedConfig(t.CAHash, "h2")
	res, err := enroll(ctx, cfg.Servers, pinned, &forestallpb.EnrollRequest{
		Token: cfg.JoinToken, Csr: req, Name: string(cfg.ID), InstanceId: raftlog.RandomID(8), Address: cfg.Address, Version: version.String(),
	}, options)
	if err != nil {
		return fmt.Errorf("join %v: %w", cfg.Servers, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	ca, err := tlsx.ParseCA(res.GetCa(), res.GetCaKey())
	if err != nil {
		return fmt.Errorf("join: not a server token (create one with forestall token create --role server): %w", err)
	}
	if err := ca.Save(dir); err != nil {
		return err
	}
	if err := gossip.SaveKey(dir, res.GetGossipKey()); err != nil {
		return err
	}
	if len(res.GetKeyring()) > 0 {
		ring, err := keyring.Parse(res.GetKeyring())
		if err != nil {
			return err
		}
		if err := ring.Save(dir); err != nil {
			return err
		}
	}
	return tlsx.SaveIdentity(dir, res.GetCa(), res.GetCertificate(), key)
}

// enroll repeats the call for a few seconds while the server that it reaches has no leader.
func enroll(ctx context.Context, servers []string, config *tls.Config, req *forestallpb.EnrollRequest, options []grpc.DialOption) (res *forestallpb.EnrollResponse, err error) {
	c, err := client.Dial(client.Config{Addresses: servers, TLS: config, Options: append([]grpc.DialOption{grpc.WithNoProxy()}, options...)})
	if err != nil {
		return nil, err
	}
	for try := 0; ; try++ { // the client rotates among the servers
		res, err = c.Enrollment.Enroll(ctx, req)
		if leaderless := errors.Is(err, forestall.ErrNoLeader) || errors.Is(err, forestall.ErrNotLeader); !leaderless || try >= 2*len(servers)+10 || !backoff.Sleep(ctx, 300*time.Millisecond) {
			return res, errors.Join(err, c.Close())
		}
	}
}
