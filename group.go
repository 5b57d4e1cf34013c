package forestall

import (
	"maps"
	"slices"
	"strings"
	"time"
)

// SchemaGroup is the version of the group document that this release writes.
// A file with a newer one is refused by name rather than half understood.
const SchemaGroup = "forestall.group/v1"

// SchemaEnvironment is the version of the environment document.
const SchemaEnvironment = "forestall.environment/v1"

// WriterPolicy says how many resources of a group may write at a time.
type WriterPolicy string

// The writer policies.
const (
	Single WriterPolicy = "single" // one epoch holder writes: rules 1 to 3
	Multi  WriterPolicy = "multi"  // all may write; the workload merges
)

// Autonomy says how far Forestall may go by itself.
type Autonomy string

// The levels of autonomy, from least to most.
const (
	Observe   Autonomy = "observe"   // score and decide, change nothing, propose nothing
	Recommend Autonomy = "recommend" // say what it would do (default)
	Approve   Autonomy = "approve"   // prepare the operation, wait for a person
	Auto      Autonomy = "auto"      // act
)

// GroupSpec is what a user declares: the document of `forestall group apply`.
type GroupSpec struct {
	Schema       string        `json:"schema"` // SchemaGroup
	ID           GroupID       `json:"id"`
	Kind         Kind          `json:"kind"`
	Workload     string        `json:"workload,omitempty"` // names the model; defaults to the driver
	Driver       string        `json:"driver"`
	WriterPolicy WriterPolicy  `json:"writer_policy,omitempty"` // default single
	Home         EnvironmentID `json:"home"`                    // where it lives when all is well
	Instances    int           `json:"instances,omitempty"`     // that carry the work, at home; default 1; more with writer_policy multi only
	DependsOn    []GroupID     `json:"depends_on,omitempty"`    // groups without which it is of no use: they move as a unit, and before it
	// CallerTimeout is the time limit of those who call the workload: past it an
	// answer is worth nothing. Latency is forecast against it.
	CallerTimeout Duration      `json:"caller_timeout,omitempty"`
	Process       *ProcessSpec  `json:"process,omitempty"`  // for driver process
	Postgres      *PostgresSpec `json:"postgres,omitempty"` // for driver postgres
	Redis         *RedisSpec    `json:"redis,omitempty"`    // for driver redis
	Metrics       MetricsSpec   `json:"metrics,omitzero"`
	Probes        []ProbeSpec   `json:"probes,omitempty"`
	Listen        *ListenSpec   `json:"listen,omitempty"` // where the agents' routers offer the service
	Standbys      []StandbyRule `json:"standbys,omitempty"`
	Policy        Policy        `json:"policy,omitzero"`
}

// ProcessSpec tells driver process how to run one instance. In Command, Env and
// Seed the words ${address}, ${host}, ${port}, ${data}, ${group}, ${resource}, ${artifact}
// and ${source} (the address of the resource to copy from; empty for the first)
// are replaced. No shell is involved.
type ProcessSpec struct {
	Command []string `json:"command"`
	// Artifact is what ${artifact} stands for: which release is placed from now on, such
	// as /opt/shop/1.4. What runs keeps its own: a rollout replaces it.
	Artifact  string            `json:"artifact,omitempty"`
	Env       map[string]string `json:"env,omitempty"`
	Port      int               `json:"port,omitempty"`  // 0: the agent chooses a free one
	Limits    Limits            `json:"limits,omitzero"` // enforced by cgroup where allowed, else rlimit
	Log       string            `json:"log,omitempty"`   // file below ${data} whose error lines are counted; default: its stderr
	StopGrace Duration          `json:"stop_grace,omitempty"`
	// DataSubdir is the part of ${data} whose size counts against Limits.Disk; default all.
	DataSubdir string `json:"data_subdir,omitempty"`
	// Ready, Drain and Verify are requests to the instance itself.
	Ready *HTTPCheck `json:"ready,omitempty"` // 200 only when it can take over (data caught up)
	Drain *HTTPCheck `json:"drain,omitempty"` // asks it to finish and take no new work
	Serve *HTTPCheck `json:"serve,omitempty"` // asks a standby to serve; default: it already does
	// OSUser is the operating system user that runs the command, with that user's
	// groups. The agent must run as root to switch users. Default: the agent's user.
	OSUser string `json:"os_user,omitempty"`
	// LogMaxSize is the size at which the instance's stdout and stderr files are
	// rotated. Two rotated files of each are kept. Default 16MiB.
	LogMaxSize Bytes `json:"log_max_size,omitempty"`
}

