package forestall

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strconv"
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

// fieldChecker collects validation errors in document order.
type fieldChecker struct{ list FieldErrors }

func (f *fieldChecker) add(field string, value any, remedy string) {
	f.list = append(f.list, &FieldError{Field: field, Value: fmt.Sprint(value), Remedy: remedy})
}

func (f *fieldChecker) missing(field, remedy string) {
	f.list = append(f.list, &FieldError{Field: field, Remedy: remedy})
}

func (f *fieldChecker) onlyPostgres(field, value string) {
	if value != "" {
		f.add(field, value, "use listen.protocol: postgres, or leave it out")
	}
}

func oneOf[T ~string](f *fieldChecker, field string, value T, allowed ...T) {
	if !slices.Contains(allowed, value) {
		words := make([]string, len(allowed))
		for i, a := range allowed {
			words[i] = string(a)
		}
		f.add(field, value, "use one of "+strings.Join(words, ", "))
	}
}

func (f *fieldChecker) inRange(field string, v, lo, hi int) {
	if v < lo || v > hi {
		f.add(field, v, fmt.Sprintf("use a number in [%d, %d]", lo, hi))
	}
}

func (f *fieldChecker) durationInRange(field string, d Duration, lo, hi time.Duration) {
	if d.D() < lo || d.D() > hi {
		f.add(field, d, fmt.Sprintf("use a duration in [%s, %s]", lo, hi))
	}
}

func (f *fieldChecker) err() error {
	if len(f.list) == 0 {
		return nil
	}
	return f.list
}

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
	s.validateDependsOn(f)
	f.inRange("priority", s.Priority, -maxPriority, maxPriority)
	f.durationInRange("caller_timeout", s.CallerTimeout, time.Millisecond, time.Hour)
	for _, d := range driverTable {
		d.validate(s, f)
	}
	switch m := s.Metrics; {
	case m.Path != "" && !strings.HasPrefix(m.Path, "/"):
		f.add("metrics.path", m.Path, "use a path beginning with /, such as /metrics")
	case m.Path == "" && !reflect.DeepEqual(m, MetricsSpec{}):
		f.missing("metrics.path", "give the path of the workload's metrics endpoint, such as /metrics")
	}
	s.Metrics.validateSelectors(f)
	for i, l := range s.Metrics.Limits {
		if l.Metric == "" || !(l.Limit > 0) {
			f.add(fmt.Sprintf("metrics.limits[%d]", i), l.Metric, "name a gauge, and a limit above 0 that it must not reach")
		}
	}
	s.Monitoring.validate(f)
	s.validateProbes(f)
	s.validateRemedies(f)
	s.validateSecurityOptions(f)
	if s.Listen != nil {
		if !isHostPort(s.Listen.Address) {
			f.add("listen.address", s.Listen.Address, "use host:port with a fixed port")
		}
		f.durationInRange("listen.hold_for", s.Listen.HoldFor, time.Millisecond, time.Minute)
		f.inRange("listen.hold_max", s.Listen.HoldMax, 1, 100_000)
		oneOf(f, "listen.protocol", cmp.Or(s.Listen.Protocol, ProtocolTCP), ProtocolTCP, ProtocolHTTP, ProtocolPostgres)
		if s.Listen.Protocol == ProtocolHTTP && s.WriterPolicy == Single {
			f.add("listen.protocol", s.Listen.Protocol, "use tcp or set writer_policy: multi; the HTTP router does not support single-writer groups")
		}
		oneOf(f, "listen.tls", cmp.Or(s.Listen.TLS, TLSRefuse), TLSRefuse, TLSPass, TLSTerminate)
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
			if s.Listen.Protocol != ProtocolHTTP {
				f.add("listen.hedge_after", s.Listen.HedgeAfter, "use listen.protocol: http, or leave it out")
			}
		}
		if s.Listen.AnswerWithin != 0 {
			f.durationInRange("listen.answer_within", s.Listen.AnswerWithin, time.Millisecond, time.Hour)
			if s.Listen.Protocol != ProtocolHTTP {
				f.add("listen.answer_within", s.Listen.AnswerWithin, "use listen.protocol: http, or leave it out")
			}
		}
		if s.Listen.Protocol != ProtocolPostgres {
			f.onlyPostgres("listen.pass_file", s.Listen.PassFile)
		}
	}
	if s.Policy.Canary.WarmUp != 0 && (s.Listen == nil || s.Listen.Protocol != ProtocolHTTP) {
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
			f.add(at("environment"), r.Environment, "use an environment other than home; a standby must be in a different failure domain")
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
	s.Policy.validate(f)
	return f.err()
}

