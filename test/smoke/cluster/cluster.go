// Package cluster starts three servers and any number of agents from the built
// binaries, on loopback or on separate simulated hosts. The smoke tests, benchmarks
// and jepsen-style tests use it. It observes the cluster only through the API.
package cluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/conf"
)

// Config describes the cluster that [Up] starts.
type Config struct {
	Name     string            // cluster name; default smoke
	Bin      string            // folder of the built programs
	Dir      string            // existing, dedicated directory for all state
	Agents   map[string]string // environment of each node
	More     map[string]string // extra configuration lines, by node or server ID
	Storage  string            // optional Raft storage backend
	Profile  string            // optional Raft timeout profile
	LeaseTTL string            // optional writer lease duration
	DataDirs map[string]string // data directories by server ID; default Dir/ID
	// On returns the host for the named process. If it is nil, all processes run on
	// loopback.
	On func(name string) Host
}

// Host is a simulated host, such as a network namespace.
type Host interface {
	Address() string                // returns the host's IP address
	Command(args []string) []string // wraps a command line to run on the host
	Start(start func() error) error // calls start so that the new process runs on the host
	Dial(ctx context.Context, network, address string) (net.Conn, error)
}

// Operator is the name passed to Config.On for the API client's host.
const Operator = "operator"

// Cluster is three servers and some agents.
type Cluster struct {
	*client.Client
	Dir       string
	Bin       string
	Addresses []string // the servers' API addresses
	Servers   []*local.Process
	Agents    map[string]*local.Process

	on   func(name string) Host
	more map[string]string
}

// IDs of the servers.
var ids = [...]string{"s1", "s2", "s3"}

// Up starts servers, waits for a leader, and starts the agents that cfg names.
// The caller calls Down, also after an error.
func Up(ctx context.Context, cfg Config) (*Cluster, error) {
	c := &Cluster{Dir: cfg.Dir, Bin: cfg.Bin, Agents: map[string]*local.Process{}, on: cfg.On, more: cfg.More}
	ports, err := c.ports(2, ids[:]...)
	if err != nil {
		return c, err
	}
	c.Addresses = ports[:len(ids)]
	gossip := ports[len(ids):]
	if out, err := c.Command("forestall-server", "init", "-cluster", cmp.Or(cfg.Name, "smoke"), "-servers", strings.Join(ids[:], ","), "-out", c.path("trust")).CombinedOutput(); err != nil {
		return c, fmt.Errorf("make certificates: %w: %s", err, out)
	}
	for i, id := range ids {
		data := cfg.DataDirs[id]
		if data == "" {
			data = c.path(id)
		}
		text := fmt.Sprintf("schema: forestall.server/v1\nid: %s\ndata_dir: %s\ntls_dir: %s\nlisten: %q\ngossip: %q\njoin: [%q, %q, %q]\nbootstrap_expect: 3\n",
			id, data, c.path("trust", id), c.Addresses[i], gossip[i], gossip[0], gossip[1], gossip[2])
		for key, value := range map[string]string{"storage": cfg.Storage, "profile": cfg.Profile, "lease_ttl": cfg.LeaseTTL} {
			if value != "" {
				text += key + ": " + value + "\n"
			}
		}
		if _, err := c.StartServer(id, text+cfg.More[id]); err != nil {
			return c, err
		}
	}
	if c.Client, err = c.Dial(c.Addresses...); err != nil {
		return c, err
	}
	if err := c.UntilLeader(ctx, 20*time.Second); err != nil {
		return c, err
	}
	for _, env := range []string{"east", "west"} {
		if _, err := c.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: env, FailureDomain: []string{"loopback", env}}}); err != nil {
			return c, err
		}
	}
	for node, env := range cfg.Agents {
		if err := c.StartAgent(ctx, node, env); err != nil {
			return c, err
		}
	}
	return c, c.UntilConnected(ctx, 20*time.Second, len(cfg.Agents))
}

// Dial returns a client for the given servers that uses the admin certificate.
func (c *Cluster) Dial(addresses ...string) (*client.Client, error) {
	keys, err := tlsx.Load(c.path("trust", "operator"), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	cfg := client.Config{Addresses: addresses, TLS: keys.ClientConfig("h2")}
	if c.on != nil {
		cfg.Options = append(cfg.Options, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return c.on(Operator).Dial(ctx, "tcp", address)
		}))
	}
	return client.Dial(cfg)
}

// ports are n addresses for each of some processes: first one of each, in order,
// then the next. Those on hosts of their own all have the same ports.
func (c *Cluster) ports(n int, names ...string) ([]string, error) {
	if c.on == nil {
		return local.Ports(n * len(names))
	}
	var out []string
	for i := range n {
		for _, name := range names {
			out = append(out, net.JoinHostPort(c.on(name).Address(), strconv.Itoa(7501+i)))
		}
	}
	return out, nil
}

// StartServer starts another server with the given configuration text.
func (c *Cluster) StartServer(id, config string) (*local.Process, error) {
	p, err := c.run(id, "forestall-server", config)
	if p != nil {
		c.Servers = append(c.Servers, p)
	}
	return p, err
}

