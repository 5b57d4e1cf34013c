package forestall

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// SchemaGroup is the schema version of group specs. Documents with any other version
// are rejected.
const SchemaGroup = "forestall.group/v1"

// SchemaEnvironment is the version of the environment document.
const SchemaEnvironment = "forestall.environment/v1"

// WriterPolicy determines how many resources of a group may write at a time.
type WriterPolicy string

// The writer policies.
const (
	Single WriterPolicy = "single" // one fenced writer (safety rules 1 to 3)
	Multi  WriterPolicy = "multi"  // all active instances may write; the workload resolves conflicts
)

// Autonomy determines how much Forestall does without an operator.
type Autonomy string

// The levels of autonomy, from least to most.
const (
	Observe   Autonomy = "observe"   // only record scores and decisions
	Recommend Autonomy = "recommend" // recommend operations (default)
	Approve   Autonomy = "approve"   // create operations that wait for approval
	Auto      Autonomy = "auto"      // run operations automatically
)

// GroupSpec declares an availability group. It is the input of `forestall group
// apply`. The configuration reference is generated from the comments on its fields.
type GroupSpec struct {
	// Schema is the document type, forestall.group/v1. Required.
	Schema string `json:"schema"`
	// ID is the group's name: up to 63 lowercase letters, digits, hyphens and dots.
	// Required.
	ID GroupID `json:"id"`
	// Kind is the type of workload: service, database, vm or network. It must suit the driver.
	// Required.
	Kind Kind `json:"kind"`
	// Workload selects the scoring model, together with the kind. Default: the driver's
	// name.
	Workload string `json:"workload,omitempty"`
	// Driver is the driver that runs the workload: external, systemd, process, libvirt, postgres or redis. Required.
	Driver string `json:"driver"`
	// WriterPolicy is either single (one fenced primary) or multi (several active
	// instances). Default: single.
	WriterPolicy WriterPolicy `json:"writer_policy,omitempty"`
	// Home is the environment in which the group normally runs. Required.
	Home EnvironmentID `json:"home"`
	// Confined keeps routers and probes in the environments that the spec names: home,
	// standbys and libvirt.migration.environments. It is set automatically when a role that
	// is limited to environments applies the spec. Default: false.
	Confined bool `json:"confined,omitempty"`
	// Instances is the number of active instances. More than one requires writer_policy
	// multi. Default: 1.
	Instances int `json:"instances,omitempty"`
	// DependsOn lists the groups that must run in the same environment. They move first,
	// and this group follows.
	DependsOn []GroupID `json:"depends_on,omitempty"`
	// Priority orders groups that fail over at the same time. A higher value goes first, and
	// gets a scarce slot or VM start first. From -1000 to 1000. Default: 0.
	Priority int `json:"priority,omitempty"`
	// CallerTimeout is the request timeout of the workload's clients. Latency is forecast
	// against it. Default: 1s.
	CallerTimeout Duration `json:"caller_timeout,omitempty"`
	// Process configures the process driver.
	Process *ProcessSpec `json:"process,omitempty"`
	// Postgres configures the postgres driver.
	Postgres *PostgresSpec `json:"postgres,omitempty"`
	// Redis configures the redis driver.
	Redis *RedisSpec `json:"redis,omitempty"`
	// Libvirt configures the libvirt driver.
	Libvirt *LibvirtSpec `json:"libvirt,omitempty"`
	// External configures the external driver.
	External *ExternalSpec `json:"external,omitempty"`
	// Systemd configures the systemd driver.
	Systemd *SystemdSpec `json:"systemd,omitempty"`
	// Metrics selects the workload's own Prometheus metrics that feed the Failure Score.
	Metrics MetricsSpec `json:"metrics,omitzero"`
	// Monitoring adds PromQL queries, OTLP metrics and Alertmanager alerts to the Failure
	// Score.
	Monitoring *MonitoringSpec `json:"monitoring,omitempty"`
	// Probes lists the health checks. Without any, the driver's built-in probe is used.
	Probes []ProbeSpec `json:"probes,omitempty"`
	// Listen configures the address at which the agents' routers serve the group.
	Listen *ListenSpec `json:"listen,omitempty"`
	// Standbys lists the rules for when and where to provision standbys. The first
	// suitable rule is used.
	Standbys []StandbyRule `json:"standbys,omitempty"`
	// Remedies lists commands to try before a standby or a move, such as growing a volume.
	Remedies []RemedySpec `json:"remedies,omitempty"`
	// Policy controls when and how the group moves.
	Policy Policy `json:"policy,omitzero"`
}

