package forestall

import (
	"slices"
)

// AgentFeatureVersion is the cluster feature version whose spec fields this release's agents implement.
const AgentFeatureVersion = 9

// feature is a part of a group spec that the previous release does not know.
type feature struct {
	field string
	// onHosts is true if an agent that ignores the field would create the wrong resource.
	onHosts bool
	used    func(GroupSpec) bool
}

// specFeatures lists the features that this release adds. A release empties it (docs/adr/0176).
var specFeatures = []feature{
	{field: "listen.backend_tls", onHosts: true, used: GroupSpec.RoutesToRedisTLS},
	{field: "listen.tls", used: func(s GroupSpec) bool { return s.Listen != nil && s.Listen.TLS == TLSOffer }},
	{field: "process.container.publish", onHosts: true, used: func(s GroupSpec) bool { return s.Process != nil && s.Process.Container.Publish != "" }},
	{field: "metrics.tls", used: func(s GroupSpec) bool { return s.Metrics.TLS != "" }},
	{field: "probes.options.allow_plaintext", used: func(s GroupSpec) bool {
		return slices.ContainsFunc(s.Probes, func(p ProbeSpec) bool { return p.Options["allow_plaintext"] != "" })
	}},
}

// FeatureVersion returns the cluster feature version that s requires, or 0 if that of the previous release will do.
func (s GroupSpec) FeatureVersion() uint32 {
	for _, f := range specFeatures {
		if f.used(s) {
			return AgentFeatureVersion
		}
	}
	return 0
}

// UnsupportedField returns a field of s that an agent with the given feature version would
// ignore, and thereby create the wrong resource. It returns "" if there is none.
func (s GroupSpec) UnsupportedField(agentVersion uint32) string {
	for _, f := range specFeatures {
		if f.onHosts && agentVersion < AgentFeatureVersion && f.used(s) {
			return f.field
		}
	}
	return ""
}
