package server

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// withSeeds fills an empty join list with the other servers in gossip's member cache.
// The server that bootstrapped a cluster has no join list, but needs one to rejoin
// under a new ID.
func (c Config) withSeeds() Config {
	if len(c.Join) > 0 {
		return c
	}
	for _, generation := range []Config{c, c.present()} {
		cache, _ := os.ReadFile(filepath.Join(generation.DataDir, "serf", "members.snapshot")) // absent before the first start
		for line := range strings.Lines(string(cache)) {
			f := strings.Fields(line)
			if len(f) == 3 && f[0] == "alive:" && strings.HasPrefix(f[1], serverName("")) && f[1] != serverName(generation.ID) && !slices.Contains(c.Join, f[2]) {
				c.Join = append(c.Join, f[2])
			}
		}
	}
	return c
}