// ProcessSpec configures the process driver. In Command and Env, the driver expands
// ${address}, ${host}, ${port}, ${data}, ${group}, ${resource}, ${artifact} and
// ${source}. The last is the address of the instance to copy from, and is empty for
// the first instance.
type ProcessSpec struct {
	// Command is the program and its arguments. It runs without a shell. Variables such as
	// ${address}, ${port} and ${data} are expanded. Required.
	Command []string `json:"command" names:"program"`
	// Artifact is the value of ${artifact} for new instances, such as /opt/shop/1.4.
	// Running instances keep their release until a rollout replaces them.
	Artifact string `json:"artifact,omitempty"`
	// Env holds additional environment variables. Their values are expanded like the
	// command.
	Env map[string]string `json:"env,omitempty" redact:"true"`
	// Port is the port on which each instance listens. Default: a free port.
	Port int `json:"port,omitempty"`
	// Limits sets the resource limits of each instance. They are also the limits for
	// forecasts.
	Limits Limits `json:"limits,omitzero"`
	// Log is the file in which error lines are counted, relative to ${data}. Default:
	// standard error.
	Log string `json:"log,omitempty"`
	// StopGrace is the time between SIGTERM and SIGKILL. Default: 5s.
	StopGrace Duration `json:"stop_grace,omitempty"`
	// DataSubdir is the subdirectory of ${data} that counts against the disk limit.
	// Default: all of ${data}.
	DataSubdir string `json:"data_subdir,omitempty"`
	// Ready is a request that must succeed only when the instance has caught up and can
	// take over.
	Ready *HTTPCheck `json:"ready,omitempty"`
	// Drain is a request that tells the instance to finish its work and accept no more.
	Drain *HTTPCheck `json:"drain,omitempty"`
	// Serve is a request that tells a standby to become active.
	Serve *HTTPCheck `json:"serve,omitempty"`
	// OSUser is the operating system user that runs the command, with that user's
	// groups. The agent must run as root to switch users. Default: the agent's
	// workload_user, or else the agent's own user.
	OSUser string `json:"os_user,omitempty" names:"user,default"`
	// LogMaxSize is the size at which the instance's stdout and stderr files are
	// rotated. Two rotated files of each are kept. Default: 16MiB.
	LogMaxSize Bytes `json:"log_max_size,omitempty"`
	// EnvFile is the path, on each node, of a file of NAME=VALUE lines that are added to
	// the environment at each start. Use it for secrets. Default: none.
	EnvFile string `json:"env_file,omitempty" names:"file"`
}

// Limits holds the resource limits of one instance. The process receives them as
// FORESTALL_LIMIT_MEMORY_BYTES, FORESTALL_LIMIT_DISK_BYTES and
// FORESTALL_LIMIT_OPEN_FILES.
type Limits struct {
	// Memory is the memory limit. It is enforced by a cgroup if the agent has one, and
	// otherwise by RLIMIT_DATA, which counts all writable private mappings of a process,
	// whether resident or not. Default: unlimited.
	Memory Bytes `json:"memory,omitempty"`
	// Disk is the size limit of the data directory. It is forecast and passed to the
	// process, but not enforced. Default: unlimited.
	Disk Bytes `json:"disk,omitempty"`
	// OpenFiles is the maximum number of open file descriptors. Default: inherited from
	// the agent.
	OpenFiles int `json:"open_files,omitempty"`
}

// HTTPCheck describes an HTTP request and the expected response.
type HTTPCheck struct {
	// Method is the HTTP method. Default: GET.
	Method string `json:"method,omitempty"`
	// Path is the request path, starting with a slash. Required.
	Path string `json:"path"`
	// Status is the expected status code. Default: 200.
	Status int `json:"status,omitempty"`
	// Body is text that the response body must contain.
	Body string `json:"body,omitempty"`
	// Timeout is the request timeout. Default: 1s.
	Timeout Duration `json:"timeout,omitempty"`
}

