package agent

import "github.com/forestall/forestall/agent/internal/identity"

func (a *Agent) newKeys() *identity.Keys {
	cfg := identity.KeysConfig{
		Config: a.cfg.identity(a.parts.Dial, a.log), Dir: a.home, InstanceID: a.node.InstanceID, Keeper: a.keeper, KnownServers: a.servers,
	}
	if a.gossip != nil {
		cfg.SetGossipKeys = a.gossip.SetKeys
	}
	return identity.NewKeys(cfg)
}
