package forestall

import "slices"

// AgentFeatureVersion is the cluster feature version whose spec fields this release's agents
// implement. Agents before version 6 report 0.
const AgentFeatureVersion = 8

// feature is a part of a group spec that earlier releases do not know.
type feature struct {
	version uint32 // the cluster feature version that introduced it
	needs   audience
	field   string
	used    func(GroupSpec) bool
}

// audience is the set of components that must support a feature.
type audience int

const (
	servers    audience = 1 << iota // older ones cannot read the spec
	onHosts                         // an older agent would create the wrong resource
	whenProbed                      // an older agent could not connect to the resource

	agents  = servers | onHosts
	probers = agents | whenProbed
)

func always(GroupSpec) bool { return true }

// specFeatures lists the features outside the drivers' sections; see driverEntry.features for those.
var specFeatures = []feature{
	{4, servers, "probes.options and probes.expect", func(s GroupSpec) bool {
		return slices.ContainsFunc(s.Probes, func(p ProbeSpec) bool { return len(p.Options)+len(p.Expect) > 0 })
	}},
	{4, servers, "load balancing", inListen(func(l *ListenSpec) bool {
		return l.Balance != "" || l.AnswerWithin != 0 || l.Prefer != "" || l.HedgeAfter != 0 || l.StartRate != 0
	})},
	{4, servers, "canary analysis", func(s GroupSpec) bool { return s.Policy.Ramp.MaxLatency != 0 || s.Policy.Canary.WarmUp != 0 }},

	{5, servers, "monitoring", func(s GroupSpec) bool { return s.Monitoring != nil }},
	{5, servers, "listen.trusted_proxies and TLS termination", inListen(func(l *ListenSpec) bool {
		return len(l.TrustedProxies) > 0 || l.TLS == TLSTerminate || l.CertFile+l.KeyFile+l.BackendTLS+l.BackendCAFile != ""
	})},
	{5, servers, "standby capacity", GroupSpec.UsesCapacityOptions},
	{5, servers, "policy.autonomy_for.migrate", func(s GroupSpec) bool { return s.Policy.AutonomyFor[Migrate] != "" }},

	{6, servers, "remedies", func(s GroupSpec) bool {
		_, hasAutonomy := s.Policy.AutonomyFor[Remedy]
		return len(s.Remedies) > 0 || hasAutonomy
	}},
	{6, servers, "topologies", GroupSpec.UsesTopologyOptions},
	{6, servers, "confined, priority and start_timeout", func(s GroupSpec) bool { return s.Confined || s.Priority != 0 || s.StartTimeout != 0 }},
	{6, servers, "listen.read_only and role_checks", GroupSpec.PublishesCopies},
	{6, servers, "shared listeners", inListen(func(l *ListenSpec) bool { return l.UnsupportedField(0) != "" })},
	{6, servers, "monitoring.prometheus without a query", func(s GroupSpec) bool {
		m := s.Monitoring
		return m != nil && m.Prometheus != "" && !slices.ContainsFunc(m.Signals, func(s MonitoringSignal) bool { return s.Query != "" })
	}},
	{6, probers, "listen.proxy_protocol", func(s GroupSpec) bool { return s.ProxyProtocol() != "" }},
	{6, onHosts | whenProbed, "workers without a port", GroupSpec.IsWorker},
	{6, agents, "standbys.delay", GroupSpec.Delayed},

	{7, servers, "state", func(s GroupSpec) bool { return s.State != "" }},
	{7, probers, "a list or range of HTTP status codes", GroupSpec.listsStatuses},
	{7, servers, "HTTP/2, paths and redirects", inListen(func(l *ListenSpec) bool { return l.UnsupportedField(6) != "" })},

	{8, servers, "max_instances", func(s GroupSpec) bool { return s.MaxInstances != 0 }},
	{8, probers, "generated secrets", usesSecrets},
	{8, probers, "the HTTP probe OPTIONS *", GroupSpec.asksServers},
	{8, probers, "the probe option token_file", func(s GroupSpec) bool {
		return slices.ContainsFunc(s.Probes, func(p ProbeSpec) bool { return p.Options["token_file"] != "" })
	}},
	{8, servers, "scratch_data", func(s GroupSpec) bool { return s.ScratchData }},
	{8, agents, "metrics.port and metrics.scheme", func(s GroupSpec) bool { return s.Metrics.Port != 0 || s.Metrics.Scheme != "" }},
	{8, probers, "a worker with metrics.port", func(s GroupSpec) bool { return s.Metrics.Port != 0 && s.IsWorker() }},
}

func inListen(used func(*ListenSpec) bool) func(GroupSpec) bool {
	return func(s GroupSpec) bool { return s.Listen != nil && used(s.Listen) }
}

// newestFeature returns the newest feature above a version that s uses and that the components must support.
// Its version is 0 if there is none.
func (s GroupSpec) newestFeature(components audience, above uint32) (newest feature) {
	search := func(all []feature) {
		for _, f := range all {
			if f.needs&components != 0 && f.version > max(above, newest.version) && f.used(s) {
				newest = f
			}
		}
	}
	for _, d := range driverTable {
		if d.present(s) {
			search(d.features)
		}
	}
	search(specFeatures)
	return newest
}

// FeatureVersion returns the cluster feature version that s requires, or 0 if any will do.
func (s GroupSpec) FeatureVersion() uint32 { return s.newestFeature(servers, 0).version }

// UnsupportedField returns a field of s that an agent with the given feature version would
// ignore, and thereby create the wrong resource. It returns "" if there is none.
func (s GroupSpec) UnsupportedField(agentVersion uint32) string {
	return s.newestFeature(onHosts, agentVersion).field
}

// CanBeProbedBy reports whether an agent with the given feature version can connect to the
// group's resources.
func (s GroupSpec) CanBeProbedBy(agentVersion uint32) bool {
	return s.newestFeature(whenProbed, agentVersion).version == 0
}

// UnsupportedField returns a field of l that a router with the given feature version would
// ignore, and thereby misroute clients. It returns "" if there is none. l may be nil.
func (l *ListenSpec) UnsupportedField(agentVersion uint32) string {
	switch {
	case l == nil || agentVersion >= 7:
		return ""
	case l.Protocol == ProtocolHTTP2 || l.Protocol == ProtocolGRPC:
		return "listen.protocol: " + l.Protocol
	case len(l.Paths) > 0:
		return "listen.paths"
	case l.RedirectFrom != "":
		return "listen.redirect_from"
	case agentVersion == 6:
		return ""
	case len(l.Hosts) > 0:
		return "listen.hosts"
	case l.ProxyProtocol != "":
		return "listen.proxy_protocol"
	case l.Affinity != "":
		return "listen.affinity"
	case len(l.TrustedProxies) > 0 && l.Protocol != ProtocolHTTP:
		return "listen.trusted_proxies"
	}
	return ""
}

// UsesCapacityOptions reports whether the spec has a standby setting that requires cluster
// feature version 5.
func (s GroupSpec) UsesCapacityOptions() bool {
	return slices.ContainsFunc(s.Standbys, func(r StandbyRule) bool {
		return r.Optimize || r.MaxCount != 0 || r.RequestsPerSecond != 0 || r.Size != "" || r.Minimum.RequestsPerSecond != 0
	})
}

// UsesCapacityOptions reports whether e has a setting that requires cluster feature
// version 5.
func (e Environment) UsesCapacityOptions() bool {
	return e.Provider != nil || e.SpendLimit != 0 || e.WarmHourlyCost != 0 || e.ColdHourlyCost != 0
}
