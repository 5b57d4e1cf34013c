// Package specdiff compares group specs and reports whether a spec is in effect.
//
// Every spec field is classified by how a change to it reaches a running group. The
// API uses the classification to preview a change and to refuse one that cannot be
// applied. Drivers decide which changes are actually pending on a given resource.
package specdiff

import (
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Effect describes how a change to a field reaches a running group.
type Effect string

// The ways in which a change to a spec field takes effect.
const (
	// Live fields are read each time they are used.
	Live Effect = "live"
	// Reload fields are applied to running resources by their agents. The driver reports
	// individual values that need a restart.
	Reload Effect = "reload"
	// Restart fields are pending on a running resource until it restarts.
	Restart Effect = "restart"
	// Rollout replaces Restart for a service whose instances are replaced without a further command.
	Rollout Effect = "rollout"
	// Replace fields apply to new resources. Existing ones that differ are reported.
	Replace Effect = "replace"
	// Immutable fields cannot change while the group has resources.
	Immutable Effect = "immutable"
)

// fields classifies every field of forestall.GroupSpec by its YAML path, without list
// indexes and map keys. TestEveryFieldIsClassified fails if a field is missing.
// Each driver classifies its own section in package forestall.
var fields = withDriverFields(map[Effect]string{
	Immutable: "schema id driver writer_policy",
	Replace:   "home hosts standbys.hosts standbys.environment standbys.tier",
	Restart:   "instances", // raising it is live
	Live: `
		kind workload max_instances state scratch_data confined depends_on priority caller_timeout start_timeout
		metrics.path metrics.port metrics.scheme metrics.tls metrics.requests metrics.errors metrics.latency
		metrics.limits.metric metrics.limits.limit

		monitoring.prometheus monitoring.signals monitoring.alerts monitoring.alert_sender

		probes.name probes.type probes.http probes.command probes.interval probes.timeout
		probes.vantage probes.options probes.expect

		listen.address listen.nodes listen.hold_for listen.hold_max listen.protocol
		listen.tls listen.pass_file listen.balance listen.answer_within listen.hedge_after
		listen.start_rate listen.prefer listen.trusted_proxies listen.hosts listen.affinity listen.proxy_protocol
		listen.paths listen.redirect_from listen.cert_file listen.key_file listen.backend_tls listen.backend_ca_file
		listen.read_only.address listen.read_only.max_lag listen.read_only.fallback role_checks.address

		standbys.when.score standbys.when.kind standbys.when.always standbys.size
		standbys.count standbys.minimum.requests_per_second standbys.minimum.availability
		standbys.hourly_cost standbys.optimize standbys.max_count standbys.requests_per_second
		standbys.priority standbys.no_promotion standbys.no_sync standbys.delay

		remedies.signal remedies.command remedies.timeout remedies.os_user

		policy.prediction policy.autonomy policy.autonomy_for policy.horizon
		policy.preprovision policy.activate policy.clear policy.suspicion policy.hold_down
		policy.cool_down policy.margin policy.on_failure policy.on_control_loss
		policy.canary policy.ramp policy.drain_timeout policy.min_keep policy.spend_limit
		policy.failback policy.drill_age policy.benefit policy.windows policy.maintenance`,
})

func withDriverFields(fields map[Effect]string) map[Effect]string {
	for _, section := range forestall.DriverSections() {
		c := section.Changes
		for effect, paths := range map[Effect][]string{
			Live: slices.Concat(c.Live, c.RemoveOnly), Reload: c.Reload, Restart: c.Restart, Replace: c.Replace, Immutable: c.Immutable,
		} {
			for _, path := range paths {
				fields[effect] += " " + section.Name + "." + path
			}
		}
	}
	return fields
}

// removeOnly holds the paths of the live fields that can be removed, but not set or changed.
var removeOnly = func() map[string]bool {
	paths := map[string]bool{}
	for _, section := range forestall.DriverSections() {
		for _, path := range section.Changes.RemoveOnly {
			paths[section.Name+"."+path] = true
		}
	}
	return paths
}()

var effects = func() map[string]Effect {
	byPath := map[string]Effect{}
	for effect, paths := range fields {
		for path := range strings.FieldsSeq(paths) {
			byPath[path] = effect
		}
	}
	return byPath
}()
