package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// Nodes and groups are spread evenly over these environments.
var environments = [...]forestall.EnvironmentID{"east", "west", "north"}

const patience = 5 * time.Minute

// fleet is a running cluster with its agents.
type fleet struct {
	options
	size      int
	results   *table
	leaderCPU float64 // cores in the steady state
	unsafe    error   // see reportFenced

	cluster   *localcluster.Cluster
	metricsOf map[string]string // address by server ID
	world     world
	nodes     []agent.Config
	workers   []*workerProcess // each has agents of one environment and kind; those for light agents are last
	serverDir string
	agentsDir string
}

func nodeID(i int) forestall.NodeID   { return forestall.NodeID(fmt.Sprintf("n%04d", i)) }
func groupID(i int) forestall.GroupID { return forestall.GroupID(fmt.Sprintf("g%05d", i)) }

func (f *fleet) groups() int { return 2 * f.size }

// routedEverywhere returns the number of groups that keep the default of listening on every node.
// Each change of such a route is work for all agents, which share this machine.
func (f *fleet) routedEverywhere() int {
	if f.size <= 100 {
		return f.groups()
	}
	return max(1, min(f.groups(), f.sharedRoutes))
}

func (f *fleet) start(ctx context.Context) (err error) {
	for i := range f.realWorkers() + workersFor(f.size-f.real, lightPerWorker) {
		heap := realHeap
		if i >= f.realWorkers() {
			heap = lightHeap * f.size / workersFor(f.size-f.real, lightPerWorker)
		}
		worker, err := startWorker(&f.world, heap)
		if err != nil {
			return err
		}
		f.workers = append(f.workers, worker)
	}
	go f.collectInTurn(ctx)
	if f.serverDir, err = os.MkdirTemp("", "forestall-scale-"); err != nil {
		return err
	}
	// Real agents do not share a disk with each other or with the servers.
	if f.agentsDir, err = os.MkdirTemp("/dev/shm", "forestall-scale-"); err != nil {
		return err
	}
	ports, err := local.Ports(3)
	if err != nil {
		return err
	}
	cfg := localcluster.Config{Bin: f.bin, Dir: f.serverDir, More: map[string]string{}}
	f.metricsOf = map[string]string{"s1": ports[0], "s2": ports[1], "s3": ports[2]}
	for id, address := range f.metricsOf {
		cfg.More[id] = fmt.Sprintf("metrics: %q\n", address)
	}
	if f.cluster, err = localcluster.Up(ctx, cfg); err != nil {
		return err
	}
	return f.cluster.AddEnvironment(ctx, "north")
}

// workersFor returns the number of workers for some agents, which is the same in each environment.
func workersFor(agents, perWorker int) int {
	perRound := perWorker * len(environments)
	return (agents + perRound - 1) / perRound * len(environments)
}

func (f *fleet) realWorkers() int { return workersFor(f.real, realPerWorker) }

// worker returns the worker of node i.
func (f *fleet) worker(i int) *workerProcess {
	workers := f.workers[:f.realWorkers()]
	if i >= f.real {
		workers = f.workers[f.realWorkers():]
	}
	return workers[i%len(workers)]
}

// reportFenced adds the number of primaries that were fenced since the last call. A
// stall of seconds means that the machine was too small to simulate the agents.
func (f *fleet) reportFenced(during string) {
	var stall time.Duration
	for _, worker := range f.workers {
		_ = worker.Call("Worker.Stall", stall, &stall) // fails for a killed worker
	}
	n := f.world.fenced.Swap(0)
	if f.results.add(during+": primaries fenced", "%d (agent stall %.1f s)", n, stall.Seconds()); n > 0 {
		f.unsafe = errors.Join(f.unsafe, fmt.Errorf("%s: %d healthy primaries were fenced", during, n))
	}
}

func (f *fleet) join(ctx context.Context, i int) error {
	token, err := f.cluster.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: "agent", Environment: string(environments[i%3]), Ttl: durationpb.New(time.Hour)})
	if err != nil {
		return err
	}
	cfg := agent.DefaultConfig()
	cfg.Node, cfg.Address = nodeID(i), fmt.Sprintf("127.1.%d.%d", i/250, i%250+1)
	cfg.Peer = cfg.Address + ":7600"
	cfg.DataDir, cfg.Slots = filepath.Join(f.agentsDir, string(cfg.Node)), 32
	cfg.Servers, cfg.JoinToken = f.cluster.Addresses, token.GetSecret()
	cfg.MemoryLimit, cfg.GCPercent = 4<<30, 1000 // both apply to the whole worker process; see collectInTurn
	f.nodes[i] = cfg
	return f.call(i, "Worker.Start", cfg)
}

