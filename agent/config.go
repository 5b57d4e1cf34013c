package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/agent/internal/allow"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/spec/conf"
)

// SchemaConfig is the version of the agent's configuration file.
const SchemaConfig = "forestall.agent/v1"

// Config is an agent's configuration. Unknown keys in the file are rejected.
type Config struct {
	// Schema is the document type. Default: forestall.agent/v1.
	Schema string `json:"schema"`
	// Node is the node's name, unique in the cluster. Required.
	Node forestall.NodeID `json:"node"`
	// Environment is the node's environment. It must match the join token. Default: the
	// token's environment.
	Environment forestall.EnvironmentID `json:"environment,omitempty"`
	// Address is the host name or IP address, without a port, at which other hosts reach
	// this node's resources. Required.
	Address string `json:"address"`
	// Slots is the maximum number of resources on the node. Default: 8.
	Slots int `json:"slots,omitempty"`
	// Labels describes the node to the host selectors of groups, such as {role: database}.
	// Default: none.
	Labels map[string]string `json:"labels,omitempty"`
	// DataDir is the directory for the node's identity, its state and the data of its
	// resources. Required.
	DataDir string `json:"data_dir"`
	// Servers lists the API addresses (host:port) of the servers. Required.
	Servers []string `json:"servers"`
	// JoinToken is the single-use token for joining the cluster. It is not needed after
	// the first start.
	JoinToken string `json:"join_token,omitempty"`
	// JoinTokenFile is a file that contains the join token. If neither key is set, the
	// agent reads FORESTALL_JOIN_TOKEN.
	JoinTokenFile string `json:"join_token_file,omitempty"`
	// Gossip is the host:port for gossip, over TCP and UDP. Without it, round-trip times
	// to other nodes are unknown, and the node counts as alive while it reports to the
	// leader.
	Gossip string `json:"gossip,omitempty"`
	// GossipAdvertise is the gossip address that other hosts connect to. Default: the
	// value of gossip.
	GossipAdvertise string `json:"gossip_advertise,omitempty"`
	// Peer is the host:port for requests from other agents while the servers are
	// unreachable. A wildcard host is advertised as the node's address. Default: port
	// 7600.
	Peer string `json:"peer,omitempty"`
	// Cgroup is a cgroup v2 directory delegated to the agent. Each service instance gets
	// its own cgroup below it, which single-writer services need for automatic failover.
	// Under systemd, the default is the cgroup of the agent's unit. Memory limits are
	// rlimits unless you set this to a directory that has the memory controller.
	Cgroup string `json:"cgroup,omitempty"`
	// ContainerEngine is the command that runs process.image, such as [podman] or
	// [docker, --host, unix:///run/other.sock], or [off]. Default: docker, or else podman, from PATH.
	ContainerEngine []string `json:"container_engine,omitempty"`
	// Watchdog is a device, such as /dev/watchdog, that resets the host if the guardian
	// fails to stop a writer in time. It is armed only while the node has a writer.
	// A new installation sets it if /dev/watchdog is free and passes a test.
	Watchdog string `json:"watchdog,omitempty"`
	// SelfFence lets the VMs of this hypervisor fail over without a fence device. A watchdog
	// then resets the host if it loses contact with the servers and the other hypervisors.
	SelfFence *SelfFence `json:"self_fence,omitempty"`
	// Smartctl is the absolute path of the program that reads disk health, or off.
	// Default: smartctl from PATH.
	Smartctl string `json:"smartctl,omitempty"`
	// IgnoreHardware lists components that must not affect scores, as forestall node
	// describe names them, such as hardware.disk.sdb. Default: none.
	IgnoreHardware []string `json:"ignore_hardware,omitempty"`
	// RestartGrace is how long writers on this node keep running after the agent is
	// stopped with SIGTERM or SIGINT, up to 1h. It does not delay a failover. With 0s, a
	// writer is stopped when its lease expires, and the router's listeners close with the
	// agent. Default: 5m.
	RestartGrace forestall.Duration `json:"restart_grace"`
	// RouterGrace makes a stopping agent refuse new connections, so that a load balancer uses
	// another router. It is how long the agent then waits for its requests and streams, up to
	// 1m. With 0s, the listeners stay open for the next agent. Default: 0s.
	RouterGrace forestall.Duration `json:"router_grace,omitempty"`
	// AccessLog is the absolute path of a file that gets a line of JSON for each request or
	// connection through the router. Default: none.
	AccessLog string `json:"access_log,omitempty"`
	// Record is how long to keep raw telemetry in the recordings subdirectory of data_dir,
	// for forestall backtest. Default: nothing is recorded.
	Record forestall.Duration `json:"record,omitempty"`
	// WorkloadUser is the user that runs services, exec probes and password commands
	// unless a spec names another. With root, the defaults of the allow lists allow everything.
	// Default: forestall-workload, or nobody if that user does not exist. An agent that is not
	// root uses its own user.
	WorkloadUser string `json:"workload_user,omitempty"`
	// Defaults is nil unless the agent runs as root.
	Defaults *SafeDefaults `json:"-"`
	// Allow restricts the programs, users, files, units and addresses that group specs may
	// use.
	Allow Allow `json:"allow,omitzero"`
	// HAProxy publishes routes to an HAProxy on this host.
	HAProxy HAProxy `json:"haproxy,omitzero"`
	// DNS serves routes as a DNS zone.
	DNS DNS `json:"dns,omitzero"`
	// XDS serves routes to gRPC clients on this host.
	XDS XDS `json:"xds,omitzero"`
	// Sentinel serves the routes of Redis groups to Sentinel-aware clients.
	Sentinel Sentinel `json:"sentinel,omitzero"`
	// DNSUpdates lists names to keep current on an external name server.
	DNSUpdates []DNSUpdate `json:"dns_updates,omitempty"`
	// VirtualIPs lists addresses that this host takes while it runs a group's active
	// resource.
	VirtualIPs []VirtualIP `json:"virtual_ips,omitempty"`
	// Hooks lists programs and webhooks to call when a route changes.
	Hooks []Hook `json:"hooks,omitempty"`
	// Metrics is a loopback host:port that serves /metrics and /healthz without TLS.
	// SIGHUP reloads it.
	Metrics string `json:"metrics,omitempty"`
	// OTLP is a loopback host:port that accepts OTLP metrics over both gRPC and HTTP,
	// without TLS. Default: none.
	OTLP string `json:"otlp,omitempty"`
	// Prometheus lists credentials for the Prometheus servers that group specs query.
	Prometheus []Prometheus `json:"prometheus,omitempty"`
	// LogLevel is one of debug, info, warn and error. SIGHUP reloads it. Default: info.
	LogLevel string `json:"log_level,omitempty"`
	// MemoryLimit is the soft memory limit of the agent process (GOMEMLIMIT). It rises while
	// routes and connections need more. Default: 32MiB.
	MemoryLimit forestall.Bytes `json:"memory_limit,omitempty"`
	// GCPercent is the garbage collection target of the agent process (GOGC). Default: 50.
	GCPercent int `json:"gc_percent,omitempty"`
}

