package peers

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// crossSiteName is the TLS server name with which the agents of a federation dial each other.
const crossSiteName = "federation.forestall"

func (cfg Config) federated() bool { return len(cfg.Assignment().Message().GetFederationCa()) > 0 }

// verify accepts the agents of all datacenters. Their clusters may have the same name, so callers identify them by key.
func (cfg Config) verify(id tlsx.Identity, leaf *x509.Certificate) error {
	own, err := cfg.Keeper.TrustBundle()
	if err != nil {
		cfg.Log.Warn("cannot read the CA certificates", "err", err)
	}
	if id.Role != tlsx.RoleAgent {
		return fmt.Errorf("unexpected peer %s", id)
	}
	return tlsx.VerifyPeer(leaf, own+string(cfg.Assignment().Message().GetFederationCa()))
}

// serverTLS accepts the agents of this cluster, and those of federated ones.
func (cfg Config) serverTLS() *tls.Config {
	c := cfg.Keeper.ServerConfig("h2")
	local := c.GetConfigForClient
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.ServerName != crossSiteName {
			return local(hello)
		}
		return tlsx.FederationConfig(cfg.Keeper.Certificate, cfg.verify, "h2"), nil
	}
	return c
}

func (cfg Config) clientTLS(m lease.Member) *tls.Config {
	if !cfg.federated() || m.Key == "" {
		return cfg.Keeper.AgentConfig(string(m.Node), m.Key, "h2")
	}
	c := tlsx.FederationConfig(cfg.Keeper.Certificate, func(id tlsx.Identity, leaf *x509.Certificate) error {
		if id.Name != string(m.Node) || tlsx.KeyID(leaf) != m.Key {
			return fmt.Errorf("unexpected peer %s", id)
		}
		return cfg.verify(id, leaf)
	}, "h2")
	c.ServerName = crossSiteName
	return c
}

// crossSiteCaller returns the node and key of an agent that serverTLS has verified.
func crossSiteCaller(cs tls.ConnectionState) (forestall.NodeID, string, error) {
	id, err := tlsx.CertificateIdentity(cs.PeerCertificates[0])
	return forestall.NodeID(id.Name), tlsx.KeyID(cs.PeerCertificates[0]), err
}
