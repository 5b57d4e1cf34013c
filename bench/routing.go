package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// Performance targets of the router. Results are in docs/benchmarks.md.
const (
	minThroughputRatio = 0.8                   // minimum throughput relative to HAProxy
	maxPropagation     = 50 * time.Millisecond // p99 until the router and xDS apply a new route
)

// Listen addresses. All hosts are loopback addresses of this machine.
const (
	routerAt  = "127.0.0.1:7601"
	haproxyAt = "127.0.0.1:7602"
	dnsAt     = "127.0.0.1:7603"
	xdsAt     = "127.0.0.1:7604"
	virtualIP = "10.99.0.1"
)

// hosts maps each process to its address. Node e1 runs the measured router and the routing
// integrations.
var hosts = map[string]string{
	"s1": "127.0.0.11", "s2": "127.0.0.12", "s3": "127.0.0.13", "e1": "127.0.0.1", "e2": "127.0.0.2", "w1": "127.0.0.3", localcluster.Operator: "127.0.0.1",
}

// host is a simulated host on a loopback address.
type host string

func (h host) Address() string              { return string(h) }
func (host) Command(args []string) []string { return args }
func (host) Start(start func() error) error { return start() }
func (host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, network, address)
}

// routing alternates the same load between the agent's router and an HAProxy with the same
// route. It then measures how quickly each integration applies a route change. It fails if a
// target is missed.
func routing(ctx context.Context, b *bench, args []string) error {
	turns := b.Int("turns", 5, "number of runs per workload and proxy")
	lasts := b.Duration("lasts", 2*time.Second, "duration of each run")
	changes := b.Int("changes", 100, "number of route changes to time")
	moves := b.Int("moves", 5, "number of moves with a drain under load")
	rate := b.Int("rate", 5000, "requests per second during the moves")
	iface := b.String("interface", "", "network interface for the virtual IP address; empty skips that measurement")
	if err := b.parse(args); err != nil {
		return err
	}
	if *turns < 1 || *lasts < 100*time.Millisecond || *changes < 1 || *moves < 0 || *rate < 1 {
		return errors.New("routing: use at least -turns 1 -lasts 100ms -changes 1 -moves 0 -rate 1")
	}
	dir, err := os.MkdirTemp(b.dir, "forestall-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	proxy, err := haproxy(dir)
	if err != nil {
		return err
	}
	defer proxy.Stop(time.Second)
	follow := fmt.Sprintf("haproxy: {socket: %s/haproxy.sock, backends: [{group: flow, backend: flow}]}\ndns: {listen: %q, zone: bench.test, groups: [flow]}\nxds: {listen: %q, groups: [flow]}\n", dir, dnsAt, xdsAt)
	if *iface != "" {
		follow += fmt.Sprintf("virtual_ips: [{group: flow, address: %s, interface: %s}]\n", virtualIP, *iface)
	}
	return b.with(ctx, localcluster.Config{
		Dir: dir, Agents: map[string]string{"e1": "east", "e2": "east", "w1": "west"}, More: map[string]string{"e1": follow},
		On: func(name string) localcluster.Host { return host(hosts[name]) },
	}, func(c *localcluster.Cluster) error {
		ends, err := startFlowGroup(ctx, c, "origin", fmt.Sprintf("{address: %q, nodes: [e1]}", routerAt))
		if err != nil {
			return err
		}
		ways := []*proxyPath{{name: "router", address: routerAt, pid: c.Agents["e1"].PID()}, {name: "HAProxy", address: haproxyAt, pid: proxy.PID()}, {name: "direct", address: ends[0].GetAddress()}}
		for range *turns {
			for _, w := range ways {
				if err := w.measure(ctx, *lasts); err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
			}
		}
		planes, err := routeConsumers(ctx, *iface)
		if err != nil {
			return err
		}
		for _, some := range [][]*routeConsumer{planes[:2], planes[2:]} { // measure fewer at once, so that they interfere less
			if err := measurePropagation(ctx, c, ends, some, *changes); err != nil {
				return err
			}
		}
		drained, err := drains(ctx, c, *moves, *rate)
		if err != nil {
			return err
		}
		return errors.Join(report(ways, planes, drained), b.print("routing", results(ways, planes, drained)))
	})
}

// haproxy starts Debian's HAProxy. The option splice-auto made it no faster.
func haproxy(dir string) (*local.Process, error) {
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, fmt.Appendf(nil, `global
    stats socket %s/haproxy.sock mode 600 level admin
defaults
    mode tcp
    maxconn 10000
    timeout connect 1s
    timeout client 1m
    timeout server 1m
listen flow
    bind %s
    balance roundrobin
    server-template slot 1-4 127.0.0.1:9 disabled
    server router %s backup
`, dir, haproxyAt, routerAt), 0o600); err != nil {
		return nil, err
	}
	return startHAProxy(file)
}