// Limits bound one instance; 0 is no limit. The driver passes them on in
// FORESTALL_LIMIT_MEMORY_BYTES, _DISK_BYTES, _OPEN_FILES, so that a process can
// hold itself to those the host cannot enforce without privilege (disk).
type Limits struct {
	Memory    Bytes `json:"memory,omitempty"`
	Disk      Bytes `json:"disk,omitempty"`
	OpenFiles int   `json:"open_files,omitempty"`
}

// HTTPCheck is one request with a deadline and what counts as success.
type HTTPCheck struct {
	Method  string   `json:"method,omitempty"` // default GET
	Path    string   `json:"path"`
	Status  int      `json:"status,omitempty"`  // default 200
	Body    string   `json:"body,omitempty"`    // must be contained in the answer: the proof of work
	Timeout Duration `json:"timeout,omitempty"` // default 1s
}

// MetricsSpec names, in the workload's own Prometheus metrics, the series that
// mean what every service has. What is not named is not read: it has no limit
// and no direction, so nothing could be concluded from it.
type MetricsSpec struct {
	Path     string        `json:"path,omitempty"`     // such as /metrics; empty: none
	Requests string        `json:"requests,omitempty"` // counter of completed requests
	Errors   string        `json:"errors,omitempty"`   // counter of failed requests
	Latency  string        `json:"latency,omitempty"`  // histogram, seconds
	Limits   []MetricLimit `json:"limits,omitempty"`   // series that must not reach a limit
}

// MetricLimit is a gauge that means failure when it reaches Limit.
type MetricLimit struct {
	Metric string  `json:"metric"`
	Limit  float64 `json:"limit"`
}

// ProbeSpec is an active check that proves a completed unit of work, each time
// on a fresh connection and with a deadline.
type ProbeSpec struct {
	Name     string     `json:"name"`
	Type     string     `json:"type"` // one of ProbeTypes
	HTTP     *HTTPCheck `json:"http,omitempty"`
	Command  []string   `json:"command,omitempty"`  // exec: Nagios plugin contract; ${address} and friends are replaced
	Interval Duration   `json:"interval,omitempty"` // default 1s
	Timeout  Duration   `json:"timeout,omitempty"`  // default 1s, at most Interval x 5
	Vantage  string     `json:"vantage,omitempty"`  // own, peers or all (default): which agents ask
	// Options say what to ask for, by type; Expect what must hold of the answer,
	// each an Expectation. See ProbeTypes.
	Options map[string]string `json:"options,omitempty"`
	Expect  []string          `json:"expect,omitempty"`
}

