package client

import "github.com/forestall/forestall/api/forestallpb"

// Moves returns the calls that fail over or fail back a whole environment.
func (c *Client) Moves() forestallpb.EnvironmentMovesClient {
	return forestallpb.NewEnvironmentMovesClient(c.conn)
}
