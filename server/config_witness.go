package server

import (
	"cmp"

	"github.com/forestall/forestall/internal/net/gossip"
)

// A witness is a cluster of one server that has no users or agents. It creates its own CA, and
// joins a federation like any datacenter.

// asWitness fills in defaults for the settings that a witness server's configuration file may
// omit.
func (c Config) asWitness() Config {
	if c.Witness {
		c.Gossip, c.BootstrapExpect = cmp.Or(c.Gossip, "127.0.0.1:0"), cmp.Or(c.BootstrapExpect, 1)
	}
	return c
}

func (c Config) checkWitness(fault func(field, value, remedy string)) {
	if c.Witness && (c.BootstrapExpect > 1 || len(c.Join) > 0) {
		fault("witness", "true", "remove join and bootstrap_expect; a witness is a single server")
	}
	if c.Witness && gossip.Wildcard(c.advertise()) {
		fault("advertise", c.Advertise, "use the host:port at which the datacenters reach the witness")
	}
}