// ListenSpec is the address at which every agent's router offers the group.
type ListenSpec struct {
	Address string   `json:"address"`         // host:port, on each node with a router
	Nodes   []NodeID `json:"nodes,omitempty"` // which nodes route; default all
	// HoldFor is how long a new connection waits for an endpoint instead of
	// being refused; HoldMax how many may wait.
	HoldFor Duration `json:"hold_for,omitempty"`
	HoldMax int      `json:"hold_max,omitempty"`
	// Protocol is tcp (default): bytes are not looked at; http: each request is balanced
	// by itself, of a group with many writers; or postgres: a session is held between two
	// transactions while its writer moves, for HoldFor too.
	Protocol string `json:"protocol,omitempty"`
	// TLS says what a client that asks for encryption gets, protocol postgres
	// only: refuse (default), so that its transactions can be seen; or pass, end
	// to end with the server, and then it is cut when its writer moves.
	TLS string `json:"tls,omitempty"`
	// PassFile is the path, on each node, of a file in the format of libpq's
	// ~/.pgpass. A session of a user in it is carried over to the next writer;
	// any other is ended between two transactions. Protocol postgres only.
	PassFile string `json:"pass_file,omitempty"`
	// Balance is adaptive (default): of many writers one that does worse than the others
	// gets less than the route says, until it is well; or fixed: each gets what the route
	// says. A single writer's route is always fixed.
	Balance string `json:"balance,omitempty"`
	// AnswerWithin is how long a request may take until its answer begins, waiting for
	// an endpoint and another try included; after that its client is told that there is
	// none. 0: as long as the client waits. Protocol http only.
	AnswerWithin Duration `json:"answer_within,omitempty"`
	// HedgeAfter is after how long without an answer a request that changes nothing is sent
	// to another endpoint as well; the first answer counts. At most one request in five is
	// sent again, for this or because it failed. 0: never. Protocol http only.
	HedgeAfter Duration `json:"hedge_after,omitempty"`
	// StartRate is how many new connections a second, of protocol http requests, a router
	// gives to an endpoint in the first minute of its work; others get the rest, or it waits
	// its turn for HoldFor at most (docs/adr/0269). 0: no limit.
	StartRate int `json:"start_rate,omitempty"`
	// Prefer is near: of many writers a router gives its callers to those in its own
	// environment, as far as their weights allow; empty: to all, wherever they are.
	Prefer string `json:"prefer,omitempty"`
	// TrustedProxies lists the IP addresses or CIDR ranges of proxies in front of the
	// router. Their Forwarded, X-Forwarded-For, X-Forwarded-Host and X-Forwarded-Proto
	// headers are kept; those of other clients are discarded. Protocol http only.
	// Default: none.
	TrustedProxies []string `json:"trusted_proxies,omitempty"`
}

// The protocols that a router knows, what it does with encryption, and how it shares
// out work.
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

// StandbyCost is the price of a standby in e for an hour: of the first rule that names
// one, else the environment's.
func (s GroupSpec) StandbyCost(e Environment) Money {
	for _, r := range s.Standbys {
		if r.Environment == e.ID && r.HourlyCost > 0 {
			return r.HourlyCost
		}
	}
	return e.HourlyCost
}

// StandbyRule is one pre-provisioning rule: when, where, what, how many, and
// what it may cost. The first rule that fits decides.
type StandbyRule struct {
	When        StandbyWhen    `json:"when,omitzero"`
	Environment EnvironmentID  `json:"environment"`
	Tier        Tier           `json:"tier,omitempty"` // default hot
	Size        string         `json:"size,omitempty"` // driver's word for capacity; default as the source. No driver of this release has sizes: refused
	Count       int            `json:"count,omitempty"`
	Minimum     StandbyMinimum `json:"minimum,omitzero"`
	HourlyCost  Money          `json:"hourly_cost,omitempty"` // of one such standby; default the environment's
}

// StandbyWhen is the trigger of a rule: a score, a kind, or always (a floor).
type StandbyWhen struct {
	Score  int  `json:"score,omitempty"`  // percent; default the policy's preprovision
	Kind   Kind `json:"kind,omitempty"`   // default any
	Always bool `json:"always,omitempty"` // keep Count at all times: the standby floor
}

// StandbyMinimum is the service level below which no predictive move goes to a
// standby, and a failover only where nothing better is left.
type StandbyMinimum struct {
	RequestsPerSecond int     `json:"requests_per_second,omitempty"` // refused: nothing measures it before a standby serves
	Availability      float64 `json:"availability,omitempty"`        // percent of probes passed since it was ready, 0 to 100; needs probes
}

