package archtest

// layer lists what a set of packages may import, apart from the standard library. Each field is
// a list of patterns, separated by spaces. Patterns are those of the go command, relative to the
// module: "a/*" is one level below a, and "a/..." is a and everything below it.
type layer struct {
	packages string
	may      string // packages of this module
	except   string // exceptions to may
	third    string // import paths of other modules, with all below them; anyone for no limit
	why      string // printed with every violation
}

const (
	anyone = "*"

	apiTypes  = "api/forestall "
	shared    = apiTypes + "internal/... "
	client    = shared + "api/... "
	protobuf  = "google.golang.org/protobuf "
	cli       = "cmd/forestall/internal/"
	analysis  = "cmd/forestall/analysis/* "
	cliBase   = cli + "cli " + cli + "format " + cli + "query " + cli + "render " + cli + "specfile "
	planner   = "server/scheduler/internal/"
	planning  = apiTypes + "server/fsm server/internal/facts server/internal/verdict internal/problem scoring/cost "
	situation = planning + planner + "situation "

	// serverIdentity manages servers, certificates and users.
	serverIdentity = "server/internal/trust server/internal/hostjoin server/internal/membership server/internal/auditor server/internal/access server/internal/approvals "
	// serverTop uses both the parts that run a log and serverIdentity.
	serverTop = "server server/internal/federation server/internal/monitoring "
)

