package forestall

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Size limits of a group spec.
const (
	MaxInstances = 64
	MaxProbes    = 16
	MaxStandbys  = 16 // standby rules
)

// maxPriority bounds a group's priority in both directions.
const maxPriority = 1000

// Validate returns all validation errors of s as FieldErrors, or nil. It applies
// defaults first. Checks that need the cluster state, such as whether environments
// exist, are left to the state machine.
func (s GroupSpec) Validate() error {
	s = s.WithDefaults()
	f := &fieldChecker{}
	if s.Schema != SchemaGroup {
		f.add("schema", s.Schema, "this release supports "+SchemaGroup+"; upgrade Forestall for a newer document")
	}
	if CheckName("id", string(s.ID)) != nil {
		f.add("id", s.ID, "use 1 to 63 characters from a-z, 0-9, '-' and '.', starting and ending with a letter or digit")
	}
	oneOf(f, "kind", s.Kind, VM, Database, Network, Service)
	if s.Driver == "" {
		f.missing("driver", "name the driver, such as process")
	}
	oneOf(f, "writer_policy", s.WriterPolicy, Single, Multi)
	if s.Home == "" {
		f.missing("home", "name the environment in which the group normally runs")
	}
	f.inRange("instances", s.Instances, 1, MaxInstances)
	if s.Instances > 1 && s.WriterPolicy == Single {
		f.add("instances", s.Instances, "use 1, or set writer_policy: multi to run several active instances")
	}
	s.validateScaling(f)
	s.validateSecrets(f)
	s.validateDependsOn(f)
	f.inRange("priority", s.Priority, -maxPriority, maxPriority)
	f.durationInRange("caller_timeout", s.CallerTimeout, time.Millisecond, time.Hour)
	s.validateStartTimeout(f)
	s.validateDriverSections(f)
	switch m := s.Metrics; {
	case m.Path != "" && !strings.HasPrefix(m.Path, "/"):
		f.add("metrics.path", m.Path, "use a path beginning with /, such as /metrics")
	case m.Path == "" && !reflect.DeepEqual(m, MetricsSpec{}):
		f.missing("metrics.path", "give the path of the workload's metrics endpoint, such as /metrics")
	}
	s.validateMetricsEndpoint(f)
	s.Metrics.validateSelectors(f)
	for i, l := range s.Metrics.Limits {
		if l.Metric == "" || !(l.Limit > 0) {
			f.add(fmt.Sprintf("metrics.limits[%d]", i), l.Metric, "name a gauge, and a limit above 0 that it must not reach")
		}
	}
	s.Monitoring.validate(f)
	s.validateProbes(f)
	s.validateStatuses(f)
	s.validateState(f)
	if s.ScratchData && s.Process == nil && (s.Libvirt == nil || s.Libvirt.Image == "") {
		f.add("scratch_data", true, "remove this field: it applies only to processes, and to VMs that are created from libvirt.image")
	}
	s.validateRemedies(f)
	s.validateSecurityOptions(f)
	if s.Listen != nil {
		if !isHostPort(s.Listen.Address) {
			f.add("listen.address", s.Listen.Address, "use host:port with a fixed port")
		}
		f.durationInRange("listen.hold_for", s.Listen.HoldFor, time.Millisecond, time.Minute)
		f.inRange("listen.hold_max", s.Listen.HoldMax, 1, 100_000)
		s.validateRouting(f)
		if s.Listen.IsHTTP() && s.WriterPolicy == Single {
			f.add("listen.protocol", s.Listen.Protocol, "use tcp or set writer_policy: multi; the HTTP router does not support single-writer groups")
		}
		oneOf(f, "listen.tls", cmp.Or(s.Listen.TLS, TLSRefuse), TLSRefuse, TLSPass, TLSOffer, TLSTerminate)
		if s.Listen.PassFile != "" && !strings.HasPrefix(s.Listen.PassFile, "/") {
			f.add("listen.pass_file", s.Listen.PassFile, "use an absolute path")
		}
		oneOf(f, "listen.balance", cmp.Or(s.Listen.Balance, BalanceAdaptive), BalanceAdaptive, BalanceFixed)
		if s.Listen.Balance == BalanceAdaptive && s.WriterPolicy == Single {
			f.add("listen.balance", s.Listen.Balance, "remove this field or set writer_policy: multi; a single-writer group has only one active endpoint")
		}
		if s.Listen.Prefer != "" {
			oneOf(f, "listen.prefer", s.Listen.Prefer, PreferNear)
			if s.WriterPolicy == Single {
				f.add("listen.prefer", s.Listen.Prefer, "remove this field or set writer_policy: multi; a single-writer group has only one active endpoint")
			}
		}
		s.Listen.validateTrustedProxies(f)
		f.inRange("listen.start_rate", s.Listen.StartRate, 0, 1_000_000)
		if s.Listen.HedgeAfter != 0 {
			f.durationInRange("listen.hedge_after", s.Listen.HedgeAfter, time.Millisecond, time.Hour)
			if !s.Listen.IsHTTP() {
				f.add("listen.hedge_after", s.Listen.HedgeAfter, "use listen.protocol: http, or leave it out")
			}
		}
		if s.Listen.AnswerWithin != 0 {
			f.durationInRange("listen.answer_within", s.Listen.AnswerWithin, time.Millisecond, time.Hour)
			if !s.Listen.IsHTTP() {
				f.add("listen.answer_within", s.Listen.AnswerWithin, "use listen.protocol: http, or leave it out")
			}
		}
		if s.Listen.Protocol != ProtocolPostgres {
			f.onlyPostgres("listen.pass_file", s.Listen.PassFile)
		}
	}
	s.validateReads(f)
	if s.Policy.Canary.WarmUp != 0 && !s.Listen.IsHTTP() {
		f.add("policy.canary.warm_up", s.Policy.Canary.WarmUp, "remove this field or set listen.protocol: http; only HTTP requests can be mirrored")
	}
	if len(s.Standbys) > MaxStandbys {
		f.add("standbys", len(s.Standbys), fmt.Sprintf("use at most %d rules", MaxStandbys))
	}
	for i, r := range s.Standbys {
		at := func(field string) string { return fmt.Sprintf("standbys[%d].%s", i, field) }
		if r.Environment == "" {
			f.missing(at("environment"), "name the environment in which to place the standby")
		}
		if r.Environment == s.Home && s.Home != "" {
			s.validateHomeRule(f, r, at)
		}
		oneOf(f, at("tier"), r.Tier, Cold, Warm, Hot)
		f.inRange(at("count"), r.Count, 1, MaxInstances)
		f.inRange(at("when.score"), r.When.Score, 0, 100)
		if r.When.Kind != "" {
			oneOf(f, at("when.kind"), r.When.Kind, VM, Database, Network, Service)
		}
		s.validateCapacity(f, r, at)
		if r.Minimum.Availability > 0 && !r.Optimize && len(s.Probes) == 0 {
			f.add(at("minimum.availability"), r.Minimum.Availability, "declare probes or remove this field; availability is measured by probes")
		}
		if r.Minimum.Availability < 0 || r.Minimum.Availability > 100 {
			f.add(at("minimum.availability"), r.Minimum.Availability, "use a percentage in [0, 100]")
		}
		if r.HourlyCost < 0 {
			f.add(at("hourly_cost"), r.HourlyCost, "use 0 or more")
		}
	}
	s.validateTopology(f)
	s.Policy.validate(f)
	return f.err()
}