// Policy says when and how a group may be moved.
type Policy struct {
	// Prediction "off" leaves only the reactive path. Default "on".
	Prediction string   `json:"prediction,omitempty"`
	Autonomy   Autonomy `json:"autonomy,omitempty"`
	// AutonomyFor overrides Autonomy for a kind of operation.
	AutonomyFor  map[OperationKind]Autonomy `json:"autonomy_for,omitempty"`
	Horizon      Duration                   `json:"horizon,omitempty"`      // how far ahead the score looks
	PreProvision int                        `json:"preprovision,omitempty"` // percent
	Activate     int                        `json:"activate,omitempty"`     // percent
	Clear        int                        `json:"clear,omitempty"`        // percent; below it for HoldDown is well again
	Suspicion    Suspicion                  `json:"suspicion,omitzero"`
	HoldDown     Duration                   `json:"hold_down,omitempty"`
	CoolDown     Duration                   `json:"cool_down,omitempty"`
	Margin       int                        `json:"margin,omitempty"` // percent by which the destination must be healthier
	OnFailure    OnFailure                  `json:"on_failure,omitzero"`
	// OnControlLoss: failsafe, fence or keep_writing (rule 9); for single writers.
	OnControlLoss string         `json:"on_control_loss,omitempty"`
	Canary        Canary         `json:"canary,omitzero"`
	Ramp          Ramp           `json:"ramp,omitzero"`
	DrainTimeout  Duration       `json:"drain_timeout,omitempty"`
	MinKeep       Duration       `json:"min_keep,omitempty"`    // of a standby, before scale-down
	SpendLimit    Money          `json:"spend_limit,omitempty"` // per hour for all standbys; 0 = none
	Failback      FailbackPolicy `json:"failback,omitzero"`
	DrillAge      *Duration      `json:"drill_age,omitempty"` // auto needs a passed drill this recent; "0s": not asked; default 30d
	Benefit       Benefit        `json:"benefit,omitzero"`
	Windows       []Window       `json:"windows,omitempty"` // when predictive moves are allowed; empty = always
	// Maintenance is when the group is under maintenance each week by itself.
	Maintenance []Window `json:"maintenance,omitempty"`
}

// Suspicion is k of the last m scores, one a second.
type Suspicion struct {
	K int `json:"k,omitempty"`
	M int `json:"m,omitempty"`
}

// OnFailure is the reactive policy: restart in place (Restarts times within a
// cool-down), then move; or move at once.
type OnFailure struct {
	Action    string   `json:"action,omitempty"` // restart or move
	Restarts  int      `json:"restarts,omitempty"`
	Observers int      `json:"observers,omitempty"` // vantage points that must agree, unless the fault is hard
	Grace     Duration `json:"grace,omitempty"`     // before silence or failing probes count as failed
}

// Canary is the share that the destination gets before the ramp.
type Canary struct {
	// WarmUp is for how long the destination gets copies of reads before that, so that
	// its caches are no longer empty; 0: none. With listen.protocol http only.
	WarmUp Duration `json:"warm_up,omitempty"`
	Weight int      `json:"weight,omitempty"` // percent, 1 to 50
	Soak   Duration `json:"soak,omitempty"`
}

// Ramp is the rest of the way.
type Ramp struct {
	Steps []int    `json:"steps,omitempty"` // percent, rising, the last is 100
	Soak  Duration `json:"soak,omitempty"`  // at each step
	// MaxErrors is the share of the router's new connections to the destination,
	// in percent, past which the ramp is undone.
	MaxErrors float64 `json:"max_errors,omitempty"`
	// MaxLatency is how many times as long as at the source answers may take at the
	// destination; where they surely take longer, the ramp is undone. Many writers only.
	MaxLatency float64 `json:"max_latency,omitempty"`
}

// FailbackPolicy is the way home: never, manual, scheduled or auto, after Soak.
type FailbackPolicy struct {
	Mode string   `json:"mode,omitempty"`
	Soak Duration `json:"soak,omitempty"`
}

// Benefit weighs a move: p x OutageCost x Efficacy > MoveCost.
type Benefit struct {
	OutageCost Money   `json:"outage_cost,omitempty"` // of one failure that users feel
	MoveCost   Money   `json:"move_cost,omitempty"`   // of one move, with its risk
	Efficacy   float64 `json:"efficacy,omitempty"`    // chance that moving averts a host-borne failure, 0 to 1
}