// MetricsSpec selects series from the workload's Prometheus endpoint. The standard
// metrics of Prometheus client libraries and Micrometer are detected automatically.
type MetricsSpec struct {
	// Path is the HTTP path to scrape, such as /metrics. Nothing is scraped without it.
	Path string `json:"path,omitempty"`
	// Requests selects a counter of completed requests, by name and optional labels.
	// Default: detected.
	Requests string `json:"requests,omitempty"`
	// Errors selects a counter of failed requests, such as
	// http_requests_total{code=~"5.."}. Default: the requests with a 5xx status label.
	Errors string `json:"errors,omitempty"`
	// Latency selects a histogram or summary of request latency in seconds. Default:
	// detected.
	Latency string `json:"latency,omitempty"`
	// Limits lists gauges that must stay below a limit.
	Limits []MetricLimit `json:"limits,omitempty"`
}

// MetricLimit is a gauge that means failure when it reaches Limit.
type MetricLimit struct {
	// Metric selects the gauge, by name and optional labels. The highest matching series
	// counts. Required.
	Metric string `json:"metric"`
	// Limit is the positive value at which the workload fails. Required.
	Limit float64 `json:"limit"`
}

// ProbeSpec describes an active health check. Each run uses a new connection and has a
// deadline.
type ProbeSpec struct {
	// Name is the probe's name, unique within the group. Required.
	Name string `json:"name"`
	// Type is one of http, grpc, tls, tcp, dns, icmp, postgres, redis, mysql, smtp, snmp
	// and exec. Required.
	Type string `json:"type"`
	// HTTP is the request of an http probe.
	HTTP *HTTPCheck `json:"http,omitempty"`
	// Command is the program and arguments of an exec probe, which follows the Nagios
	// plugin conventions. Variables such as ${address} are expanded.
	Command []string `json:"command,omitempty" names:"program"`
	// Interval is the time between runs. Default: 1s.
	Interval Duration `json:"interval,omitempty"`
	// Timeout is the deadline of each run, at most five intervals. Default: 1s.
	Timeout Duration `json:"timeout,omitempty"`
	// Vantage selects the nodes that run the probe: own (the resource's node), peers or
	// all. Default: all.
	Vantage string `json:"vantage,omitempty"`
	// Options holds the settings that are specific to the probe type.
	Options map[string]string `json:"options,omitempty"`
	// Expect lists conditions on the response, such as "took < 200ms".
	Expect []string `json:"expect,omitempty"`
}

// ListenSpec configures how the agents' routers serve a group.
type ListenSpec struct {
	// Address is the host:port on which each router listens. Required.
	Address string `json:"address"`
	// Nodes lists the nodes that route for this group. Default: all nodes, or with
	// confined, those in the group's environments.
	Nodes []NodeID `json:"nodes,omitempty"`
	// HoldFor is how long a connection or request is queued while no endpoint is
	// available. Default: 2s.
	HoldFor Duration `json:"hold_for,omitempty"`
	// HoldMax is the maximum number of queued connections per router. Default: 1024.
	HoldMax int `json:"hold_max,omitempty"`
	// Protocol is one of tcp (forward bytes), http (balance each request; requires
	// writer_policy multi) and postgres (pause sessions between transactions during a
	// move). Default: tcp.
	Protocol string `json:"protocol,omitempty"`
	// TLS is how the router treats client encryption. With terminate (protocols http and
	// postgres), it requires TLS and decrypts it. Protocol postgres also has refuse, and
	// pass, which forwards TLS end to end but cannot migrate sessions. Default: refuse.
	TLS string `json:"tls,omitempty"`
	// PassFile is the path, on each node, of a password file in libpq's .pgpass format.
	// Sessions of its users are migrated to a new primary; others are closed between
	// transactions. Only for protocol postgres.
	PassFile string `json:"pass_file,omitempty" names:"file"`
	// Balance is either adaptive (reduce the weight of slow or failing endpoints) or
	// fixed. Single-writer routes are always fixed. Default: adaptive.
	Balance string `json:"balance,omitempty"`
	// AnswerWithin is the timeout for the start of a response, including queueing and
	// retries. The client then gets status 504. Only for protocol http. Default: no
	// timeout.
	AnswerWithin Duration `json:"answer_within,omitempty"`
	// HedgeAfter is the delay after which a read-only request is also sent to a second
	// endpoint. At most one request in five is hedged or retried. Only for protocol http.
	// Default: no hedging.
	HedgeAfter Duration `json:"hedge_after,omitempty"`
	// StartRate limits the new connections (or HTTP requests) per second that each router
	// sends to an endpoint in its first active minute. The excess goes to other endpoints
	// or is queued. Default: unlimited.
	StartRate int `json:"start_rate,omitempty"`
	// Prefer enables locality-aware routing if set to near: routers prefer endpoints in
	// their own environment, as far as the weights allow. It requires writer_policy multi.
	Prefer string `json:"prefer,omitempty"`
	// TrustedProxies lists the IP addresses or CIDR ranges of proxies in front of the
	// router. Their Forwarded, X-Forwarded-For, X-Forwarded-Host and X-Forwarded-Proto
	// headers are kept; those of other clients are discarded. Protocol http only.
	// Default: none.
	TrustedProxies []string `json:"trusted_proxies,omitempty"`
	// CertFile is the path, on each node, of the PEM certificate chain for tls: terminate.
	// A renewed file takes effect without a restart. Default: a certificate for the node's
	// address from the cluster's CA.
	CertFile string `json:"cert_file,omitempty" names:"file"`
	// KeyFile is the path, on each node, of the private key for cert_file. Default: none.
	KeyFile string `json:"key_file,omitempty" names:"file"`
	// BackendTLS is how the router encrypts connections to the group's resources: disable,
	// require (without verification), verify-ca or verify-full. Only for protocols http
	// and postgres. Default: verify-full with postgres.tls, otherwise disable.
	BackendTLS string `json:"backend_tls,omitempty"`
	// BackendCAFile is the path, on each node, of the CA certificates for backend_tls.
	// Default: the cluster's CA.
	BackendCAFile string `json:"backend_ca_file,omitempty" names:"file"`
}

