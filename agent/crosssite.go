package agent

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// wanProbeAllowance is added to the timeout of a probe into another datacenter. A database
// probe needs about ten round trips to connect, log in and commit.
const wanProbeAllowance = forestall.Duration(time.Second)

func (a *Agent) isRemote(e forestall.EnvironmentID) bool {
	return e != "" && !strings.HasPrefix(string(e), a.node.Cluster+".")
}

// verdictOnly drops the latency forecast of a probe, which across datacenters describes the WAN.
func verdictOnly(all []forestall.Evidence, probe string) []forestall.Evidence {
	return slices.DeleteFunc(all, func(e forestall.Evidence) bool { return e.Signal != "probe."+probe })
}

func (a *Agent) federated() bool { return len(a.assignments.Current().Message().GetFederationCa()) > 0 }

// bundle returns the CAs that may sign the certificates of a cluster's agents.
func (a *Agent) bundle(cluster string) string {
	if cluster != a.keeper.Identity().Cluster {
		return string(a.assignments.Current().Message().GetFederationCa())
	}
	own, err := a.keeper.TrustBundle()
	if err != nil {
		a.log.Warn("cannot read the CA certificates", "err", err)
	}
	return own
}

// peerServerTLS accepts the agents of this cluster, and those of federated ones.
func (a *Agent) peerServerTLS() *tls.Config {
	c := a.keeper.ServerConfig("h2")
	local := c.GetConfigForClient
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if hello.ServerName != crossSiteName {
			return local(hello)
		}
		return tlsx.FederationConfig(a.keeper.Certificate, a.bundle, func(id tlsx.Identity, _ *x509.Certificate) bool { return id.Role == tlsx.RoleAgent }, "h2"), nil
	}
	return c
}

// crossSiteName is the TLS server name with which the agents of a federation dial each other.
const crossSiteName = "federation.forestall"

func (a *Agent) peerClientTLS(m lease.Member) *tls.Config {
	if !a.federated() || m.Key == "" {
		return a.keeper.AgentConfig(string(m.Node), m.Key, "h2")
	}
	c := tlsx.FederationConfig(a.keeper.Certificate, a.bundle, func(id tlsx.Identity, leaf *x509.Certificate) bool {
		return id.Role == tlsx.RoleAgent && id.Name == string(m.Node) && tlsx.KeyID(leaf) == m.Key
	}, "h2")
	c.ServerName = crossSiteName
	return c
}

// crossSiteCaller returns the node and key of an agent that peerServerTLS has verified.
func crossSiteCaller(cs tls.ConnectionState) (forestall.NodeID, string, error) {
	id, err := tlsx.CertificateIdentity(cs.PeerCertificates[0])
	return forestall.NodeID(id.Name), tlsx.KeyID(cs.PeerCertificates[0]), err
}
