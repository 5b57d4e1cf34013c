package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/conf"
)

// SchemaConfig is the version of the agent's configuration file.
const SchemaConfig = "forestall.agent/v1"

// Config is all that one agent is told. Unknown keys in its file are refused.
type Config struct {
	Schema string           `json:"schema"`
	Node   forestall.NodeID `json:"node"`
	// Environment is where the node stands; empty: the join token's.
	Environment forestall.EnvironmentID `json:"environment,omitempty"`
	// Address is the host, without port, at which this node's resources are reached.
	Address string `json:"address"`
	Slots   int    `json:"slots,omitempty"` // resources it may hold; default 8
	// DataDir holds the node's identity, its last assignment and its resources.
	DataDir string `json:"data_dir"`
	// Servers are API addresses, host:port; any of them leads to the leader.
	Servers []string `json:"servers"`
	// JoinToken admits the node, once; JoinTokenFile names a file with it. Without
	// both, FORESTALL_JOIN_TOKEN is used. None is needed once the node has joined.
	JoinToken     string `json:"join_token,omitempty"`
	JoinTokenFile string `json:"join_token_file,omitempty"`
	// Gossip is the host:port of serf, TCP and UDP; GossipAdvertise what others
	// dial. Empty: no gossip, so that nothing is known of the paths to other nodes,
	// and the node counts as alive while it reports to the leader.
	Gossip          string `json:"gossip,omitempty"`
	GossipAdvertise string `json:"gossip_advertise,omitempty"`
	// Peer is the host:port at which other agents ask this one when no server
	// answers; default port 7600 of Address. Without a host, or with 0.0.0.0, it
	// listens everywhere, and others use Address.
	Peer string `json:"peer,omitempty"`
	// Cgroup is a cgroup v2 directory that is delegated to this agent: each
	// resource then gets a group of its own below it, which none of its processes
	// can leave. Empty: none, and limits are rlimits.
	Cgroup string `json:"cgroup,omitempty"`
	// Watchdog is a watchdog device, such as /dev/watchdog, that resets the host
	// where a writer outlives its lease: for when agent, guardian and its mate are
	// all killed or frozen. Armed only while this node has a writer. Empty: none.
	Watchdog string `json:"watchdog,omitempty"`
	// RestartGrace is how long writers on this node keep running after the agent is
	// stopped with SIGTERM or SIGINT. It does not delay a failover. Default 5m, at
	// most 1h; with 0s a writer is stopped when its lease expires.
	RestartGrace forestall.Duration `json:"restart_grace"`
	// HAProxy names what of an HAProxy on this host follows routes, beside the
	// agent's own router. Empty: nothing.
	HAProxy HAProxy `json:"haproxy,omitzero"`
	// DNS is a zone in which this agent answers for groups. Empty: none.
	DNS DNS `json:"dns,omitzero"`
	// XDS tells gRPC clients on this host where groups are. Empty: none.
	XDS XDS `json:"xds,omitzero"`
	// DNSUpdates are names that follow routes in zones that others serve.
	DNSUpdates []DNSUpdate `json:"dns_updates,omitempty"`
	// VirtualIPs are addresses that this host has while routes lead to it.
	VirtualIPs []VirtualIP `json:"virtual_ips,omitempty"`
	// Hooks are programs and webhooks that are told of routes.
	Hooks []Hook `json:"hooks,omitempty"`
	// Metrics is a loopback address for /metrics and /healthz; empty: none.
	Metrics  string `json:"metrics,omitempty"`
	LogLevel string `json:"log_level,omitempty"` // debug, info (default), warn, error
	// MemoryLimit is the Go runtime's soft limit of the agent's own memory;
	// default 32MiB. GCPercent is its GOGC; default 50.
	MemoryLimit forestall.Bytes `json:"memory_limit,omitempty"`
	GCPercent   int             `json:"gc_percent,omitempty"`
}

// DefaultConfig is what holds where the file is silent.
func DefaultConfig() Config {
	return Config{Schema: SchemaConfig, Slots: 8, LogLevel: "info", MemoryLimit: 32 << 20, GCPercent: 50, RestartGrace: forestall.Duration(5 * time.Minute)}
}

// Load reads a configuration file over the defaults. Its faults come as
// forestall.FieldErrors, with lines; Check is for afterwards, when flags have
// been laid over it.
func Load(name string) (Config, error) {
	c := DefaultConfig()
	err := conf.ReadFile(name, &c)
	return c, err
}

