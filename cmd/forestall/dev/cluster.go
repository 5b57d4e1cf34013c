package dev

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Cluster is three servers and four agents on loopback, with all their state
// under one temporary directory.
type Cluster struct {
	Dir     string
	API     forestallpb.ControlPlaneClient
	Servers []string // addresses
	Secret  string   // path of a random password file that every node can read

	bin     string
	name    string
	disk    forestall.Bytes
	through func(folder string) []string
	log     io.Writer
	conn    *client.Client
	tls     *tls.Config
	servers []*local.Process
	agents  []*local.Process
}

// Up starts a cluster with its certificates, servers, environments and agents. If disk
// is not 0, each node gets a separate file system of that size for its resources.
// through returns a wrapper command for the agent with the given data directory. The
// caller must call Down, even after an error.
func Up(ctx context.Context, bin string, ends Ends, disk forestall.Bytes, through func(folder string) []string, log io.Writer) (*Cluster, error) {
	if disk > 0 && os.Getuid() != 0 {
		return nil, errors.New("this scenario mounts a file system, which only root may do: run as root, or choose a scenario without disk")
	}
	dir, err := os.MkdirTemp("", "forestall-dev-")
	if err != nil {
		return nil, err
	}
	c := &Cluster{Dir: dir, Secret: filepath.Join(dir, "secret"), bin: bin, name: "dev", disk: disk, through: through, log: log}
	if err := os.Chmod(dir, 0o711); err != nil { // a workload's own user passes through
		return c, err
	}
	if err := os.WriteFile(c.Secret, []byte(rand.Text()+"\n"), 0o600); err != nil {
		return c, err
	}
	ports, err := local.Ports(9)
	if err != nil {
		return c, err
	}
	if err := c.startServers(ports); err != nil {
		return c, err
	}
	if err := c.dial(); err != nil {
		return c, err
	}
	if err := local.Until(ctx, 15*time.Second, "leader", func(ctx context.Context) (bool, error) {
		s, err := c.API.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		return err == nil && s.Leader != "", err
	}); err != nil {
		return c, err
	}
	return c, c.startAgents(ctx, ends)
}

func (c *Cluster) startServers(ports []string) error {
	ids := []string{"s1", "s2", "s3"}
	trust := filepath.Join(c.Dir, "trust")
	init := exec.Command(filepath.Join(c.bin, "forestall-server"), "init", "-cluster", c.name, "-servers", strings.Join(ids, ","), "-out", trust)
	if out, err := init.CombinedOutput(); err != nil {
		return fmt.Errorf("create certificates: %w: %s", err, out)
	}
	c.Servers = ports[:len(ids)]
	for i, id := range ids {
		conf := fmt.Sprintf("schema: forestall.server/v1\nid: %s\ndata_dir: %s\ntls_dir: %s\nlisten: %s\ngossip: %s\nbootstrap_expect: 3\nprofile: fast\njoin: [%q]\nweb: {listen: %q}\n",
			id, filepath.Join(c.Dir, id), filepath.Join(trust, id), c.Servers[i], ports[3+i], ports[3+(i+1)%3], ports[6+i])
		path := filepath.Join(c.Dir, id+".yaml")
		if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
			return err
		}
		p := &local.Process{Name: id, Args: []string{filepath.Join(c.bin, "forestall-server"), "-config", path}, Log: filepath.Join(c.Dir, id+".log")}
		c.servers = append(c.servers, p)
		if err := p.Start(); err != nil {
			return err
		}
	}
	return nil
}

// Operator returns the directory that contains the admin certificate.
func (c *Cluster) Operator() string { return filepath.Join(c.Dir, "trust", "operator") }

// Exports returns a shell command that configures the CLI for the cluster.
func (c *Cluster) Exports() string {
	return fmt.Sprintf("export FORESTALL_ADDR=%s FORESTALL_CACERT=%s FORESTALL_CERT=%s FORESTALL_KEY=%s",
		strings.Join(c.Servers, ","), filepath.Join(c.Operator(), "ca.crt"), filepath.Join(c.Operator(), "node.crt"), filepath.Join(c.Operator(), "node.key"))
}