// Window is a time of each week, in UTC.
type Window struct {
	Days  []string `json:"days,omitempty"` // mon ... sun; empty = every day
	Start string   `json:"start"`          // 15:04
	End   string   `json:"end"`            // 15:04; not after Start means past midnight
}

// String is such as "sat,sun 22:30-02:00".
func (w Window) String() string {
	return strings.TrimSpace(strings.Join(w.Days, ",") + " " + w.Start + "-" + w.End)
}

// Open gives the bounds of the occurrence of w that has begun at now and not
// ended. One past midnight belongs to the day on which it began; one that cannot
// be read is never open.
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

// NamesArtifact reports whether another release would be another command.
func (p ProcessSpec) NamesArtifact() bool {
	named := func(s string) bool { return strings.Contains(s, "${artifact}") }
	return slices.ContainsFunc(p.Command, named) || slices.ContainsFunc(slices.Collect(maps.Values(p.Env)), named)
}

// For is s as it holds for r, which is of the release that it was placed with.
func (s GroupSpec) For(r Resource) GroupSpec {
	if s.Process != nil && r.Artifact != "" {
		p := *s.Process
		p.Artifact = r.Artifact
		s.Process = &p
	}
	return s
}

// Group is a spec with what the cluster knows about it. The FSM owns it.
type Group struct {
	Spec          GroupSpec   `json:"spec"`
	Epoch         uint64      `json:"epoch"`               // fencing number; every order bears it
	Taken         uint64      `json:"taken,omitempty"`     // the highest that a node has seen which no server issued, as far as is known
	Operation     OperationID `json:"operation,omitempty"` // the one that runs
	MovedAt       time.Time   `json:"moved_at,omitzero"`   // completion of the last automatic hop
	CoolDownUntil time.Time   `json:"cool_down_until,omitzero"`
	DrilledAt     time.Time   `json:"drilled_at,omitzero"` // last passed drill
	Route         Route       `json:"route,omitzero"`
	UnitMove      *UnitMove   `json:"unit_move,omitempty"` // where its unit is to meet; nil: it has met, or there is none
	LastDecision  DecisionID  `json:"last_decision,omitempty"`
	CreatedAt     time.Time   `json:"created_at,omitzero"`
	Sync          SyncState   `json:"sync,omitzero"`      // for whom its writer waits, and who may take over without loss
	Deleting      bool        `json:"deleting,omitempty"` // its resources are being stopped, or handed back; it goes with the last one
	ControlLoss   ControlLoss `json:"control_loss,omitzero"`
	Recovery      *Recovery   `json:"recovery,omitempty"` // nil: this state is the newest that there was
	Index         uint64      `json:"index"`              // Raft index of the last change of the spec: the etag
}

// What a single writer does when no server answers (rule 9).
const (
	Failsafe    = "failsafe"     // goes on while every other member promises not to take over
	Fence       = "fence"        // is stopped when its lease ends
	KeepWriting = "keep_writing" // goes on, and nobody takes over because its lease ended
)

// NextEpoch is the next one to be issued: above all that anybody has seen (DESIGN
// rule 12, docs/adr/0115).
func (g Group) NextEpoch() uint64 { return max(g.Epoch, g.Taken) + 1 }

// Outlasting is how long another host waits until a lease of ttl is over for certain:
// over it two monotonic clocks may differ by one part in twenty (DESIGN 12).
func Outlasting(ttl time.Duration) time.Duration { return ttl + ttl/20 }

// ControlLoss is what the writer of Epoch may do when no server answers, as far
// as it may have been told. A writer of another epoch was told nothing: Fence.
type ControlLoss struct {
	Epoch uint64 `json:"epoch"`
	// Policy is the one that lets it do most, of those that it may go by.
	Policy string `json:"policy"`
	// Confirmed is a Raft index: it knows the members as they were then or later.
	Confirmed uint64 `json:"confirmed"`
}

// Disposition is what becomes of the resources of a group that is deleted.
type Disposition string