// isHostPort reports whether s is host:port with a nonzero port. An IPv6 host must be in
// brackets (RFC 3986).
func isHostPort(s string) bool {
	at := strings.LastIndexByte(s, ':')
	if at < 1 {
		return false
	}
	host := s[:at]
	port, err := strconv.ParseUint(s[at+1:], 10, 16)
	bracketed := strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]")
	return err == nil && port > 0 && (bracketed || !strings.Contains(host, ":"))
}

func (s GroupSpec) validateProcess(f *fieldChecker) {
	p := s.Process
	switch {
	case s.Driver != "process":
		if p != nil {
			f.add("driver", s.Driver, "use driver process, or remove the process section")
		}
		return
	case p == nil:
		f.missing("process", "driver process requires this section, with at least process.command")
		return
	}
	if len(p.Command) == 0 {
		f.missing("process.command", "give the program and its arguments as a list")
	}
	for i, a := range p.Command {
		ProcessVariables().check(f, fmt.Sprintf("process.command[%d]", i), a)
	}
	for _, k := range slices.Sorted(maps.Keys(p.Env)) {
		ProcessVariables().check(f, "process.env."+k, p.Env[k])
	}
	if strings.ContainsAny(p.OSUser, ":/ \t\r\n\x00") {
		f.add("process.os_user", p.OSUser, "use a user name, such as www-data")
	}
	if p.LogMaxSize != 0 {
		f.sizeInRange("process.log_max_size", p.LogMaxSize, 64<<10, 1<<30)
	}
	f.inRange("process.port", p.Port, 0, 65535)
	f.durationInRange("process.stop_grace", p.StopGrace, time.Millisecond, 10*time.Minute)
	if p.Limits.Memory != 0 && p.Limits.Memory < 1<<20 {
		f.add("process.limits.memory", p.Limits.Memory, "use at least 1MiB, with a unit")
	}
	if p.Limits.OpenFiles != 0 {
		f.inRange("process.limits.open_files", p.Limits.OpenFiles, 16, 1<<20)
	}
	for _, path := range []struct{ field, value string }{{"process.log", p.Log}, {"process.data_subdir", p.DataSubdir}} {
		if strings.HasPrefix(path.value, "/") || slices.Contains(strings.Split(path.value, "/"), "..") {
			f.add(path.field, path.value, "use a path below the resource's data directory")
		}
	}
	for _, c := range []struct {
		field string
		check *HTTPCheck
	}{{"process.ready", p.Ready}, {"process.drain", p.Drain}, {"process.serve", p.Serve}} {
		if c.check == nil {
			continue
		}
		if !strings.HasPrefix(c.check.Path, "/") {
			f.add(c.field+".path", c.check.Path, "use a path beginning with /")
		}
		f.durationInRange(c.field+".timeout", c.check.Timeout, 10*time.Millisecond, 10*time.Minute)
	}
}

// Limits of a rollout.
const (
	MaxSteps = 20
	MaxSoak  = Duration(24 * time.Hour)
)