// Values of the Protocol, TLS, Balance and Prefer fields of ListenSpec.
const (
	ProtocolTCP      = "tcp"
	ProtocolPostgres = "postgres"
	ProtocolHTTP     = "http"
	TLSRefuse        = "refuse"
	TLSPass          = "pass"
	BalanceAdaptive  = "adaptive"
	BalanceFixed     = "fixed"
	PreferNear       = "near"
)

// StandbyCost returns the hourly cost of a standby in e. It uses the first rule for e
// that sets a cost, and otherwise the environment's cost.
func (s GroupSpec) StandbyCost(e Environment) Money {
	for _, r := range s.Standbys {
		if r.Environment == e.ID && r.HourlyCost > 0 {
			return r.HourlyCost
		}
	}
	return e.HourlyCost
}

// StandbyRule describes when and where to provision standbys.
type StandbyRule struct {
	// When is the condition under which the rule provisions standbys.
	When StandbyWhen `json:"when,omitzero"`
	// Environment is where to place the standbys. It must differ from home. Required.
	Environment EnvironmentID `json:"environment"`
	// Tier is one of hot (running), warm (stopped or frozen, with data) and cold (capacity
	// reserved). Default: hot.
	Tier Tier `json:"tier,omitempty"`
	// Size is the name of a host size of the environment's provider. With driver libvirt, it
	// is a name from libvirt.sizes. Default: the cheapest host size that meets the minimum,
	// or a VM's full size.
	Size string `json:"size,omitempty"`
	// Count is the number of standbys. Default: 1.
	Count int `json:"count,omitempty"`
	// Minimum is the service level that a standby must meet for a predictive move. A
	// failover only prefers standbys that meet it.
	Minimum StandbyMinimum `json:"minimum,omitzero"`
	// HourlyCost is the cost of one standby per hour. Default: the environment's
	// hourly_cost.
	HourlyCost Money `json:"hourly_cost,omitempty"`
	// Optimize lets Forestall choose the cheapest number, tier and size of permanent
	// standbys that meets the minimum. Count and tier still apply while the rule's condition
	// holds. Default: false.
	Optimize bool `json:"optimize,omitempty"`
	// MaxCount is the most standbys that the optimiser may choose. Default: instances + 1.
	MaxCount int `json:"max_count,omitempty"`
	// RequestsPerSecond is the request rate that one of this rule's standbys can serve.
	// Default: that of the host size, or else the highest rate measured.
	RequestsPerSecond int `json:"requests_per_second,omitempty"`
}

// StandbyWhen is the condition that triggers a StandbyRule.
type StandbyWhen struct {
	// Score is the Failure Score at which the standbys are provisioned. Default:
	// policy.preprovision.
	Score int `json:"score,omitempty"`
	// Kind restricts the rule to groups of this kind. Default: any kind.
	Kind Kind `json:"kind,omitempty"`
	// Always keeps the standbys at all times, regardless of the score.
	Always bool `json:"always,omitempty"`
}

