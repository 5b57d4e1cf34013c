package client

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/forestall/forestall/api/forestallpb"
)

// InDatacenter returns a context whose calls are forwarded to the named datacenter. The name
// "federation" selects the log of the cross-site groups.
func InDatacenter(ctx context.Context, name string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "forestall-datacenter", name)
}

// Federation returns the calls that manage a federation.
func (c *Client) Federation() forestallpb.FederationClient {
	return forestallpb.NewFederationClient(c.conn)
}