// Validate returns all validation errors of r as FieldErrors, or nil.
func (r RolloutSpec) Validate() error {
	var f fieldChecker
	if r.Artifact == "" {
		f.missing("rollout.artifact", "give the release to roll out, in the same form as process.artifact")
	}
	rising := slices.IsSortedFunc(r.Steps, func(a, b int) int { return cmp.Or(cmp.Compare(a, b), -1) })
	if n := len(r.Steps); n == 0 || n > MaxSteps || !rising || r.Steps[0] < 1 || r.Steps[0] > 50 && n > 1 || r.Steps[n-1] != 100 {
		f.add("rollout.steps", fmt.Sprint(r.Steps), fmt.Sprintf("use at most %d increasing percentages that start at 50 or less and end with 100, such as 1,5,25,50,100; or use 100 alone to skip canary analysis", MaxSteps))
	}
	f.durationInRange("rollout.soak", r.Soak, time.Second, MaxSoak.D())
	for _, s := range r.Approve {
		if !slices.Contains(r.Steps, s) || s == r.Steps[0] {
			f.add("rollout.approve", s, "use values from rollout.steps other than the first, which starts without approval")
		}
	}
	f.windows("rollout.windows", r.Windows)
	if r.Mirror != 0 {
		f.durationInRange("rollout.mirror", r.Mirror, time.Second, MaxSoak.D())
	}
	if r.Baseline && len(r.Steps) == 1 {
		f.add("rollout.baseline", r.Baseline, "use more than one step; a single step skips canary analysis")
	}
	if r.Baseline && r.Mirror != 0 {
		f.add("rollout.baseline", r.Baseline, "cannot be combined with rollout.mirror, which would warm up only the new release")
	}
	if r.Gate != "" {
		u, err := url.Parse(r.Gate)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
			f.add("rollout.gate", r.Gate, "use an http:// or https:// URL without a user name or password")
		}
		if len(r.Steps) == 1 {
			f.add("rollout.gate", r.Gate, "use more than one step; the gate applies only to steps after the first")
		}
	}
	return f.err()
}

func (p Policy) validate(f *fieldChecker) {
	oneOf(f, "policy.prediction", p.Prediction, "on", "off")
	levels := []Autonomy{Observe, Recommend, Approve, Auto}
	oneOf(f, "policy.autonomy", p.Autonomy, levels...)
	kinds := []OperationKind{PreProvision, Switchover, Failover, Failback, Deprovision, Redirect, Drill, Rollout, Restart, Migrate, Remedy}
	for _, k := range slices.Sorted(maps.Keys(p.AutonomyFor)) {
		oneOf(f, "policy.autonomy_for", k, kinds...)
		oneOf(f, fmt.Sprintf("policy.autonomy_for.%s", k), p.AutonomyFor[k], levels...)
	}
	f.durationInRange("policy.horizon", p.Horizon, time.Second, 30*24*time.Hour)
	f.inRange("policy.activate", p.Activate, 1, 100)
	switch {
	case p.PreProvision < 1 || p.PreProvision >= p.Activate:
		f.add("policy.preprovision", p.PreProvision, fmt.Sprintf("must be in [1, activate (%d)), so that a standby is ready before it is needed", p.Activate))
	case p.Clear < 1 || p.Clear >= p.PreProvision:
		f.add("policy.clear", p.Clear, fmt.Sprintf("must be in [1, preprovision (%d)), so that thresholds have hysteresis", p.PreProvision))
	}
	f.inRange("policy.suspicion.m", p.Suspicion.M, 1, 32)
	f.inRange("policy.suspicion.k", p.Suspicion.K, 1, p.Suspicion.M)
	f.durationInRange("policy.hold_down", p.HoldDown, time.Second, 24*time.Hour)
	f.durationInRange("policy.cool_down", p.CoolDown, time.Second, 30*24*time.Hour)
	f.inRange("policy.margin", p.Margin, 0, 100)
	oneOf(f, "policy.on_failure.action", p.OnFailure.Action, "restart", "move")
	f.inRange("policy.on_failure.restarts", p.OnFailure.Restarts, 0, 100)
	f.inRange("policy.on_failure.observers", p.OnFailure.Observers, 1, 16)
	f.durationInRange("policy.on_failure.grace", p.OnFailure.Grace, 0, time.Hour)
	oneOf(f, "policy.on_control_loss", p.OnControlLoss, Failsafe, Fence, KeepWriting)
	f.inRange("policy.canary.weight", p.Canary.Weight, 1, 50)
	f.durationInRange("policy.canary.warm_up", p.Canary.WarmUp, 0, time.Hour)
	f.durationInRange("policy.canary.soak", p.Canary.Soak, time.Millisecond, 24*time.Hour)
	for i, w := range p.Ramp.Steps {
		if i > 0 && w <= p.Ramp.Steps[i-1] || w < 1 || w > 100 || i == len(p.Ramp.Steps)-1 && w != 100 {
			f.add(fmt.Sprintf("policy.ramp.steps[%d]", i), w, "use increasing percentages that end with 100")
			break
		}
	}
	f.durationInRange("policy.ramp.soak", p.Ramp.Soak, time.Millisecond, 24*time.Hour)
	if p.Ramp.MaxErrors < 0 || p.Ramp.MaxErrors > 100 {
		f.add("policy.ramp.max_errors", p.Ramp.MaxErrors, "use a percentage in [0, 100]")
	}
	if m := p.Ramp.MaxLatency; m != 0 && !(m >= 1 && m <= 1000) {
		f.add("policy.ramp.max_latency", m, "use a ratio of destination to source latency from 1 to 1000")
	}
	f.durationInRange("policy.drain_timeout", p.DrainTimeout, time.Millisecond, 24*time.Hour)
	f.durationInRange("policy.min_keep", p.MinKeep, time.Second, 365*24*time.Hour)
	if p.SpendLimit < 0 {
		f.add("policy.spend_limit", p.SpendLimit, "use 0 (unlimited) or more")
	}
	oneOf(f, "policy.failback.mode", p.Failback.Mode, "never", "manual", "scheduled", "auto")
	f.durationInRange("policy.failback.soak", p.Failback.Soak, time.Second, 365*24*time.Hour)
	f.durationInRange("policy.drill_age", *p.DrillAge, 0, 365*24*time.Hour)
	if p.Benefit.Efficacy < 0 || p.Benefit.Efficacy > 1 {
		f.add("policy.benefit.efficacy", p.Benefit.Efficacy, "use a probability in [0, 1]")
	}
	f.windows("policy.windows", p.Windows)
	f.windows("policy.maintenance", p.Maintenance)
}