// table holds the import rules. The first layer that contains a package applies, so specific
// ones come before general ones. A package in no layer is a violation.
var table = []layer{
	// The shared types and the pure packages, which import nothing that has side effects.
	{packages: "api/forestall server/fsm/internal/wire ui", third: protobuf, why: "every user would inherit its dependencies"},
	{packages: "routing internal/traffic internal/problem routing/internal/balance server/lease server/internal/ownership", may: apiTypes, why: "values and pure functions, for agents and servers alike"},
	{packages: "scoring/consolidate", may: apiTypes + "scoring/detect scoring/calibrate scoring/hazard", third: "gonum.org/v1/gonum", why: "combines the detectors and calibration"},
	{packages: "scoring/outlook/...", may: "scoring/outlook/... internal/series/history", third: "gonum.org/v1/gonum", why: "forecasts from a series' history alone"},
	{packages: "scoring/*", may: apiTypes + "internal/demand", third: "gonum.org/v1/gonum", why: "one method family per package, so that each can be tested and replaced alone"},
	{
		packages: "server/fsm", may: apiTypes + "internal/demand server/fsm/internal/wire", third: protobuf + "github.com/hashicorp/go-immutable-radix/v2",
		why: "the state machine is deterministic, and checks the planner independently",
	},
	{packages: "server/internal/facts server/internal/federation/sites", may: apiTypes + "server/fsm internal/disposal internal/problem", why: "pure functions of the state"},
	{packages: planner + "situation", may: planning, why: "the planner's input"},
	{packages: planner + "health " + planner + "placement " + planner + "fixture", may: situation, why: "independent of guards and rules"},
	{packages: planner + "guards " + planner + "vm", may: situation + planner + "placement " + planner + "guards", why: "the policy table selects rules and guards, not the reverse"},
	{packages: "server/scheduler/...", may: planning + planner + "*", except: planner + "fixture", why: "plan, simulate, explain and backtest share this pure function"},
	{packages: "server/operation", may: planning + "routing", why: "drivers run on agents; the server only sends tasks"},
	{
		packages: "server/reconcile", may: planning + "server/scheduler server/operation server/evidence server/lease routing scoring/* internal/traffic",
		why: "the simulator runs the leader loop unchanged, so it uses no network, disk or clock",
	},

	// Interfaces, and one package per technology.
	{packages: "probes drivers integrate/* server/port", may: shared, third: anyone, why: "independent of its callers and of its siblings"},
	{packages: "probes/* probes/internal/*", may: shared + "probes probes/internal/*", third: anyone, why: "one package per technology, independent of other probes"},
	{packages: "drivers/* drivers/internal/*", may: shared + "drivers drivers/owned drivers/internal/* probes", third: anyone, why: "one package per technology, independent of other drivers"},
	{packages: "routing/* routing/internal/* internal/net/sentinel", may: shared + "routing routing/internal/* routing/follow", third: anyone, why: "an adapter is given routes and decides nothing"},
	{packages: "internal/provider/ec2 cmd/provider-ec2", may: shared, third: "github.com/aws", why: "keeps the AWS SDK out of the server and the agent"},
	{
		packages: "internal/provider/...", may: shared, except: "internal/provider/ec2", third: "github.com/digitalocean/go-libvirt github.com/google/uuid libvirt.org/go/libvirtxml",
		why: "the AWS SDK stays in its own program",
	},

	// The API between agents, servers and operators.
	{
		packages: "api/forestallpb", third: protobuf + "github.com/grpc-ecosystem/grpc-gateway/v2 google.golang.org/genproto google.golang.org/grpc",
		why: "generated from api/proto, so that clients in other modules can import it alone",
	},
	{packages: "api/*", may: shared + "api/forestallpb api/convert api/openapi", third: anyone, why: "API adapters depend on their own interfaces, not on the server or the agent"},

	// The agent and the server. Neither imports the other.
	{packages: "agent/recording", may: apiTypes + "agent/collect probes", why: "the file format that agents write and backtests read"},
	{
		packages: "agent/...", may: client + "agent/... probes drivers scoring/detect scoring/forecast scoring/outlook routing routing/proxy", except: "agent api/rpc", third: anyone,
		why: "an agent senses and acts, and the leader decides; cmd/agent supplies probes, drivers and sinks",
	},
	{packages: "server/consensus", may: shared + "server/fsm", third: anyone, why: "replicates commands without interpreting them"},
	{packages: "server/evidence", may: shared + planning + "server/scheduler server/internal/served scoring/*", third: anyone, why: "stores agents' reports for the planner, and decides nothing"},
	{packages: serverTop, may: client + "server/... scoring/* integrate/* routing", except: "server", third: anyone, why: "the server never acts on a resource: no probe, no driver, no agent"},
	{
		packages: serverIdentity, may: client + "server/...", except: serverTop + "server/scheduler server/operation server/reconcile", third: anyone,
		why: "manages servers, certificates and users, and knows nothing about groups",
	},
	{
		packages: "server/internal/...", may: client + "server/... scoring/* routing", except: serverTop + serverIdentity, third: anyone,
		why: "serves the log of a datacenter or of the federation, so it knows nothing about certificates, users or the other log",
	},

	// The programs.
	{packages: "cmd/agent/...", may: client + "cmd/agent/... agent/... probes/... drivers/... routing/...", third: anyone, why: "lists the probes and drivers, and shares no code with the server"},
	{packages: "cmd/server", may: client + "server/... integrate/... ui", third: anyone, why: "lists the integrations, and embeds the UI"},
	{packages: "cmd/forestall", may: "cmd/forestall/... internal/version", third: "github.com/spf13/cobra golang.org/x/term", why: "only assembles the command tree"},
	{packages: cliBase, may: client + cliBase, third: anyone, why: "every command imports it, so it imports none of them"},
	{packages: cli + "metricinput", may: client + cliBase + analysis + "scoring/outlook", third: anyone, why: "holds the input flags of backtest and forecast"},
	{packages: cli + "simulation " + cli + "backtesting", may: client + cliBase + analysis + cli + "metricinput agent/recording scoring/consolidate scoring/outlook", third: anyone, why: "runs the control logic locally"},
	{packages: cli + "prediction", may: client + cliBase + analysis + cli + "metricinput scoring/outlook", third: anyone, why: "lists a cluster's forecasts, or computes them locally"},
	{packages: cli + "preflight", may: client + cliBase + "drivers/...", third: anyone, why: "checks a local server with its driver, before an agent manages it"},
	{packages: cli + "snapshot", may: client + cliBase + "server/fsm", third: anyone, why: "verifies snapshot files with the state machine's decoder"},
	{packages: cli + "dev", may: client + analysis + "drivers agent/collect agent/recording", third: anyone, why: "runs a local cluster, and records metrics as an agent does"},
	{packages: cli + "*", may: client + cli + "*", third: anyone, why: "commands use the API, never the simulator, the planner or a driver"},

	// Tools and tests.
	{
		packages: analysis + "sim/... cmd/internal/* test/faultlab/... test/eval/* internal/testkit/fakeapi server/fsm/fsmtest server/migratetest bench/scale bench/cost",
		may:      client + analysis + "sim/... test/... agent/... server/... scoring/* probes/... drivers/... routing/... integrate/*", third: anyone,
		why: "runs the product's own code in one process",
	},
	{
		packages: "test/... bench/... jepsen-style-tests/... internal/localcluster", may: client + "test/... bench/db jepsen-style-tests/...", third: anyone,
		why: "drives the built programs from outside",
	},
	{packages: "internal/testkit/...", may: client + "drivers drivers/owned probes", third: anyone, why: "fakes and checks, which no program imports"},
	{packages: "examples/...", may: "examples/... internal/version internal/testkit/faults internal/testkit/history", third: anyone, why: "examples represent users' programs, which do not import Forestall"},

	// The foundations, which agents, servers and the CLI share.
	{packages: "internal/series/usage", may: apiTypes, why: "finds limits in columns, wherever they were read from"},
	{packages: "internal/host/hardware internal/net/heartbeat internal/series/forecastwire", may: client + "scoring/*", third: anyone, why: "runs models on the host, or encodes their results"},
	{packages: "internal/net/historyrelay", may: client, third: anyone, why: "asks agents for a history, for servers and agents alike"},
	{packages: "internal/losscheck", may: apiTypes, why: "the data-loss rules of the simulator and the fault tests"},
	{packages: "internal/spec/* internal/db/*", may: shared, third: anyone, why: "reads specs or databases into the shared types"},
	{packages: "internal/install/diagnose", may: shared, third: anyone, why: "checks hosts and specs, for the CLI and the leader alike"},
	{packages: "internal/...", may: "internal/...", third: anyone, why: "leaf packages have no domain dependencies, so any package may use them"},
}

// pure lists the packages whose results must depend only on their arguments. steady lists
// those that must also not depend on map iteration order.
const (
	steady = "server/fsm server/scheduler/... server/internal/facts internal/disposal internal/problem "
	pure   = steady + "api/forestall scoring/... server/fsm/internal/wire server/operation server/reconcile routing internal/traffic internal/demand"
)