// call calls the worker of node i.
func (f *fleet) call(i int, method string, argument any) error {
	return f.worker(i).Call(method, argument, new(bool))
}

func (f *fleet) stop() {
	for _, worker := range f.workers {
		worker.kill()
	}
	if f.cluster != nil {
		f.cluster.Down()
	}
	if f.profiles != "" {
		for server := range f.metricsOf {
			if log, err := os.ReadFile(filepath.Join(f.serverDir, server+".log")); err == nil {
				_ = os.WriteFile(filepath.Join(f.profiles, fmt.Sprintf("%s-%d.log", server, f.size)), log, 0o600) // only for debugging
			}
		}
	}
	if err := errors.Join(os.RemoveAll(f.serverDir), os.RemoveAll(f.agentsDir)); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

// spec returns group i. Every node routes the first groups, and two nodes route each of the others.
func (f *fleet) spec(i int) forestall.GroupSpec {
	s := forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: groupID(i), Kind: forestall.Service, WriterPolicy: forestall.Multi, Home: environments[i%3],
		Driver: "process", Process: &forestall.ProcessSpec{Command: []string{"fake"}},
		Probes:   []forestall.ProbeSpec{{Name: "port", Type: "tcp"}},
		Listen:   &forestall.ListenSpec{Address: fmt.Sprintf("127.0.0.1:%d", 10000+i%50000)},
		Standbys: []forestall.StandbyRule{{Environment: environments[(i+1)%3], Tier: forestall.Hot, Count: 1}},
		Policy:   forestall.Policy{Autonomy: forestall.Auto, DrillAge: new(forestall.Duration(0))},
	}
	s.Standbys[0].When.Always = true
	if i%4 == 3 {
		s.Kind, s.WriterPolicy, s.Policy.OnControlLoss = forestall.Database, forestall.Single, f.onControlLoss
	}
	if i >= f.routedEverywhere() {
		nodes := f.size
		if i < 2*f.real { // the light agents have not joined yet
			nodes = f.real
		}
		s.Listen.Nodes = []forestall.NodeID{nodeID(i / 2), nodeID((i/2 + 1) % nodes)}
	}
	return s
}

func (f *fleet) apply(ctx context.Context, spec forestall.GroupSpec) error {
	m, err := convert.Message(spec, &forestallpb.GroupSpec{})
	if err == nil {
		_, err = f.cluster.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: m})
	}
	return err
}

// down returns the groups that have no serving resource.
func (f *fleet) down() (groups []forestall.GroupID) {
	for i := range f.groups() {
		if f.world.of(groupID(i)).active() == "" {
			groups = append(groups, groupID(i))
		}
	}
	return groups
}

func (f *fleet) untilServing(ctx context.Context) error {
	waiting := f.down()
	err := local.Until(ctx, patience, "service in every group", func(context.Context) (bool, error) {
		for len(waiting) > 0 && f.world.of(waiting[0]).active() != "" { // a scan of all groups would take CPU time from them
			if waiting = waiting[1:]; len(waiting) == 0 {
				waiting = f.down()
			}
		}
		return len(waiting) == 0, nil
	})
	if down := f.down(); err != nil && len(down) > 0 {
		return fmt.Errorf("%w: %d groups are down:\n%s", err, len(down), f.explain(down[0]))
	}
	return err
}

func (f *fleet) explain(id forestall.GroupID) []byte {
	why, _ := f.cluster.Command("forestall", "explain", string(id), "--verbose").CombinedOutput() // includes any error
	return why
}

func (f *fleet) untilSettled(ctx context.Context) error {
	return f.untilMetrics(ctx, "an active instance and a standby in every group", func(m metrics) bool {
		active, _ := m.series("forestall_resources", `"Active"`)
		protected, _ := m.series("forestall_resources", `"Standby"`)
		return m.sum("forestall_operations_running") == 0 && min(active, protected) >= f.groups()
	})
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}
