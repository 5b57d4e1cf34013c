package tlsx

import (
	"context"
	"net"

	"google.golang.org/grpc/credentials"
)

// Credentials returns gRPC credentials for dialling servers. Each reconnection uses the
// CAs that are trusted at that time.
func (k *Keeper) Credentials() credentials.TransportCredentials {
	return reloading{credentials.NewTLS(k.ClientConfig("h2")), k}
}

type reloading struct {
	credentials.TransportCredentials
	keeper *Keeper
}

func (r reloading) ClientHandshake(ctx context.Context, authority string, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(ForGRPC(r.keeper.ClientConfig("h2"))).ClientHandshake(ctx, authority, c)
}

func (r reloading) Clone() credentials.TransportCredentials { return r }
