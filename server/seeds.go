package server

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/internal/peers"
)

// withSeeds fills an empty join list with the other servers in gossip's member cache.
// The server that bootstrapped a cluster has no join list, but needs one to rejoin
// under a new ID.
func (c Config) withSeeds() Config {
	if len(c.Join) > 0 {
		return c
	}
	for _, generation := range []Config{c, c.present()} {
		for _, m := range gossip.Cached(filepath.Join(generation.DataDir, "serf")) {
			if strings.HasPrefix(m.Name, peers.ServerName("")) && m.Name != peers.ServerName(generation.ID) && !slices.Contains(c.Join, m.Address) {
				c.Join = append(c.Join, m.Address)
			}
		}
	}
	return c
}
