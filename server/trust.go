package server

import (
	"context"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/server/internal/trust"
)

// InitTrust creates a new cluster's CA, gossip key and certificates, offline. It
// writes each server's files to dir/<server>, to be copied to its tls_dir, and an
// admin certificate to dir/operator. It never overwrites existing files.
func InitTrust(dir, cluster string, servers []string) error { return trust.Init(dir, cluster, servers) }

// IssueAdmin writes a new certificate for the cluster's initial admin to a new
// directory, using the local server's CA. The server does not need to be running.
func IssueAdmin(cfg Config, dir string) error { return trust.IssueAdmin(cfg.tlsDir(), dir) }

// Join uses the join token to obtain this server's certificate, the CA and the gossip
// key from a running cluster. It does nothing if a certificate exists. options are
// added to the connection's dial options.
func Join(ctx context.Context, cfg Config, options ...grpc.DialOption) error {
	if cfg.Witness {
		return trust.InitWitness(cfg.tlsDir(), string(cfg.ID))
	}
	return trust.Join(ctx, trust.JoinConfig{ID: cfg.ID, Dir: cfg.tlsDir(), Address: cfg.advertise(), JoinToken: cfg.JoinToken, Servers: cfg.Servers}, options...)
}