// The dispositions.
const (
	Refuse  Disposition = "refuse"  // while there are any: no deletion
	Stop    Disposition = "stop"    // each is drained, fenced and removed; the group goes with the last one
	Release Disposition = "release" // they run on as they are, in nobody's care: it is forgotten at once
	// Each is handed back to its owner as it runs; the group goes with the last one.
	HandBack Disposition = "hand-back"
	// The same of what carries the work, once the standbys are stopped and removed.
	HandBackAlone Disposition = "hand-back-alone"
)

// WithDefaults returns s with every field that the user left out set to the
// default (docs/architecture.md, "Defaults"); it never changes what was given.
func (s GroupSpec) WithDefaults() GroupSpec {
	def(&s.Schema, SchemaGroup)
	def(&s.Workload, s.Driver)
	def(&s.WriterPolicy, Single)
	def(&s.Instances, 1)
	def(&s.CallerTimeout, Duration(time.Second))
	for _, d := range driverTable {
		s = d.defaults(s)
	}
	probes := make([]ProbeSpec, len(s.Probes))
	for i, p := range s.Probes {
		def(&p.Interval, Duration(time.Second))
		def(&p.Timeout, Duration(time.Second))
		def(&p.Vantage, "all")
		p.HTTP = p.HTTP.withDefaults()
		probes[i] = p
	}
	s.Probes = probes
	if s.Listen != nil {
		l := *s.Listen
		def(&l.HoldFor, Duration(2*time.Second))
		def(&l.HoldMax, 1024)
		s.Listen = &l
	}
	rules := make([]StandbyRule, len(s.Standbys))
	for i, r := range s.Standbys {
		def(&r.Tier, Hot)
		def(&r.Count, 1)
		rules[i] = r
	}
	s.Standbys = rules
	p := &s.Policy
	def(&p.Prediction, "on")
	def(&p.Autonomy, Recommend)
	def(&p.Horizon, Duration(10*time.Minute))
	def(&p.PreProvision, 40)
	def(&p.Activate, 80)
	def(&p.Clear, 20)
	def(&p.Suspicion.K, 3)
	def(&p.Suspicion.M, 5)
	def(&p.HoldDown, Duration(time.Minute))
	def(&p.CoolDown, Duration(time.Hour))
	def(&p.Margin, 20)
	def(&p.OnFailure.Action, "restart")
	def(&p.OnFailure.Restarts, 2)
	def(&p.OnFailure.Observers, 2)
	def(&p.OnFailure.Grace, Duration(3*time.Second))
	def(&p.OnControlLoss, Failsafe)
	def(&p.Canary.Weight, 10)
	def(&p.Canary.Soak, Duration(time.Minute))
	if len(p.Ramp.Steps) == 0 {
		p.Ramp.Steps = []int{25, 50, 100}
	}
	def(&p.Ramp.Soak, Duration(30*time.Second))
	def(&p.Ramp.MaxErrors, 1.0)
	def(&p.Ramp.MaxLatency, 2.0)
	def(&p.DrainTimeout, Duration(30*time.Second))
	def(&p.MinKeep, Duration(30*time.Minute))
	def(&p.Failback.Mode, "manual")
	def(&p.Failback.Soak, Duration(time.Hour))
	if p.DrillAge == nil {
		age := Duration(30 * 24 * time.Hour)
		p.DrillAge = &age
	}
	def(&p.Benefit.OutageCost, Money(100_000))
	def(&p.Benefit.MoveCost, Money(1_000))
	def(&p.Benefit.Efficacy, 0.8)
	return s
}

func def[T comparable](field *T, value T) {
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
	def(&d.Method, "GET")
	def(&d.Status, 200)
	def(&d.Timeout, Duration(time.Second))
	return &d
}

func (p *ProcessSpec) withDefaults() *ProcessSpec {
	if p == nil {
		return nil
	}
	d := *p
	def(&d.StopGrace, Duration(5*time.Second))
	d.Ready, d.Drain, d.Serve = d.Ready.withDefaults(), d.Drain.withDefaults(), d.Serve.withDefaults()
	return &d
}