// StandbyMinimum is the service level required of the destination of a predictive
// move.
type StandbyMinimum struct {
	// RequestsPerSecond is the request rate that the group must be able to serve from its
	// standbys. Default: no minimum.
	RequestsPerSecond int `json:"requests_per_second,omitempty"`
	// Availability is the percentage of probes that must have passed since the standby
	// became ready. It requires declared probes. With optimize, it is instead the group's
	// availability target, such as 99.99.
	Availability float64 `json:"availability,omitempty"`
}

// Policy controls when and how a group moves.
type Policy struct {
	// Prediction is either on or off. When it is off, the group moves automatically only
	// after a failure. Default: on.
	Prediction string `json:"prediction,omitempty"`
	// Autonomy is how much Forestall does without an operator: observe, recommend, approve
	// or auto. Default: recommend.
	Autonomy Autonomy `json:"autonomy,omitempty"`
	// AutonomyFor overrides the autonomy per operation kind, such as restart,
	// pre-provision, switchover, failover, remedy or drill. Setting failover to auto also accepts
	// data loss under asynchronous replication.
	AutonomyFor map[OperationKind]Autonomy `json:"autonomy_for,omitempty"`
	// Horizon is how far ahead the Failure Score predicts, also for slow failures if it is set. Default: 10m.
	Horizon Duration `json:"horizon,omitempty"`
	// PreProvision is the Failure Score at which a standby is provisioned. Default: 40.
	PreProvision int `json:"preprovision,omitempty"`
	// Activate is the Failure Score at which the group switches over. Default: 80.
	Activate int `json:"activate,omitempty"`
	// Clear is the Failure Score below which a degraded resource recovers, after
	// hold_down. Default: 20.
	Clear int `json:"clear,omitempty"`
	// Suspicion defines how long a score must stay at a threshold to count.
	Suspicion Suspicion `json:"suspicion,omitzero"`
	// HoldDown is how long a resource must stay healthy before it counts as recovered. It
	// grows if the resource flaps. Default: 1m.
	HoldDown Duration `json:"hold_down,omitempty"`
	// CoolDown is the minimum time from a move to the next predictive move or failback.
	// Default: 1h.
	CoolDown Duration `json:"cool_down,omitempty"`
	// Margin is the number of points by which the destination's score must be below the
	// source's. Default: 20.
	Margin int `json:"margin,omitempty"`
	// OnFailure configures failure detection and the response to a failure.
	OnFailure OnFailure `json:"on_failure,omitzero"`
	// OnControlLoss is what a primary does when its agent cannot reach a leader: failsafe
	// (continue while all other members agree), fence (stop) or keep_writing. Default:
	// failsafe.
	OnControlLoss string `json:"on_control_loss,omitempty"`
	// Canary configures the first traffic step of a multi-writer switchover.
	Canary Canary `json:"canary,omitzero"`
	// Ramp configures the traffic steps after the canary step.
	Ramp Ramp `json:"ramp,omitzero"`
	// DrainTimeout is how long a move waits for the source's connections to finish.
	// Default: 30s.
	DrainTimeout Duration `json:"drain_timeout,omitempty"`
	// MinKeep is how long an unneeded standby or a replaced instance is kept before
	// removal. Default: 30m.
	MinKeep Duration `json:"min_keep,omitempty"`
	// SpendLimit is the maximum hourly cost of all of the group's standbys. Default:
	// unlimited.
	SpendLimit Money `json:"spend_limit,omitempty"`
	// Failback controls the return to the home environment.
	Failback FailbackPolicy `json:"failback,omitzero"`
	// DrillAge is the maximum age of the last passed drill for an automatic predictive
	// move. 0s disables drills and this requirement. Default: 30d.
	DrillAge *Duration `json:"drill_age,omitempty"`
	// Benefit holds the costs that decide whether a predictive move is worthwhile:
	// probability × outage_cost × efficacy must exceed move_cost.
	Benefit Benefit `json:"benefit,omitzero"`
	// Windows lists the weekly periods in which predictive moves and failbacks may start.
	// Without any, there is no restriction.
	Windows []Window `json:"windows,omitempty"`
	// Maintenance lists the weekly periods in which the group is under maintenance.
	Maintenance []Window `json:"maintenance,omitempty"`
}