// StartAgent makes a token and joins a node with it.
func (c *Cluster) StartAgent(ctx context.Context, node, environment string) error {
	t, err := c.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: "agent", Environment: environment, Ttl: durationpb.New(time.Hour)})
	if err != nil {
		return err
	}
	text, err := c.AgentConfig(node, environment, t.GetSecret())
	if err != nil {
		return err
	}
	p, err := c.run(node, "forestall-agent", text+c.more[node])
	c.Agents[node] = p
	return err
}

// AgentConfig returns the configuration of an agent that joins with the given token.
func (c *Cluster) AgentConfig(node, environment, secret string) (string, error) {
	ports, err := c.ports(2, node)
	if err != nil {
		return "", err
	}
	address, _, err := net.SplitHostPort(ports[0])
	if err != nil {
		return "", err
	}
	token := c.path(node + ".token")
	if err := os.WriteFile(token, []byte(secret), 0o600); err != nil {
		return "", err
	}
	return fmt.Sprintf("schema: forestall.agent/v1\nnode: %s\nenvironment: %s\naddress: %q\ndata_dir: %s\nservers: [%q, %q, %q]\ngossip: %q\npeer: %q\njoin_token_file: %s\n",
		node, environment, address, c.path(node), c.Addresses[0], c.Addresses[1], c.Addresses[2], ports[0], ports[1], token), nil
}

// run starts a program with a configuration file.
func (c *Cluster) run(name, program, config string) (*local.Process, error) {
	path := c.path(name + ".yaml")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		return nil, err
	}
	p := &local.Process{Name: name, Args: []string{filepath.Join(c.Bin, program), "-config", path}, Log: c.path(name + ".log")}
	if c.on != nil {
		p.Args, p.On = c.on(name).Command(p.Args), c.on(name).Start
	}
	return p, p.Start()
}

// Command returns a command that runs a Forestall binary with the cluster's addresses
// and admin certificate.
func (c *Cluster) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(c.Bin, program), args...)
	cmd.Env = append(os.Environ(), "FORESTALL_ADDR="+strings.Join(c.Addresses, ","),
		"FORESTALL_CACERT="+c.path("trust", "operator", "ca.crt"), "FORESTALL_CERT="+c.path("trust", "operator", "node.crt"), "FORESTALL_KEY="+c.path("trust", "operator", "node.key"))
	return cmd
}

// Server returns the process of the server with the given ID, or nil.
func (c *Cluster) Server(id string) *local.Process {
	for _, p := range c.Servers {
		if p.Name == id {
			return p
		}
	}
	return nil
}

// UntilLeader waits until the cluster has a leader.
func (c *Cluster) UntilLeader(ctx context.Context, limit time.Duration) error {
	return local.Until(ctx, limit, "leader", func(ctx context.Context) (bool, error) {
		s, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		return err == nil && s.GetLeader() != "", err
	})
}

// Leader waits for a leader whose ID differs from the argument, and returns its ID.
func (c *Cluster) Leader(ctx context.Context, not string) (string, error) {
	var leader string
	err := local.Until(ctx, 20*time.Second, "leader", func(ctx context.Context) (bool, error) {
		s, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		leader = s.GetLeader()
		return err == nil && leader != "" && leader != not, err
	})
	return leader, err
}

// UntilConnected waits until n agents report.
func (c *Cluster) UntilConnected(ctx context.Context, limit time.Duration, n int) error {
	return local.Until(ctx, limit, fmt.Sprintf("connection of %d agents", n), func(ctx context.Context) (bool, error) {
		s, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		if err != nil {
			return false, err
		}
		return int(s.GetNodesConnected()) == n, fmt.Errorf("%d are connected", s.GetNodesConnected())
	})
}

// Apply applies a YAML group spec, waits until the group is serving, and returns its
// active resource.
func (c *Cluster) Apply(ctx context.Context, text string) (*forestallpb.Resource, error) {
	spec, err := conf.DecodeGroup("group", []byte(text))
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(spec, &forestallpb.GroupSpec{})
	if err != nil {
		return nil, err
	}
	if _, err := c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: m}); err != nil {
		return nil, err
	}
	return c.UntilServing(ctx, 30*time.Second, m.GetId())
}

// UntilServing waits until the group has an active resource, a route and no running
// operation.
func (c *Cluster) UntilServing(ctx context.Context, limit time.Duration, group string) (active *forestallpb.Resource, err error) {
	err = local.Until(ctx, limit, "serving "+group, func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
		if err != nil {
			return false, err
		}
		for _, r := range g.GetGroup().GetResources() {
			if r.GetState() == string(forestall.Active) && g.GetGroup().GetOperation() == "" && len(g.GetGroup().GetRoute().GetEndpoints()) > 0 {
				active = r
				return true, nil
			}
		}
		return false, fmt.Errorf("%v: %s", g.GetGroup().GetResources(), g.GetDecision().GetReason())
	})
	return active, err
}

// Down stops the agents, the servers, and the guardians and workloads that would
// outlive them.
func (c *Cluster) Down() {
	var wg sync.WaitGroup
	for _, p := range c.Servers {
		wg.Go(func() { p.Stop(5 * time.Second) })
	}
	for _, p := range c.Agents {
		wg.Go(func() { p.Stop(5 * time.Second) })
	}
	wg.Wait()
	local.Sweep(c.Dir)
	if c.Client != nil {
		_ = c.Close()
	}
}

func (c *Cluster) path(name ...string) string {
	return filepath.Join(append([]string{c.Dir}, name...)...)
}