func (c *Cluster) dial() error {
	k, err := tlsx.Load(c.Operator(), slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	c.tls = k.ClientConfig("h2")
	c.conn, err = client.Dial(client.Config{Addresses: c.Servers, TLS: c.tls})
	if err != nil {
		return err
	}
	c.API = c.conn
	return nil
}

func (c *Cluster) startAgents(ctx context.Context, ends Ends) error {
	for _, env := range []string{ends.Source, ends.Destination} {
		if _, err := c.API.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: env, FailureDomain: []string{"loopback", env}, HourlyCost: 0.05}}); err != nil {
			return err
		}
		for i := 1; i <= 2; i++ {
			node := fmt.Sprintf("%s-%d", env, i)
			tok, err := c.API.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: "agent", Environment: env, Ttl: durationpb.New(10 * time.Minute)})
			if err != nil {
				return err
			}
			ports, err := local.Ports(2)
			if err != nil {
				return err
			}
			tokenFile := filepath.Join(c.Dir, node+".token")
			if err := os.WriteFile(tokenFile, []byte(tok.Secret), 0o600); err != nil {
				return err
			}
			conf := fmt.Sprintf("schema: forestall.agent/v1\nnode: %s\nenvironment: %s\ndata_dir: %s\naddress: 127.0.0.1\nservers: [%q, %q, %q]\ngossip: %s\npeer: %s\njoin_token_file: %s\nslots: 16\n",
				node, env, c.folder(node), c.Servers[0], c.Servers[1], c.Servers[2], ports[0], ports[1], tokenFile)
			path := filepath.Join(c.Dir, node+".yaml")
			if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
				return err
			}
			args, err := c.onDisk(node, append(c.through(c.folder(node)), filepath.Join(c.bin, "forestall-agent"), "-config", path))
			if err != nil {
				return err
			}
			p := &local.Process{Name: node, Args: args, Log: filepath.Join(c.Dir, node+".log")}
			c.agents = append(c.agents, p)
			if err := p.Start(); err != nil {
				return err
			}
		}
	}
	return local.Until(ctx, 20*time.Second, "four agents", func(ctx context.Context) (bool, error) {
		s, err := c.API.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		if err != nil {
			return false, err
		}
		return s.GetNodesConnected() == 4, fmt.Errorf("%d of 4 connected", s.GetNodesConnected())
	})
}

// folder is where a node's agent has its data.
func (c *Cluster) folder(node string) string { return filepath.Join(c.Dir, node) }

// inodes of such a disk: enough for a database, and few enough to run out of.
const inodes = "16384"

// onDisk is the command line by which a node has a disk of its own for what it
// runs. Mounted in a name space that only its processes have, it goes away with the
// last of them, whatever becomes of us.
func (c *Cluster) onDisk(node string, args []string) ([]string, error) {
	if c.disk == 0 {
		return args, nil
	}
	image, at := filepath.Join(c.Dir, node+".img"), filepath.Join(c.folder(node), "resources")
	if err := os.MkdirAll(at, 0o711); err != nil {
		return nil, err
	}
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		return nil, err
	}
	if err := os.Truncate(image, int64(c.disk)); err != nil {
		return nil, err
	}
	if out, err := exec.Command("mkfs.ext4", "-q", "-m", "0", "-N", inodes, image).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("make a disk for %s: %w: %s", node, err, out)
	}
	return append([]string{"unshare", "--mount", "sh", "-c", `mount -o loop "$0" "$1" && rmdir "$1/lost+found" && shift && exec "$@"`, image, at}, args...), nil
}

// Leader returns the process of the current leader.
func (c *Cluster) Leader(ctx context.Context) (*local.Process, error) {
	s, err := c.API.GetStatus(ctx, &forestallpb.GetStatusRequest{})
	if err != nil {
		return nil, err
	}
	for _, p := range c.servers {
		if p.Name == s.Leader {
			return p, nil
		}
	}
	return nil, fmt.Errorf("leader %q was not started by this command", s.Leader)
}

// Down stops all processes and, unless keep is true, deletes the cluster's files.
func (c *Cluster) Down(keep bool) {
	var wg sync.WaitGroup
	for _, p := range append(slices.Clone(c.agents), c.servers...) {
		wg.Go(func() { p.Stop(3 * time.Second) })
	}
	wg.Wait()
	local.Sweep(c.Dir) // guardians and workloads outlive agents by design
	if c.conn != nil {
		_ = c.conn.Close()
	}
	if keep {
		fmt.Fprintf(c.log, "kept: %s\n", c.Dir)
		return
	}
	_ = os.RemoveAll(c.Dir)
}