// Suspicion filters out brief spikes: K of the last M scores must reach a threshold.
type Suspicion struct {
	// K is how many of the last m scores must reach the threshold. Default: 3.
	K int `json:"k,omitempty"`
	// M is the number of recent scores considered, one per second. Default: 5.
	M int `json:"m,omitempty"`
}

// OnFailure configures failure detection and the response to a failure.
type OnFailure struct {
	// Action is either restart (in place, then fail over) or move (fail over at once).
	// Default: restart.
	Action string `json:"action,omitempty"`
	// Restarts is the number of restarts in place per cool-down before a failover.
	// Default: 2.
	Restarts int `json:"restarts,omitempty"`
	// Observers is the number of observers (probing nodes and the leader) that must agree
	// on a failure. A process exit seen by the local agent needs no confirmation. Default:
	// 2.
	Observers int `json:"observers,omitempty"`
	// Grace is how long probes must fail before the resource counts as failed. Default:
	// 3s.
	Grace Duration `json:"grace,omitempty"`
}

// Canary configures the first traffic step of a multi-writer switchover.
type Canary struct {
	// WarmUp is how long the destination first receives mirrored reads to fill its caches.
	// It requires listen.protocol http.
	WarmUp Duration `json:"warm_up,omitempty"`
	// Weight is the percentage of traffic, from 1 to 50. Default: 10.
	Weight int `json:"weight,omitempty"`
	// Soak is the duration of the canary step. Default: 1m.
	Soak Duration `json:"soak,omitempty"`
}

// Ramp configures the traffic steps that follow the canary step.
type Ramp struct {
	// Steps lists increasing traffic percentages, ending with 100. Default: [25, 50, 100].
	Steps []int `json:"steps,omitempty"`
	// Soak is the duration of each step. Default: 30s.
	Soak Duration `json:"soak,omitempty"`
	// MaxErrors is the percentage of failed connections, or of additional HTTP 5xx responses,
	// at the destination above which the move is rolled back. Default: 1.
	MaxErrors float64 `json:"max_errors,omitempty"`
	// MaxLatency is the ratio of destination to source latency above which the move is
	// rolled back. Default: 2.
	MaxLatency float64 `json:"max_latency,omitempty"`
}

// FailbackPolicy controls a group's return to its home environment.
type FailbackPolicy struct {
	// Mode is one of never, manual, scheduled (within policy.windows) and auto. Default:
	// manual.
	Mode string `json:"mode,omitempty"`
	// Soak is the minimum time after a move before an automatic failback. Default: 1h.
	Soak Duration `json:"soak,omitempty"`
}

// Benefit is the cost model for predictive moves. A move is worthwhile if the failure
// probability × OutageCost × Efficacy exceeds MoveCost.
type Benefit struct {
	// OutageCost is the cost of one outage. Default: 100.
	OutageCost Money `json:"outage_cost,omitempty"`
	// MoveCost is the cost of one move, including its risk. Default: 1.
	MoveCost Money `json:"move_cost,omitempty"`
	// Efficacy is the probability, from 0 to 1, that a move averts a host failure.
	// Default: 0.8.
	Efficacy float64 `json:"efficacy,omitempty"`
}

// Window is a weekly recurring period, in UTC.
type Window struct {
	// Days lists the days on which the window starts, from mon to sun. Default: every day.
	Days []string `json:"days,omitempty"`
	// Start is the start time in UTC, such as "22:30". Required.
	Start string `json:"start"`
	// End is the end time in UTC. If it is not after the start, the window ends on the
	// next day. Required.
	End string `json:"end"`
}

// String returns a description such as "sat,sun 22:30-02:00".
func (w Window) String() string {
	return strings.TrimSpace(strings.Join(w.Days, ",") + " " + w.Start + "-" + w.End)
}

// Open reports whether now is within w, and returns the bounds of that occurrence. A
// window that crosses midnight belongs to the day on which it starts. An invalid
// window is never open.
func (w Window) Open(now time.Time) (from, until time.Time, open bool) {
	start, err1 := time.Parse("15:04", w.Start)
	end, err2 := time.Parse("15:04", w.End)
	if err1 != nil || err2 != nil {
		return from, until, false
	}
	lasts := end.Sub(start)
	if lasts <= 0 {
		lasts += 24 * time.Hour
	}
	now = now.UTC()
	for _, day := range []time.Time{now, now.AddDate(0, 0, -1)} {
		from = time.Date(day.Year(), day.Month(), day.Day(), start.Hour(), start.Minute(), 0, 0, time.UTC)
		until = from.Add(lasts)
		on := len(w.Days) == 0 || slices.Contains(w.Days, strings.ToLower(day.Format("Mon")))
		if on && !now.Before(from) && now.Before(until) {
			return from, until, true
		}
	}
	return time.Time{}, time.Time{}, false
}

