package agent

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// An agent talks only to the servers of its own datacenter. Their assignment lists the
// cross-site groups under keep, and they relay a second assignment from the federation log
// that fills these groups in (docs/adr/0309).

// received holds the latest assignment from each log.
type received struct {
	local, crossSite atomic.Pointer[forestallpb.Assignment]
}

func (a *Agent) assignCrossSite(m *forestallpb.Assignment) {
	a.received.crossSite.Store(m)
	if local := a.received.local.Load(); local != nil {
		a.assign(local)
	}
}

// withCrossSite completes the local assignment m, and stores the trust bundles of the other
// datacenters for the drivers.
func (a *Agent) withCrossSite(m *forestallpb.Assignment) *forestallpb.Assignment {
	last := a.current.Load().message
	m = overlay(m, a.received.crossSite.Load(), last)
	if ca := m.GetFederationCa(); !bytes.Equal(ca, last.GetFederationCa()) {
		if err := durable.WriteFile(a.home.Path("tls", "federation-ca.crt"), ca, 0o644); err != nil {
			a.log.Error("cannot save the CA certificates of the other datacenters", "err", err)
		}
		a.keys.federationChanged.Store(true)
	}
	return m
}

// overlay returns local with its kept groups replaced by those of crossSite, unless last
// already has a newer version of them.
func overlay(local, crossSite, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(local.GetKeep()) == 0 && len(crossSite.GetFederationCa()) == 0 {
		return local
	}
	kept := func(groups []string) []string {
		return slices.DeleteFunc(slices.Clone(groups), func(g string) bool { return !slices.Contains(local.GetKeep(), g) })
	}
	m := proto.CloneOf(local)
	m.CrossSite, m.FederationCa, m.FederationRevision = kept(last.GetCrossSite()), last.GetFederationCa(), last.GetFederationRevision()
	// Revision 0 comes from the local leader, for a node that is not shared.
	if revision := crossSite.GetRevision(); crossSite == nil || len(m.CrossSite) > 0 && revision != 0 && revision < m.FederationRevision {
		return m
	}
	groups := kept(crossSite.GetCrossSite())
	replaced := func(group string) bool { return slices.Contains(groups, group) }
	m.Resources = slices.DeleteFunc(m.Resources, func(r *forestallpb.AssignedResource) bool { return replaced(r.GetResource().GetGroup()) })
	m.Routes = slices.DeleteFunc(m.Routes, func(r *forestallpb.Route) bool { return replaced(r.GetGroup()) })
	m.Members = slices.DeleteFunc(m.Members, func(x *forestallpb.Member) bool { return replaced(x.GetGroup()) })
	m.Leased, m.Adaptive = slices.DeleteFunc(m.Leased, replaced), slices.DeleteFunc(m.Adaptive, replaced)
	m.Keep = groups
	m = keeping(m, crossSite)
	m.Keep, m.FederationCa, m.FederationRevision = local.GetKeep(), crossSite.GetFederationCa(), crossSite.GetRevision()
	m.CrossSite = slices.Compact(slices.Sorted(slices.Values(append(m.CrossSite, groups...))))
	return m
}

func (a *Agent) isCrossSite(group forestall.GroupID) bool {
	return slices.Contains(a.current.Load().message.GetCrossSite(), string(group))
}

// wanProbeAllowance is added to the timeout of a probe into another datacenter. A database
// probe needs about ten round trips to connect, log in and commit.
const wanProbeAllowance = forestall.Duration(time.Second)

func (a *Assignment) crossSiteEnvironment(r forestall.Resource) forestall.EnvironmentID {
	if slices.Contains(a.message.GetCrossSite(), string(r.Group)) {
		return r.Environment
	}
	return ""
}

func (a *Agent) isRemote(e forestall.EnvironmentID) bool {
	return e != "" && !strings.HasPrefix(string(e), a.node.Cluster+".")
}

// verdictOnly drops the latency forecast of a probe, which across datacenters describes the WAN.
func verdictOnly(all []forestall.Evidence, probe string) []forestall.Evidence {
	return slices.DeleteFunc(all, func(e forestall.Evidence) bool { return e.Signal != "probe."+probe })
}

func (a *Agent) federated() bool { return len(a.current.Load().message.GetFederationCa()) > 0 }

// bundle returns the CAs that may sign the certificates of a cluster's agents.
func (a *Agent) bundle(cluster string) string {
	if cluster != a.keeper.Identity().Cluster {
		return string(a.current.Load().message.GetFederationCa())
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
