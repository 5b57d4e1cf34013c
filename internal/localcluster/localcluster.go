// Package localcluster starts servers and agents from the built programs, on loopback
// or on simulated hosts. It is the launcher behind `forestall dev`, the end-to-end tests
// and the benchmarks. It observes the cluster only through the API.
//
// The CLI links this package, so it must not import package testing.
package localcluster

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Config describes the cluster that [Up] starts.
type Config struct {
	// Released is true if Bin has the programs of release 0.5.0 or earlier.
	Released     bool
	Name         string            // cluster name; default smoke
	Bin          string            // directory of the built programs
	Dir          string            // existing, dedicated directory for all state
	Servers      int               // number of servers, named s1, s2 and so on; default 3
	Environments []string          // environments to create; default east and west
	HourlyCost   float64           // hourly cost of each environment
	Agents       map[string]string // environment of each node
	More         map[string]string // extra configuration lines, by node or server ID
	Profile      string            // optional Raft timeout profile
	Web          bool              // each server also serves the web UI over plain HTTP on loopback
	LeaseTTL     string            // optional writer lease duration
	DataDirs     map[string]string // data directories by server ID; default Dir/ID
	// Hostnames replaces 127.0.0.1 with another loopback address or name, such as
	// 127.0.0.2 or localhost, by node or server ID. It is ignored if On is set.
	Hostnames map[string]string
	// WrapAgent, if not nil, returns the command line that starts an agent, given the
	// default one.
	WrapAgent func(node string, args []string) ([]string, error)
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

// Cluster is a set of running servers and agents, with an admin client. The process
// named N has the configuration Dir/N.yaml, the log Dir/N.log and by default the data
// directory Dir/N.
type Cluster struct {
	*client.Client
	Dir       string
	Bin       string
	Addresses []string // the servers' API addresses
	Servers   []*local.Process
	Agents    map[string]*local.Process

	cfg Config
}

// Up starts the servers, waits for a leader, creates the environments, and starts the
// agents and waits for them to connect. The caller must call Down, even after an error.
func Up(ctx context.Context, cfg Config) (*Cluster, error) {
	c := &Cluster{Dir: cfg.Dir, Bin: cfg.Bin, Agents: map[string]*local.Process{}, cfg: cfg}
	err := c.startServers()
	if err != nil {
		return c, err
	}
	if c.Client, err = c.Dial(c.Addresses...); err != nil {
		return c, err
	}
	if err := c.UntilLeader(ctx, 20*time.Second); err != nil {
		return c, err
	}
	if cfg.Environments == nil {
		cfg.Environments = []string{"east", "west"}
	}
	for _, id := range cfg.Environments {
		if err := c.AddEnvironment(ctx, id); err != nil {
			return c, err
		}
	}
	for _, node := range slices.Sorted(maps.Keys(cfg.Agents)) {
		if err := c.StartAgent(ctx, node, cfg.Agents[node]); err != nil {
			return c, err
		}
	}
	return c, c.UntilConnected(ctx, 20*time.Second, len(cfg.Agents))
}

// startServers creates the certificates and starts the initial servers.
func (c *Cluster) startServers() error {
	var ids, gossip []string
	for i := range cmp.Or(c.cfg.Servers, 3) {
		id := fmt.Sprint("s", i+1)
		addresses, err := c.allocate(id)
		if err != nil {
			return err
		}
		ids, c.Addresses, gossip = append(ids, id), append(c.Addresses, addresses[0]), append(gossip, addresses[1])
	}
	initTrust := c.Command("forestall-server", "init", "-cluster", cmp.Or(c.cfg.Name, "smoke"), "-servers", strings.Join(ids, ","), "-out", c.path("trust"))
	if out, err := initTrust.CombinedOutput(); err != nil {
		return fmt.Errorf("create certificates: %w: %s", err, out)
	}
	for i, id := range ids {
		text := fmt.Sprintf("schema: forestall.server/v1\nid: %s\ndata_dir: %s\ntls_dir: %s\nlisten: %q\ngossip: %q\njoin: %s\nbootstrap_expect: %d\n",
			id, cmp.Or(c.cfg.DataDirs[id], c.path(id)), c.path("trust", id), c.Addresses[i], gossip[i], yamlList(gossip), len(ids))
		for key, value := range map[string]string{"profile": c.cfg.Profile, "lease_ttl": c.cfg.LeaseTTL} {
			if value != "" {
				text += key + ": " + value + "\n"
			}
		}
		if c.cfg.Web {
			web, err := local.Ports(1)
			if err != nil {
				return err
			}
			text += fmt.Sprintf("web: {listen: %q}\n", web[0])
		}
		if _, err := c.StartServer(id, text+c.cfg.More[id]); err != nil {
			return err
		}
	}
	return nil
}

// allocate returns two listen addresses for the named process. Every simulated host
// uses the same ports.
func (c *Cluster) allocate(name string) ([]string, error) {
	if c.cfg.On != nil {
		host := c.cfg.On(name).Address()
		return []string{net.JoinHostPort(host, "7501"), net.JoinHostPort(host, "7502")}, nil
	}
	addresses, err := local.Ports(2)
	// Listen addresses must be numeric, so a name stays on 127.0.0.1.
	if host := c.cfg.Hostnames[name]; net.ParseIP(host) != nil {
		for i, address := range addresses {
			_, port, _ := net.SplitHostPort(address)
			addresses[i] = net.JoinHostPort(host, port)
		}
	}
	return addresses, err
}

func yamlList(items []string) string {
	quoted := make([]string, len(items))
	for i, item := range items {
		quoted[i] = strconv.Quote(item)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// AdminDir returns the directory with the CA certificate and the admin's certificate
// and key.
func (c *Cluster) AdminDir() string { return c.path("trust", "operator") }

// Dial returns a client for the given servers that uses the admin certificate.
func (c *Cluster) Dial(addresses ...string) (*client.Client, error) {
	keys, err := tlsx.Load(c.AdminDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	cfg := client.Config{Addresses: addresses, TLS: keys.ClientConfig("h2")}
	if c.cfg.On != nil {
		cfg.Options = append(cfg.Options, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return c.cfg.On(Operator).Dial(ctx, "tcp", address)
		}))
	}
	return client.Dial(cfg)
}

// AddEnvironment creates an environment in the failure domain loopback/ID.
func (c *Cluster) AddEnvironment(ctx context.Context, id string) error {
	environment := &forestallpb.Environment{Id: id, FailureDomain: []string{"loopback", id}, HourlyCost: c.cfg.HourlyCost}
	_, err := c.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: environment})
	return err
}

