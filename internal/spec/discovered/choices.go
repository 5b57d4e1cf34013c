package discovered

import (
	"fmt"
	"maps"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Some keys decide whether a group's traffic is protected. The leader writes their safe value into the spec of a new
// group. A stored spec without them is therefore from an earlier release, and keeps working as it did.

// choice is such a key.
type choice struct {
	// open reports whether the key matters for a spec, and is not set.
	open func(forestall.GroupSpec) bool
	// safe reports whether it has the safe value, which set gives it.
	safe func(forestall.GroupSpec) bool
	set  func(*forestall.GroupSpec)
	// recent is true if the previous release does not know the safe value.
	recent bool
	// problem is empty if the leader finds out by itself whether the safe value would break something.
	problem string
}

// tlsOnlyRules admit unencrypted clients only on loopback.
var tlsOnlyRules = []string{"hostssl all all all scram-sha-256", "host all all 127.0.0.0/8 scram-sha-256", "host all all ::1/128 scram-sha-256"}

const requireTLS = "require_secure_transport"

var choices = []choice{
	{
		open: forestall.GroupSpec.OffersTLS,
		safe: func(s forestall.GroupSpec) bool { return s.Listen != nil && s.Listen.TLS == forestall.TLSTerminate },
		set:  func(s *forestall.GroupSpec) { *s = WithRequiredTLS(*s) },
	}, {
		open: OmitsRedisBackendTLS, safe: forestall.GroupSpec.RoutesToRedisTLS, recent: true,
		set: func(s *forestall.GroupSpec) { *s = WithRedisBackendTLS(*s) },
	}, {
		open: OmitsMigrationTLS, safe: func(s forestall.GroupSpec) bool { return s.Libvirt != nil && s.Libvirt.Migration.Encrypts() }, recent: true,
		set: func(s *forestall.GroupSpec) { *s = WithMigrationTLS(*s) },
	}, {
		open: func(s forestall.GroupSpec) bool {
			p := s.Postgres
			return p != nil && p.TLS == forestall.TLSIssued && p.Adopt == nil && p.StandbyOf == "" && len(p.HBA) == 0 &&
				(s.Listen == nil || s.Listen.BackendTLS != forestall.BackendTLSDisable)
		},
		safe: func(s forestall.GroupSpec) bool {
			return s.Postgres != nil && slices.Equal(s.Postgres.HBA, tlsOnlyRules)
		},
		set: func(s *forestall.GroupSpec) {
			s.Postgres = new(*s.Postgres)
			s.Postgres.HBA = tlsOnlyRules
		},
		problem: "its servers admit direct connections without TLS, and Forestall cannot see all of those; " +
			`set postgres.hba to ["hostssl all all all scram-sha-256"], or with host instead of hostssl to keep them`,
	}, {
		open: func(s forestall.GroupSpec) bool {
			m := s.MySQL
			return m != nil && m.TLS == forestall.TLSIssued && m.Adopt == nil && m.Options()[requireTLS] == ""
		},
		safe: func(s forestall.GroupSpec) bool { return s.MySQL != nil && s.MySQL.Settings[requireTLS] == "ON" },
		set: func(s *forestall.GroupSpec) {
			s.MySQL = new(*s.MySQL)
			settings := map[string]string{requireTLS: "ON"}
			maps.Copy(settings, s.MySQL.Settings)
			s.MySQL.Settings = settings
		},
		problem: "its servers admit clients without TLS, and Forestall cannot see all of those; " +
			"set " + requireTLS + " in mysql.settings to ON, or to OFF to keep them",
	}, {
		open: func(s forestall.GroupSpec) bool {
			p := s.Process
			return p != nil && p.Image != "" && !p.Container.HostNetwork && p.Container.Publish == "" &&
				(!s.IsWorker() || s.Metrics.Port != 0 || p.NamesMetricsPort())
		},
		safe: func(s forestall.GroupSpec) bool {
			return s.Process != nil && s.Process.Container.Publish == forestall.PublishRelay
		},
		set: func(s *forestall.GroupSpec) {
			s.Process = new(*s.Process)
			s.Process.Container.Publish = forestall.PublishRelay
		},
		recent: true,
		problem: "its containers' ports bypass the nodes' firewalls, and Forestall cannot see who relies on that; " +
			"open them to the nodes, set process.container.publish to relay and restart the group, or set it to engine to keep that",
	}, {
		open: func(s forestall.GroupSpec) bool {
			return s.Metrics.Scheme == "https" && s.Metrics.TLS == "" && (s.External != nil || s.Libvirt != nil)
		},
		safe: func(s forestall.GroupSpec) bool { return s.Metrics.TLS == "verify" },
		set:  func(s *forestall.GroupSpec) { s.Metrics.TLS = "verify" }, recent: true,
		problem: "its metrics are read without verifying the certificate; set metrics.tls to verify, or to any to keep that",
	},
}

// WithSafeChoices sets the open keys of a new group, for which stored is nil, to their safe values. A stored
// group keeps those that it has. current is false while a server or agent of the previous release may get the spec.
func WithSafeChoices(stored *forestall.GroupSpec, spec forestall.GroupSpec, current bool) forestall.GroupSpec {
	for _, c := range choices {
		if c.open(spec) && (stored == nil && (current || !c.recent) || stored != nil && c.safe(*stored)) {
			c.set(&spec)
		}
	}
	return spec
}

// OpenChoices describes what an operator must decide for a stored group, with the remedies.
func OpenChoices(spec forestall.GroupSpec) (problems []string) {
	for _, c := range choices {
		if c.problem != "" && c.open(spec) {
			problems = append(problems, c.problem)
		}
	}
	for _, p := range spec.Probes {
		if exposesSecret(spec, p) {
			problems = append(problems, fmt.Sprintf("its probe %s sends a secret without TLS; %s", p.Name, probeRemedy))
		}
	}
	return problems
}

const probeRemedy = "set options.tls, or options.allow_plaintext to true"

// exposesSecret reports whether a probe's token or password crosses the network in clear text without the spec's consent.
func exposesSecret(spec forestall.GroupSpec, p forestall.ProbeSpec) bool {
	o, staysOnHost := p.Options, p.Vantage == "own" && spec.External == nil
	return o["token_file"]+o["password_file"] != "" && o["tls"]+o["allow_plaintext"] == "" && !staysOnHost
}

// CheckProbeSecrets rejects a probe that would expose its secret, unless the stored spec already has it.
func CheckProbeSecrets(stored, spec forestall.GroupSpec) error {
	for i, p := range spec.Probes {
		known := slices.ContainsFunc(stored.Probes, func(old forestall.ProbeSpec) bool { return old.Name == p.Name && exposesSecret(stored, old) })
		if exposesSecret(spec, p) && !known {
			return forestall.FieldErrors{{
				Field:  fmt.Sprintf("probes[%d].options.tls", i),
				Remedy: "the probe's secret would cross the network in clear text; set vantage to own, or " + probeRemedy,
			}}
		}
	}
	return nil
}

// WithRequiredTLS returns spec with routers that require TLS.
func WithRequiredTLS(spec forestall.GroupSpec) forestall.GroupSpec {
	spec.Listen = new(*spec.Listen)
	spec.Listen.TLS = forestall.TLSTerminate
	return spec
}

// OmitsRedisBackendTLS reports whether the routers of a Redis group could use its second port, and the spec leaves that open.
func OmitsRedisBackendTLS(s forestall.GroupSpec) bool {
	return s.HasSecondTLSPort() && s.Listen != nil && s.Listen.BackendTLS == ""
}

// WithRedisBackendTLS returns spec with routers that use the second port.
func WithRedisBackendTLS(spec forestall.GroupSpec) forestall.GroupSpec {
	spec.Listen = new(*spec.Listen)
	spec.Listen.BackendTLS = forestall.BackendTLSVerifyFull
	return spec
}

// OmitsMigrationTLS reports whether spec is that of a VM, and leaves the encryption of its migrations open.
func OmitsMigrationTLS(s forestall.GroupSpec) bool {
	return s.Libvirt != nil && s.Libvirt.Migration.TLS == nil
}

// WithMigrationTLS returns the spec of a VM with encrypted migrations.
func WithMigrationTLS(spec forestall.GroupSpec) forestall.GroupSpec {
	spec.Libvirt = new(*spec.Libvirt)
	spec.Libvirt.Migration.TLS = new(true)
	return spec
}
