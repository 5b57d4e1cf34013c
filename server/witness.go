package server

import (
	"cmp"
	"crypto/rand"
	"errors"
	"os"

	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// A witness is a cluster of one server that has no users or agents. It creates its own CA, and
// joins a federation like any datacenter.

// asWitness fills in the settings that a witness does not need in its file.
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

// initWitness creates the certificates of a witness that has none.
func initWitness(cfg Config) error {
	dir, name := cfg.tlsDir(), string(cfg.ID)
	if tlsx.HasIdentity(dir) {
		return nil
	}
	ca, err := tlsx.NewCA(name)
	if err != nil {
		return err
	}
	key := make([]byte, gossip.KeySize)
	_, err = rand.Read(key)
	if err := errors.Join(err, os.MkdirAll(dir, 0o700), ca.Save(dir), gossip.SaveKey(dir, key)); err != nil {
		return err
	}
	return issue(ca, dir, tlsx.Identity{Cluster: name, Role: tlsx.RoleServer, Name: name}, tlsx.ServerValidity)
}