// StartServer starts another server with the given configuration text.
func (c *Cluster) StartServer(id, config string) (*local.Process, error) {
	p, err := c.process(id, "forestall-server", config)
	if err != nil {
		return nil, err
	}
	c.Servers = append(c.Servers, p)
	return p, p.Start()
}

// StartAgent creates a join token and starts an agent with it.
func (c *Cluster) StartAgent(ctx context.Context, node, environment string) error {
	t, err := c.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: "agent", Environment: environment, Ttl: durationpb.New(time.Hour)})
	if err != nil {
		return err
	}
	text, err := c.AgentConfig(node, environment, t.GetSecret())
	if err != nil {
		return err
	}
	if os.Geteuid() == 0 && !c.cfg.Released && !strings.Contains(c.cfg.More[node], "workload_user") {
		text += "workload_user: root\n" // the cluster's files are private to its user
	}
	p, err := c.process(node, "forestall-agent", text+c.cfg.More[node])
	if err == nil && c.cfg.WrapAgent != nil {
		p.Args, err = c.cfg.WrapAgent(node, p.Args)
	}
	if err != nil {
		return err
	}
	c.Agents[node] = p
	return p.Start()
}

// AgentConfig returns the configuration of an agent that joins with the given token.
func (c *Cluster) AgentConfig(node, environment, secret string) (string, error) {
	addresses, err := c.allocate(node)
	if err != nil {
		return "", err
	}
	host := cmp.Or(c.cfg.Hostnames[node], "127.0.0.1")
	if c.cfg.On != nil {
		host = c.cfg.On(node).Address()
	}
	token := c.path(node + ".token")
	if err := os.WriteFile(token, []byte(secret), 0o600); err != nil {
		return "", err
	}
	return fmt.Sprintf("schema: forestall.agent/v1\nnode: %s\nenvironment: %s\naddress: %q\ndata_dir: %s\nservers: %s\ngossip: %q\npeer: %q\njoin_token_file: %s\n",
		node, environment, host, c.path(node), yamlList(c.Addresses), addresses[0], addresses[1], token), nil
}

// process writes a configuration file and returns an unstarted process that uses it.
func (c *Cluster) process(name, program, config string) (*local.Process, error) {
	path := c.path(name + ".yaml")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		return nil, err
	}
	p := &local.Process{Name: name, Args: []string{filepath.Join(c.Bin, program), "-config", path}, Log: c.path(name + ".log")}
	if c.cfg.On != nil {
		host := c.cfg.On(name)
		p.Args, p.On = host.Command(p.Args), host.Start
	}
	return p, nil
}

// Env returns the environment variables that point the CLI at the cluster, with the
// admin certificate.
func (c *Cluster) Env() []string {
	return []string{
		"FORESTALL_ADDR=" + strings.Join(c.Addresses, ","),
		"FORESTALL_CACERT=" + filepath.Join(c.AdminDir(), "ca.crt"),
		"FORESTALL_CERT=" + filepath.Join(c.AdminDir(), "node.crt"),
		"FORESTALL_KEY=" + filepath.Join(c.AdminDir(), "node.key"),
	}
}

// Command returns a command that runs one of the built programs with [Cluster.Env].
func (c *Cluster) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(c.Bin, program), args...)
	cmd.Env = append(os.Environ(), c.Env()...)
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