// NamesArtifact reports whether Command or Env refers to ${artifact}.
func (p ProcessSpec) NamesArtifact() bool {
	named := func(s string) bool { return strings.Contains(s, "${artifact}") }
	return slices.ContainsFunc(p.Command, named) || slices.ContainsFunc(slices.Collect(maps.Values(p.Env)), named)
}

// For returns s with the artifact that r was created with.
func (s GroupSpec) For(r Resource) GroupSpec {
	if s.Process != nil && r.Artifact != "" {
		p := *s.Process
		p.Artifact = r.Artifact
		s.Process = &p
	}
	return s
}

// Group is a group's spec together with its replicated status.
type Group struct {
	Spec          GroupSpec   `json:"spec"`
	Epoch         uint64      `json:"epoch"`               // fencing token, included in every task
	Taken         uint64      `json:"taken,omitempty"`     // highest known epoch that a node used but this cluster state did not issue
	Operation     OperationID `json:"operation,omitempty"` // current operation, if any
	MovedAt       time.Time   `json:"moved_at,omitzero"`   // when the last automatic move completed
	CoolDownUntil time.Time   `json:"cool_down_until,omitzero"`
	DrilledAt     time.Time   `json:"drilled_at,omitzero"` // last passed drill
	Route         Route       `json:"route,omitzero"`
	UnitMove      *UnitMove   `json:"unit_move,omitempty"` // unfinished move of dependent groups, if any
	LastDecision  DecisionID  `json:"last_decision,omitempty"`
	CreatedAt     time.Time   `json:"created_at,omitzero"`
	Sync          SyncState   `json:"sync,omitzero"`      // synchronous standby set
	Deleting      bool        `json:"deleting,omitempty"` // the group is deleted once its last resource is stopped or released
	ControlLoss   ControlLoss `json:"control_loss,omitzero"`
	Recovery      *Recovery   `json:"recovery,omitempty"` // set from a restore until the group is accepted
	Index         uint64      `json:"index"`              // Raft index of the last spec change, used as the etag
	// Remedies lists the recent attempts to remove a risk, oldest first.
	Remedies []RemedyAttempt `json:"remedies,omitempty"`
}

// Values of Policy.OnControlLoss (safety rule 9).
const (
	Failsafe    = "failsafe"     // the writer continues while all other members grant it a lease
	Fence       = "fence"        // the writer stops when its lease expires
	KeepWriting = "keep_writing" // the writer continues, so lease expiry does not count as fencing
)

// NextEpoch returns the next epoch to issue. It exceeds every known epoch, including
// those from break-glass promotions and lost cluster states (safety rule 12).
func (g Group) NextEpoch() uint64 { return max(g.Epoch, g.Taken) + 1 }

// LeaseExpiryWait returns how long another host must wait to be sure that a lease of length
// ttl has expired. It allows for 5% clock drift.
func LeaseExpiryWait(ttl time.Duration) time.Duration { return ttl + ttl/20 }

// ControlLoss records what the writer of Epoch may do without servers, based on the
// renewals that it may have received (docs/adr/0090). For any other epoch, the policy
// is Fence.
type ControlLoss struct {
	Epoch uint64 `json:"epoch"`
	// Policy is the most permissive policy that the writer may be using.
	Policy string `json:"policy"`
	// Confirmed is a Raft index. The writer's member list is at least that recent.
	Confirmed uint64 `json:"confirmed"`
	// SiteOnly is true if the writer of a cross-site group may be asking only its own
	// datacenter for peer lease grants (docs/adr/0309).
	SiteOnly bool `json:"site_only,omitempty"`
	// SuspendedAt is the Raft index since which the writer is told Fence instead of Failsafe,
	// because the other members are down. It is 0 otherwise.
	SuspendedAt uint64 `json:"suspended_at,omitempty"`
}

// Disposition determines what happens to the resources of a deleted group.
type Disposition string