func startHAProxy(file string) (*local.Process, error) {
	program, err := exec.LookPath("haproxy")
	if err != nil {
		return nil, fmt.Errorf("%w: make deps installs it", err)
	}
	p := &local.Process{Name: "haproxy", Args: []string{program, "-db", "-f", file}, Log: filepath.Join(filepath.Dir(file), "haproxy.log")}
	return p, p.Start()
}

// startFlowGroup starts a group with two origins in east and a standby in west, and returns
// the active resources.
func startFlowGroup(ctx context.Context, c *localcluster.Cluster, origin, listen string) ([]*forestallpb.Resource, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if _, err := c.Apply(ctx, fmt.Sprintf(`schema: forestall.group/v1
id: flow
kind: service
driver: process
writer_policy: multi
home: east
instances: 2
process: {command: [%s, %s, "${address}"]}
probes: [{name: accepts, type: tcp}]
listen: %s
standbys: [{when: {always: true}, environment: west}]
policy: {autonomy: auto, drill_age: 0s, canary: {weight: 10, soak: 1s}, ramp: {steps: [50, 100], soak: 1s}, cool_down: 1s}
`, self, origin, listen)); err != nil {
		return nil, err
	}
	var ends []*forestallpb.Resource
	err = local.Until(ctx, time.Minute, "two endpoints and a standby", func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "flow"})
		if err != nil {
			return false, err
		}
		ends = active(g)
		return len(ends) == 2 && standby(g) && g.GetGroup().GetOperation() == "", fmt.Errorf("%d serve: %s", len(ends), g.GetDecision().GetReason())
	})
	return ends, err
}

func active(g *forestallpb.GetGroupResponse) (out []*forestallpb.Resource) {
	for _, r := range g.GetGroup().GetResources() {
		if r.GetState() == string(forestall.Active) {
			out = append(out, r)
		}
	}
	return out
}

func standby(g *forestallpb.GetGroupResponse) bool {
	return slices.ContainsFunc(g.GetGroup().GetResources(), func(r *forestallpb.Resource) bool {
		return r.GetState() == string(forestall.Standby) && r.GetReadyAt() != nil
	})
}

// proxyPath is one path to the origins. Each slice has one value per run.
type proxyPath struct {
	name, address string
	pid           int // of the proxy; 0 for a direct connection

	bytes, conns []float64       // per second
	perGB, perK  []time.Duration // CPU time per 10^9 bytes, and per 1000 connections
	waits        []time.Duration // p99 latency
}

func (w *proxyPath) measure(ctx context.Context, lasts time.Duration) error {
	before := w.cpu()
	rate, err := bulk(ctx, w.address, 8, lasts)
	if err != nil {
		return err
	}
	between := w.cpu()
	w.bytes, w.perGB = append(w.bytes, rate), append(w.perGB, per(between-before, rate*lasts.Seconds()/1e9))
	if rate, err = connections(ctx, w.address, 16, lasts); err != nil {
		return err
	}
	w.conns, w.perK = append(w.conns, rate), append(w.perK, per(w.cpu()-between, rate*lasts.Seconds()/1000))
	took, err := latencies(ctx, w.address, 16, 16*time.Millisecond, lasts) // 1000 requests per second
	if err != nil || len(took) == 0 {
		return errors.Join(err, ctx.Err())
	}
	slices.Sort(took)
	w.waits = append(w.waits, took[len(took)*99/100])
	return nil
}