// Check returns every fault of c as forestall.FieldErrors, or nil. It changes
// nothing and opens nothing.
func (c Config) Check() error {
	var faults forestall.FieldErrors
	fault := func(field, value, remedy string) {
		faults = append(faults, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
	}
	if c.Schema != SchemaConfig {
		fault("schema", c.Schema, "this release reads "+SchemaConfig)
	}
	if forestall.CheckName("node", string(c.Node)) != nil {
		fault("node", string(c.Node), "name the node: 1 to 63 of a-z, 0-9, '-' and '.'")
	}
	if c.Environment != "" && forestall.CheckName("environment", string(c.Environment)) != nil {
		fault("environment", string(c.Environment), "use the id of an environment: 1 to 63 of a-z, 0-9, '-' and '.'")
	}
	if _, _, err := net.SplitHostPort(c.Address); c.Address == "" || err == nil {
		fault("address", c.Address, "give the host name or IP address, without a port, at which this node is reached")
	}
	if c.Slots < 1 || c.Slots > 10_000 {
		fault("slots", fmt.Sprint(c.Slots), "use 1 to 10000: how many resources the node may hold")
	}
	if c.DataDir == "" {
		fault("data_dir", "", "give a directory of its own, such as /var/lib/forestall-agent")
	}
	if len(c.Servers) == 0 {
		fault("servers", "", "list the servers' addresses, host:port")
	}
	for i, s := range c.Servers {
		if !hostPort(s) {
			fault(fmt.Sprintf("servers[%d]", i), s, "use host:port of a server's listen address")
		}
	}
	for _, a := range []struct{ field, value string }{{"gossip", c.Gossip}, {"gossip_advertise", c.GossipAdvertise}, {"peer", c.Peer}, {"metrics", c.Metrics}} {
		if a.value != "" && !hostPort(a.value) {
			fault(a.field, a.value, "use host:port")
		}
	}
	if host, _, _ := net.SplitHostPort(c.Metrics); c.Metrics != "" && !loopback(host) {
		fault("metrics", c.Metrics, "use a loopback address, such as 127.0.0.1:9101: it is served without a certificate")
	}
	if c.Cgroup != "" && !filepath.IsAbs(c.Cgroup) {
		fault("cgroup", c.Cgroup, "use the absolute path of a delegated cgroup v2 directory, such as /sys/fs/cgroup/forestall.slice")
	}
	if c.Watchdog != "" && !filepath.IsAbs(c.Watchdog) {
		fault("watchdog", c.Watchdog, "use the absolute path of a watchdog device, such as /dev/watchdog")
	}
	if c.RestartGrace < 0 || c.RestartGrace.D() > time.Hour {
		fault("restart_grace", c.RestartGrace.String(), "use 0s to 1h; the default is 5m")
	}
	c.HAProxy.check(fault)
	c.DNS.check(fault)
	c.XDS.check(fault)
	checkVirtualIPs(c.VirtualIPs, fault)
	checkDNSUpdates(c.DNSUpdates, fault)
	checkHooks(c.Hooks, fault)
	switch c.LogLevel {
	case "debug", "info", "warn", "error":
	default:
		fault("log_level", c.LogLevel, "use debug, info, warn or error")
	}
	if c.MemoryLimit < 8<<20 {
		fault("memory_limit", c.MemoryLimit.String(), "use at least 8MiB; 32MiB is the default")
	}
	if c.GCPercent < 5 || c.GCPercent > 1000 {
		fault("gc_percent", fmt.Sprint(c.GCPercent), "use 5 to 1000; 50 is the default")
	}
	if len(faults) == 0 {
		return nil
	}
	return faults
}

// peerAddresses are where this agent listens for others, and where they ask it.
func (c Config) peerAddresses() (listen, told string) {
	host, port, _ := net.SplitHostPort(c.Peer)
	switch ip := net.ParseIP(host); {
	case c.Peer == "" && loopback(c.Address):
		told = net.JoinHostPort(c.Address, peerPort)
		return told, told
	case c.Peer == "":
		return ":" + peerPort, net.JoinHostPort(c.Address, peerPort)
	case host == "" || ip != nil && ip.IsUnspecified():
		return c.Peer, net.JoinHostPort(c.Address, port)
	}
	return c.Peer, c.Peer
}

func hostPort(s string) bool {
	_, port, err := net.SplitHostPort(s)
	return err == nil && port != ""
}

func loopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// errNoToken is what an agent without identity and without token gets.
var errNoToken = errors.New("this node has not joined a cluster yet: make a token with `forestall token create --role agent` and give it as join_token, join_token_file or FORESTALL_JOIN_TOKEN")

// token finds the join token: in the file of flags and keys, then the
// environment.
func (c Config) token() (string, error) {
	switch {
	case c.JoinToken != "":
		return c.JoinToken, nil
	case c.JoinTokenFile != "":
		data, err := os.ReadFile(c.JoinTokenFile)
		if err != nil {
			return "", fmt.Errorf("read the join token: %w", err)
		}
		return strings.TrimSpace(string(data)), nil
	case os.Getenv("FORESTALL_JOIN_TOKEN") != "":
		return os.Getenv("FORESTALL_JOIN_TOKEN"), nil
	default:
		return "", errNoToken
	}
}