func (f *fieldChecker) windows(field string, all []Window) {
	for i, w := range all {
		at := func(part string) string { return fmt.Sprintf("%s[%d].%s", field, i, part) }
		for _, d := range w.Days {
			oneOf(f, at("days"), d, "mon", "tue", "wed", "thu", "fri", "sat", "sun")
		}
		for _, t := range []struct{ field, value string }{{"start", w.Start}, {"end", w.End}} {
			if _, err := time.Parse("15:04", t.value); err != nil {
				f.add(at(t.field), t.value, "use a time of day such as 22:30 (UTC)")
			}
		}
	}
}

// Validate returns all validation errors of e as FieldErrors, or nil.
func (e Environment) Validate() error {
	f := &fieldChecker{}
	if CheckName("id", string(e.ID)) != nil {
		f.add("id", e.ID, "use 1 to 63 characters from a-z, 0-9, '-' and '.', starting and ending with a letter or digit")
	}
	if len(e.FailureDomain) == 0 {
		f.missing("failure_domain", "list the failure domains from largest to smallest, such as [eu-west, zone-a]")
	}
	for i, d := range e.FailureDomain {
		if d == "" || strings.Contains(d, "/") {
			f.add(fmt.Sprintf("failure_domain[%d]", i), d, "use a name without /")
		}
	}
	f.inRange("capacity", e.Capacity, 0, 1_000_000)
	e.validateCapacity(f)
	if e.Failover != "" && e.Failover != Auto && e.Failover != Approve {
		f.add("failover", e.Failover, "use auto or approve")
	}
	if e.HourlyCost < 0 {
		f.add("hourly_cost", e.HourlyCost, "use 0 or more")
	}
	return f.err()
}
