package archtest

// row says what the packages matching from may import, apart from the standard
// library and themselves. Patterns are as in import patterns of the go command,
// relative to the module: "." is the root package, "a/*" one level below a, and
// "a/..." is a and all below it.
type row struct {
	from  string
	may   []string // patterns of packages of this module
	third []string // import paths of other modules, with all below them; anyone for no limit
	why   string   // printed with every refusal
}

const anyone = "*"

// table holds who may import whom. The first row that matches a package counts,
// so the particular stand before the general. What no row allows is refused;
// a package that no row matches is refused too.
var table = []row{
	{
		from: "bench/...", may: []string{".", "bench/db", "test/faults", "test/history", "test/smoke/cluster", "api/...", "internal/..."}, third: []string{anyone},
		why: "measures the built programs from outside",
	},

	// The vocabulary and the pure packages, which know it and nothing that acts.
	{
		from: ".",
		why:  "every package speaks the vocabulary, so whatever it imported, all would",
	},
	{
		from:  "scoring/consolidate",
		may:   []string{".", "scoring/detect", "scoring/calibrate", "scoring/hazard"},
		third: []string{"gonum.org/v1/gonum"},
		why:   "pure maths, and the one place where the methods meet: detected before, calibrated after",
	},
	{
		from:  "scoring/*",
		may:   []string{"."},
		third: []string{"gonum.org/v1/gonum"},
		why:   "pure maths, one method family per package, so that each can be tested and replaced alone",
	},
	{
		from:  "server/fsm/wire",
		third: []string{"google.golang.org/protobuf"},
		why:   "the bytes of the log must not change with anything but the .proto",
	},
	{
		from:  "server/fsm",
		may:   []string{".", "server/fsm/wire"},
		third: []string{"github.com/hashicorp/go-immutable-radix/v2", "google.golang.org/protobuf"},
		why:   "same log, same State, on every server: it may know neither raft nor anything that acts (docs/adr/0003)",
	},
	{
		from: "server/scheduler",
		may:  []string{".", "server/fsm", "scoring/cost"},
		why:  "plan, simulate, explain and backtest run the same pure function, so nothing that acts may hide in it",
	},
	{
		from: "server/operation",
		may:  []string{".", "server/fsm", "routing"},
		why:  "drivers run on agents: the server says what is to be done and never does it",
	},
	{
		from: "routing",
		may:  []string{"."},
		why:  "routes and rollout stages are values, read by agents and servers alike",
	},

	// Packages that act, behind interfaces of their callers.
	{
		from:  "probes",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "the interface and its cadence; a probe knows nothing of who runs it",
	},
	{
		from:  "probes/*",
		may:   []string{".", "probes", "internal/..."},
		third: []string{anyone},
		why:   "one package per technology, which knows neither its neighbours nor who runs it",
	},
	{
		from:  "drivers",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "the interface; a driver knows nothing of who runs it",
	},
	{
		from: "drivers/owned",
		may:  []string{".", "drivers", "internal/..."},
		why:  "what drivers know of any server they run, so it knows no technology and no client of one",
	},
	{
		from:  "drivers/process",
		may:   []string{".", "drivers", "drivers/owned", "probes", "internal/..."},
		third: []string{anyone},
		why:   "runs the group's probes for readiness and drills; cmd/agent supplies the implementations",
	},
	{
		from:  "drivers/*",
		may:   []string{".", "drivers", "drivers/owned", "internal/..."},
		third: []string{anyone},
		why:   "one package per technology, which knows neither its neighbours nor who runs it; what all do with servers of their own is in owned",
	},
	{
		from: "routing/follow",
		may:  []string{".", "routing"},
		why:  "what all that others own has in common when it follows a route, so it knows no technology",
	},
	{
		from: "routing/balance",
		may:  []string{"."},
		why:  "how work is shared out is a pure function, tried on recorded and made-up traffic",
	},
	{
		from:  "routing/proxy",
		may:   []string{".", "routing", "routing/balance", "internal/..."},
		third: []string{anyone},
		why:   "the agent's own router: it decides nothing but which endpoint does worse than the others (docs/adr/0200)",
	},
	{
		from:  "routing/*",
		may:   []string{".", "routing", "routing/follow", "internal/..."},
		third: []string{anyone},
		why:   "one adapter per technology: it is given routes and decides nothing",
	},
	{
		from:  "integrate/*",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "one package per foreign system, which knows neither its neighbours nor the server",
	},

	// The API: what agents, servers and people say to each other.
	{
		from: "api/forestallpb",
		third: []string{
			"github.com/grpc-ecosystem/grpc-gateway/v2", "google.golang.org/genproto",
			"google.golang.org/grpc", "google.golang.org/protobuf",
		},
		why: "generated from api/proto, so that clients in other modules can import it alone",
	},
	{
		from:  "api/*",
		may:   []string{".", "api/forestallpb", "api/convert", "api/openapi", "internal/..."},
		third: []string{anyone},
		why:   "adapters between the API and interfaces they declare: they know neither server nor agent",
	},

	// The two that wire. Neither imports the other: they meet in the API.
	{
		from: "agent/...",
		may: []string{
			".", "agent/...", "probes", "drivers", "scoring/detect", "scoring/forecast", "routing", "routing/proxy",
			"api/client", "api/convert", "api/forestallpb", "internal/...",
		},
		third: []string{anyone},
		why:   "an agent senses and acts, the leader decides; probes, drivers and sinks are handed to it by cmd/agent as interfaces",
	},
	{
		from: "server/lease",
		may:  []string{"."},
		why:  "the lease clock is arithmetic on times it is given",
	},
	{
		from:  "server/port",
		may:   []string{"internal/..."},
		third: []string{anyone},
		why:   "hands connections to whoever asked for them and reads none",
	},
	{
		from:  "server/consensus",
		may:   []string{".", "server/fsm", "internal/..."},
		third: []string{anyone},
		why:   "carries commands to the state machine and decides none",
	},
	{
		from:  "server/evidence",
		may:   []string{".", "server/fsm", "server/scheduler", "scoring/consolidate", "internal/..."},
		third: []string{anyone},
		why:   "keeps what agents said last and shows it to the scheduler as one consolidated view; it decides nothing",
	},
	{
		from: "server/reconcile",
		may:  []string{".", "server/fsm", "server/scheduler", "server/operation", "server/evidence", "server/lease", "routing", "scoring/canary", "scoring/calibrate", "scoring/consolidate"},
		why:  "the simulator runs what leads as it is, so it may know no network, disk or clock (docs/adr/0130)",
	},
	{
		from:  "server",
		may:   []string{".", "server/...", "scoring/...", "api/...", "integrate/...", "routing", "internal/..."},
		third: []string{anyone},
		why:   "the server decides and never acts on a resource: no probe, no driver, no agent",
	},

	// Programs and what stands outside the product.
	{
		from:  "cmd/agent",
		may:   []string{".", "agent/...", "probes/...", "drivers/...", "routing/...", "api/...", "internal/..."},
		third: []string{anyone},
		why:   "the explicit tables of probes and drivers live here; it shares no code with the server's program",
	},
	{
		from:  "cmd/server",
		may:   []string{".", "server/...", "integrate/...", "api/...", "ui", "internal/..."},
		third: []string{anyone},
		why:   "the explicit table of integrations lives here, and the one import of ui",
	},
	{
		from:  "cmd/forestall/...",
		may:   []string{".", "cmd/forestall/...", "api/client", "api/convert", "api/forestallpb", "internal/...", "sim/...", "scoring/...", "server/scheduler", "server/fsm", "drivers", "drivers/postgres", "agent/collect"},
		third: []string{anyone},
		why:   "the CLI speaks only the API; its verbs dev, simulate and backtest run simulator, scoring and planner in place, dev records what agents measure, snapshot reads a file without a cluster, and preflight looks at the host it runs on",
	},
	{
		from: "sim/...",
		may: []string{
			".", "sim/...", "agent/...", "server/...", "scoring/...", "probes/...", "drivers/...", "routing/...",
			"integrate/...", "api/...", "internal/...",
		},
		third: []string{anyone},
		why:   "the simulator holds the whole cluster in one process, and nothing but cmd/forestall imports it",
	},
	{
		from: "ui",
		why:  "files of the web UI, handed to the server as an fs.FS",
	},
	{
		from:  "examples/ledger",
		may:   []string{"examples/...", "internal/version", "test/faults", "test/history"},
		third: []string{anyone},
		why:   "its callers, their check and its faults are those of the bench; of what Forestall runs it has nothing inside",
	},
	{
		from:  "examples/...",
		may:   []string{"examples/...", "internal/version"},
		third: []string{anyone},
		why:   "an example stands for a user's own program, which has nothing of ours inside",
	},
	{
		from:  "test/...",
		may:   []string{".", "test/...", "api/...", "internal/..."},
		third: []string{anyone},
		why:   "drives the built programs from outside",
	},
	{
		from:  "jepsen-style-tests/...",
		may:   []string{".", "jepsen-style-tests/...", "test/faults", "test/history", "test/smoke/cluster", "api/...", "internal/..."},
		third: []string{anyone},
		why:   "drives the built programs from outside",
	},
	{
		from:  "internal/dbstats",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "database-specific telemetry, kept out of the agent",
	},
	{
		from:  "server/internal/*",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "parts of the server that do not depend on Raft or the planner",
	},
	{
		from: "internal/specdiff",
		may:  []string{"."},
		why:  "compares group specs for the API and the server",
	},
	{
		from:  "internal/conf",
		may:   []string{".", "internal/..."},
		third: []string{anyone},
		why:   "decodes the files of users, which are values of the vocabulary",
	},
	{
		from:  "internal/...",
		may:   []string{"internal/..."},
		third: []string{anyone},
		why:   "leaves without knowledge of the domain, so that anyone may use them",
	},
}

// pure lists the packages whose answers depend on their arguments alone; steady
// those in which, moreover, the order of a map must not show.
var (
	pure   = []string{".", "scoring/...", "server/fsm/...", "server/scheduler", "server/operation", "server/reconcile", "routing"}
	steady = []string{"server/fsm", "server/scheduler"}
)