// The dispositions.
const (
	Refuse  Disposition = "refuse"  // reject the deletion if the group has resources
	Stop    Disposition = "stop"    // drain, fence and remove each resource, then delete the group
	Release Disposition = "release" // delete the group at once and leave its resources as they are
	// HandBack reverts Forestall's changes to each running resource, then deletes the
	// group.
	HandBack Disposition = "hand-back"
	// HandBackAlone is like HandBack, but first stops and removes the standbys.
	HandBackAlone Disposition = "hand-back-alone"
)

// WithDefaults returns a copy of s with defaults for unset fields. Some fields stay
// unset for compatibility with older servers, and get their default where they are
// used.
func (s GroupSpec) WithDefaults() GroupSpec {
	setDefault(&s.Schema, SchemaGroup)
	setDefault(&s.Workload, s.Driver)
	setDefault(&s.WriterPolicy, Single)
	setDefault(&s.Instances, 1)
	setDefault(&s.CallerTimeout, Duration(time.Second))
	for _, d := range driverTable {
		s = d.defaults(s)
	}
	probes := make([]ProbeSpec, len(s.Probes))
	for i, p := range s.Probes {
		setDefault(&p.Interval, Duration(time.Second))
		setDefault(&p.Timeout, Duration(time.Second))
		setDefault(&p.Vantage, "all")
		p.HTTP = p.HTTP.withDefaults()
		probes[i] = p
	}
	s.Probes = probes
	if s.Listen != nil {
		l := *s.Listen
		setDefault(&l.HoldFor, Duration(2*time.Second))
		setDefault(&l.HoldMax, 1024)
		s.Listen = &l
	}
	rules := make([]StandbyRule, len(s.Standbys))
	for i, r := range s.Standbys {
		setDefault(&r.Tier, Hot)
		setDefault(&r.Count, 1)
		rules[i] = r
	}
	s.Standbys = rules
	p := &s.Policy
	setDefault(&p.Prediction, "on")
	setDefault(&p.Autonomy, Recommend)
	setDefault(&p.Horizon, Duration(10*time.Minute))
	setDefault(&p.PreProvision, 40)
	setDefault(&p.Activate, 80)
	setDefault(&p.Clear, 20)
	setDefault(&p.Suspicion.K, 3)
	setDefault(&p.Suspicion.M, 5)
	setDefault(&p.HoldDown, Duration(time.Minute))
	setDefault(&p.CoolDown, Duration(time.Hour))
	setDefault(&p.Margin, 20)
	setDefault(&p.OnFailure.Action, "restart")
	setDefault(&p.OnFailure.Restarts, 2)
	setDefault(&p.OnFailure.Observers, 2)
	setDefault(&p.OnFailure.Grace, Duration(3*time.Second))
	setDefault(&p.OnControlLoss, Failsafe)
	setDefault(&p.Canary.Weight, 10)
	setDefault(&p.Canary.Soak, Duration(time.Minute))
	if len(p.Ramp.Steps) == 0 {
		p.Ramp.Steps = []int{25, 50, 100}
	}
	setDefault(&p.Ramp.Soak, Duration(30*time.Second))
	setDefault(&p.Ramp.MaxErrors, 1.0)
	setDefault(&p.Ramp.MaxLatency, 2.0)
	setDefault(&p.DrainTimeout, Duration(30*time.Second))
	setDefault(&p.MinKeep, Duration(30*time.Minute))
	setDefault(&p.Failback.Mode, "manual")
	setDefault(&p.Failback.Soak, Duration(time.Hour))
	if p.DrillAge == nil {
		age := Duration(30 * 24 * time.Hour)
		p.DrillAge = &age
	}
	setDefault(&p.Benefit.OutageCost, Money(100_000))
	setDefault(&p.Benefit.MoveCost, Money(1_000))
	setDefault(&p.Benefit.Efficacy, 0.8)
	return s
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func (c *HTTPCheck) withDefaults() *HTTPCheck {
	if c == nil {
		return nil
	}
	d := *c
	setDefault(&d.Method, "GET")
	setDefault(&d.Status, 200)
	setDefault(&d.Timeout, Duration(time.Second))
	return &d
}

func (p *ProcessSpec) withDefaults() *ProcessSpec {
	if p == nil {
		return nil
	}
	d := *p
	setDefault(&d.StopGrace, Duration(5*time.Second))
	d.Ready, d.Drain, d.Serve = d.Ready.withDefaults(), d.Drain.withDefaults(), d.Serve.withDefaults()
	return &d
}