// DefaultConfig returns the default configuration.
func DefaultConfig() Config {
	return Config{Schema: SchemaConfig, Slots: 8, LogLevel: "info", MemoryLimit: 32 << 20, GCPercent: 50, RestartGrace: forestall.Duration(5 * time.Minute)}
}

// Load reads a configuration file and applies defaults. Decoding errors are returned
// as forestall.FieldErrors. Call Check after applying any command-line overrides.
func Load(name string) (Config, error) {
	c := DefaultConfig()
	err := conf.ReadFile(name, &c)
	return c, err
}

// Check returns all validation errors of c as forestall.FieldErrors, or nil. It has no
// side effects.
func (c Config) Check() error {
	var errs forestall.FieldErrors
	fault := func(field, value, remedy string) {
		errs = append(errs, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
	}
	if c.Schema != SchemaConfig {
		fault("schema", c.Schema, "this release supports "+SchemaConfig)
	}
	if forestall.CheckName("node", string(c.Node)) != nil {
		fault("node", string(c.Node), "name the node, using 1 to 63 characters from a-z, 0-9, '-' and '.'")
	}
	if c.Environment != "" && forestall.CheckName("environment", string(c.Environment)) != nil {
		fault("environment", string(c.Environment), "use an environment ID of 1 to 63 characters from a-z, 0-9, '-' and '.'")
	}
	if _, _, err := net.SplitHostPort(c.Address); c.Address == "" || err == nil {
		fault("address", c.Address, "give the host name or IP address, without a port, at which this node is reached")
	}
	for _, e := range forestall.CheckLabels("labels", c.Labels) {
		fault(e.Field, e.Value, e.Remedy)
	}
	if c.Slots < 1 || c.Slots > 10_000 {
		fault("slots", fmt.Sprint(c.Slots), "use 1 to 10000: how many resources the node may hold")
	}
	c.checkHardware(fault)
	if c.DataDir == "" {
		fault("data_dir", "", "give a dedicated directory, such as /var/lib/forestall-agent")
	}
	if len(c.Servers) == 0 {
		fault("servers", "", "list the servers' addresses, host:port")
	}
	for i, s := range c.Servers {
		if !hostPort(s) {
			fault(fmt.Sprintf("servers[%d]", i), s, "use host:port of a server's listen address")
		}
	}
	if gossip.Wildcard(c.GossipAdvertise) {
		fault("gossip_advertise", c.GossipAdvertise, "use a host and port that other nodes can reach, or leave it out")
	}
	for _, a := range []struct{ field, value string }{{"gossip", c.Gossip}, {"gossip_advertise", c.GossipAdvertise}, {"peer", c.Peer}, {"metrics", c.Metrics}} {
		if a.value != "" && !hostPort(a.value) {
			fault(a.field, a.value, "use host:port")
		}
	}
	if host, _, _ := net.SplitHostPort(c.Metrics); c.Metrics != "" && !conns.IsLoopback(host) {
		fault("metrics", c.Metrics, "use a loopback address, such as 127.0.0.1:9101; this endpoint has no authentication")
	}
	if c.Cgroup != "" && !filepath.IsAbs(c.Cgroup) {
		fault("cgroup", c.Cgroup, "use the absolute path of a delegated cgroup v2 directory, such as /sys/fs/cgroup/forestall.slice")
	}
	if e := c.ContainerEngine; len(e) > 0 && (e[0] == "" || strings.ContainsAny(e[0], "/ ") && !filepath.IsAbs(e[0])) {
		fault("container_engine[0]", e[0], "use docker, podman, off or an absolute path, and give each option as its own item")
	}
	if c.Watchdog != "" && !filepath.IsAbs(c.Watchdog) {
		fault("watchdog", c.Watchdog, "use the absolute path of a watchdog device, such as /dev/watchdog")
	}
	c.checkSelfFence(fault)
	if c.Record < 0 || c.Record.D() > 30*24*time.Hour {
		fault("record", c.Record.String(), "use up to 720h, or omit it to record nothing")
	}
	if c.RestartGrace < 0 || c.RestartGrace.D() > time.Hour {
		fault("restart_grace", c.RestartGrace.String(), "use 0s to 1h; the default is 5m")
	}
	// systemd kills the agent after 90 s, which would prevent the lease handover.
	if c.RouterGrace < 0 || c.RouterGrace.D() > time.Minute {
		fault("router_grace", c.RouterGrace.String(), "use 0s to 1m")
	}
	if c.AccessLog != "" && !filepath.IsAbs(c.AccessLog) {
		fault("access_log", c.AccessLog, "use an absolute path, such as /var/log/forestall-access.log")
	}
	c.checkMonitoring(fault)
	allow.Lists(c.Allow).Check(fault)
	if c.Allow.Users != nil && c.WorkloadUser == "" {
		fault("workload_user", "", "set it together with allow.users; otherwise a spec that names no user runs as the agent")
	}
	c.HAProxy.check(fault)
	c.DNS.check(fault)
	c.XDS.check(fault)
	c.Sentinel.check(fault)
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
	if len(errs) == 0 {
		return nil
	}
	return errs
}

// peerPort is the default port of the API between agents.
const peerPort = "7600"

// peerAddresses returns the listen address and the advertised address of the API between
// agents.
func (c Config) peerAddresses() (listen, advertised string) {
	host, port, _ := net.SplitHostPort(c.Peer)
	switch ip := net.ParseIP(host); {
	case c.Peer == "" && conns.IsLoopback(c.Address):
		advertised = net.JoinHostPort(c.Address, peerPort)
		return advertised, advertised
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

// errNoToken is returned if a node that has not joined a cluster has no token.
var errNoToken = errors.New("this node has not joined a cluster yet: create a token with `forestall token create --role agent` and set join_token, join_token_file or FORESTALL_JOIN_TOKEN")

// token returns the join token from JoinToken, JoinTokenFile or the environment, in that
// order.
func (c Config) token() (string, error) {
	switch {
	case c.JoinToken != "":
		return c.JoinToken, nil
	case c.JoinTokenFile != "":
		token, err := textfile.ReadSecret(c.JoinTokenFile)
		if err != nil {
			return "", fmt.Errorf("read the join token: %w", err)
		}
		return strings.TrimSpace(token), nil
	case os.Getenv("FORESTALL_JOIN_TOKEN") != "":
		return os.Getenv("FORESTALL_JOIN_TOKEN"), nil
	default:
		return "", errNoToken
	}
}

func (c Config) checkHardware(fault func(field, value, remedy string)) {
	if c.Smartctl != "" && c.Smartctl != "off" && !filepath.IsAbs(c.Smartctl) {
		fault("smartctl", c.Smartctl, "use an absolute path, or off")
	}
	for _, name := range c.IgnoreHardware {
		if !strings.HasPrefix(name, "hardware.") || strings.Count(name, ".") < 2 {
			fault("ignore_hardware", name, "name one component as forestall node describe does, such as hardware.disk.sdb")
		}
	}
}