func per(cpu time.Duration, n float64) time.Duration {
	return time.Duration(float64(cpu) / max(n, 1e-9))
}

// cpu returns the CPU time that the proxy has used.
func (w *proxyPath) cpu() time.Duration {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", w.pid))
	if err != nil {
		return 0
	}
	_, after, _ := strings.Cut(string(stat), ") ")
	f := strings.Fields(after)
	user, _ := strconv.Atoi(f[11])
	system, _ := strconv.Atoi(f[12])
	return time.Duration(user+system) * 10 * time.Millisecond // USER_HZ is 100 everywhere
}

// median returns the median of the runs, which limits the effect of background load.
func median[T float64 | time.Duration](all []T) T {
	all = slices.Sorted(slices.Values(all))
	return all[len(all)/2]
}

func results(ways []*proxyPath, planes []*routeConsumer, d drainResult) figures {
	f := figures{"drains": d.moves, "drains_requests": d.requests, "drains_failed": d.failed}
	for _, w := range ways {
		f[w.name] = figures{
			"bytes_per_second": median(w.bytes), "connections_per_second": median(w.conns), "p99_ms": milliseconds(median(w.waits)),
			"cpu_ms_per_gb": milliseconds(median(w.perGB)), "cpu_ms_per_1000_connections": milliseconds(median(w.perK)),
		}
	}
	for _, p := range planes {
		f["effect_"+p.name] = times(p.took)
	}
	return f
}

// report prints the tables and returns an error for each missed target.
func report(ways []*proxyPath, planes []*routeConsumer, d drainResult) error {
	var missed []error
	t := tabwriter.NewWriter(os.Stderr, 0, 0, 2, ' ', 0)
	defer t.Flush()
	fmt.Fprintln(t, "proxy\tGB/s\tCPU ms/GB\tconnections/s\tCPU ms/1000\tadded p99 latency")
	direct := ways[len(ways)-1]
	for _, w := range ways {
		fmt.Fprintf(t, "%s\t%.2f\t%.0f\t%.0f\t%.0f\t%.2f ms\n", w.name, median(w.bytes)/1e9, milliseconds(median(w.perGB)), median(w.conns), milliseconds(median(w.perK)),
			milliseconds(median(w.waits)-median(direct.waits)))
	}
	ratio := median(ways[0].bytes) / median(ways[1].bytes)
	fmt.Fprintf(t, "router/HAProxy\t%.2f\t\t%.2f\n\n", ratio, median(ways[0].conns)/median(ways[1].conns))
	if ratio < minThroughputRatio {
		missed = append(missed, fmt.Errorf("the router's throughput is %.2f times HAProxy's, expected %g", ratio, minThroughputRatio))
	}
	fmt.Fprintln(t, "time from proposing a route to its effect, including the commit\tp50\tp99")
	for _, p := range planes {
		f := times(p.took)
		fmt.Fprintf(t, "%s\t%.1f ms\t%.1f ms\n", p.name, f["p50_ms"], f["p99_ms"])
		if p.hasTarget && f["p99_ms"].(float64) > milliseconds(maxPropagation) {
			missed = append(missed, fmt.Errorf("%s applies a route in %.1f ms, expected at most %s", p.name, f["p99_ms"], maxPropagation))
		}
	}
	fmt.Fprintf(t, "\n%d moves, each with a drain, under %.0f requests a second: %d of %d failed\n", d.moves, d.rate, d.failed, d.requests)
	if d.failed > 0 {
		missed = append(missed, fmt.Errorf("%d requests failed during drains: %w", d.failed, d.why))
	}
	return errors.Join(missed...)
}
