// Package specdiff compares group specs and reports whether a spec is in effect.
//
// Every spec field is classified by how a change to it reaches a running group. The
// API uses the classification to preview a change and to refuse one that cannot be
// applied. Drivers decide which changes are actually pending on a given resource.
package specdiff

import "strings"

// Effect describes how a change to a field reaches a running group.
type Effect string

// The effects.
const (
	// Live fields are read each time they are used.
	Live Effect = "live"
	// Reload fields are applied to running resources by their agents. The driver reports
	// individual values that need a restart.
	Reload Effect = "reload"
	// Restart fields are pending on a running resource until it restarts.
	Restart Effect = "restart"
	// Replace fields apply to new resources. Existing ones that differ are reported.
	Replace Effect = "replace"
	// Immutable fields cannot change while the group has resources.
	Immutable Effect = "immutable"
)

// fields classifies every field of forestall.GroupSpec by its YAML path, without list
// indexes and map keys. TestEveryFieldIsClassified fails if a field is missing.
var fields = map[Effect]string{
	Immutable: `
		schema id driver writer_policy libvirt.uri libvirt.storage libvirt.port
		postgres.os_user postgres.user redis.os_user`,

	Replace: `home process.artifact standbys.environment standbys.tier
		libvirt.image libvirt.template libvirt.pool libvirt.disk
		libvirt.sizes libvirt.warm libvirt.user_data libvirt.network_config libvirt.addresses`,

	// Raising instances is live.
	Restart: `
		instances
		libvirt.cpus libvirt.memory
		process.command process.env process.env_file process.port
		process.limits.memory process.limits.disk process.limits.open_files
		process.os_user postgres.bin_dir postgres.port redis.server redis.port`,

	Reload: `
		postgres.password_file postgres.password_command postgres.sslmode postgres.tls
		postgres.settings postgres.hba postgres.max_slot_wal
		redis.password_file redis.client_password_file redis.settings
		redis.users.name redis.users.password_file redis.users.rules`,

	Live: `
		kind workload confined depends_on priority caller_timeout

		process.log process.log_max_size process.stop_grace process.data_subdir
		process.ready process.drain process.serve

		postgres.copy_rate postgres.backup_hook postgres.max_lag postgres.ready_query
		postgres.long_transactions postgres.drain_for postgres.stop_grace
		postgres.sync postgres.sync_policy postgres.veto
		postgres.adopt postgres.adopt_replicas postgres.adopt_async

		libvirt.adopt libvirt.guest_node libvirt.stop_grace libvirt.migration

		redis.max_lag redis.stop_grace redis.require_sync

		external.endpoints external.activate external.deactivate external.os_user external.snmp
		systemd.units systemd.standby_tier

		metrics.path metrics.requests metrics.errors metrics.latency
		metrics.limits.metric metrics.limits.limit

		monitoring.prometheus monitoring.signals monitoring.alerts monitoring.alert_sender

		probes.name probes.type probes.http probes.command probes.interval probes.timeout
		probes.vantage probes.options probes.expect

		listen.address listen.nodes listen.hold_for listen.hold_max listen.protocol
		listen.tls listen.pass_file listen.balance listen.answer_within listen.hedge_after
		listen.start_rate listen.prefer listen.trusted_proxies
		listen.cert_file listen.key_file listen.backend_tls listen.backend_ca_file

		standbys.when.score standbys.when.kind standbys.when.always standbys.size
		standbys.count standbys.minimum.requests_per_second standbys.minimum.availability
		standbys.hourly_cost standbys.optimize standbys.max_count standbys.requests_per_second

		remedies.signal remedies.command remedies.timeout remedies.os_user

		policy.prediction policy.autonomy policy.autonomy_for policy.horizon
		policy.preprovision policy.activate policy.clear policy.suspicion policy.hold_down
		policy.cool_down policy.margin policy.on_failure policy.on_control_loss
		policy.canary policy.ramp policy.drain_timeout policy.min_keep policy.spend_limit
		policy.failback policy.drill_age policy.benefit policy.windows policy.maintenance`,
}

var effects = func() map[string]Effect {
	byPath := map[string]Effect{}
	for effect, paths := range fields {
		for path := range strings.FieldsSeq(paths) {
			byPath[path] = effect
		}
	}
	return byPath
}()