// ValidateNew checks a spec that a user submits. In addition to the checks of
// Validate, it rejects an unknown driver and a kind that the driver cannot run.
// Stored specs are not checked again, so those of earlier releases still load.
func (s GroupSpec) ValidateNew() error {
	f := &fieldChecker{}
	f.list, _ = s.Validate().(FieldErrors)
	s.validateDelaySetting(f)
	s.rejectSourceDelay(f)
	about := func(field string) func(*FieldError) bool {
		return func(e *FieldError) bool { return e.Field == field }
	}
	switch kinds := s.Capabilities().Kinds; {
	case s.Driver == "":
	case len(kinds) == 0:
		var names []string
		for _, d := range driverTable {
			names = append(names, d.Driver)
		}
		f.list = slices.DeleteFunc(f.list, about("driver"))
		f.add("driver", s.Driver, "unknown driver; use one of "+strings.Join(names, ", "))
	case !slices.Contains(kinds, s.Kind) && !slices.ContainsFunc(f.list, about("kind")):
		f.add("kind", s.Kind, "driver "+s.Driver+" cannot run this kind; use "+string(kinds[0]))
	}
	return f.err()
}

func (s GroupSpec) validateSecurityOptions(f *fieldChecker) {
	if p := s.Process; p != nil {
		f.optionalPath("process.env_file", p.EnvFile)
	}
	s.validateReplicationTLS(f)
	if s.Listen != nil {
		s.validateListenTLS(f)
	}
}
