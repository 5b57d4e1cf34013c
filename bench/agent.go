package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

// cost is the resource use of one monitoring program.
type cost struct {
	Name   string  `json:"name"`
	CPU    float64 `json:"cpu_seconds_per_minute"`
	Memory float64 `json:"memory_mb"`         // proportional set size (PSS)
	Values float64 `json:"values_per_second"` // host and workload metrics, excluding the program's own
}

// cpuPerValue returns the CPU time per collected value, in microseconds.
func (c cost) cpuPerValue() float64 { return c.CPU / 60 * 1e6 / c.Values }

// netdataConfig makes Netdata collect every second and store its data in memory.
const netdataConfig = `[global]
 run as user = root
[db]
 mode = ram
 update every = 1
[directories]
 config = %[1]s
 cache = %[1]s/cache
 lib = %[1]s/lib
 log = %[1]s/log
[web]
 bind to = %[2]s
[plugins]
 apps = no
 cgroups = no
 nfacct = no
 perf = no
 slabinfo = no
`

// agent compares the agent's self-reported resource use with Netdata and node_exporter, which
// run at the same time.
func agent(ctx context.Context, b *bench, args []string) error {
	seconds := b.Int("seconds", 60, "how long to measure, after 10 s of warming up")
	metrics := b.Int("metrics", 1000, "minimum number of metrics that the agent monitors")
	if err := b.parse(args); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(b.dir, "forestall-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	ports, err := local.Ports(2)
	if err != nil {
		return err
	}
	for _, d := range []string{"cache", "lib", "log"} {
		if err := os.Mkdir(filepath.Join(dir, d), 0o700); err != nil {
			return err
		}
	}
	config := filepath.Join(dir, "netdata.conf")
	if err := os.WriteFile(config, fmt.Appendf(nil, netdataConfig, dir, ports[0]), 0o600); err != nil {
		return err
	}
	peers := []*peer{
		{name: "Netdata, without its apps plugin", args: []string{"netdata", "-D", "-c", config, "-P", filepath.Join(dir, "pid")}, page: "http://" + ports[0] + "/api/v1/allmetrics?format=prometheus", ownPrefixes: []string{"netdata_netdata"}, selfCollects: true},
		{name: "node_exporter, read each second", args: []string{"prometheus-node-exporter", "--web.listen-address=" + ports[1]}, page: "http://" + ports[1] + "/metrics", ownPrefixes: []string{"go_", "process_", "promhttp_", "node_scrape_"}},
	}
	for _, p := range peers {
		if err := p.start(); err != nil {
			return err
		}
		defer p.stop()
	}
	lasts := time.Duration(*seconds) * time.Second
	watched := make(chan error, len(peers))
	for _, p := range peers {
		go func() { watched <- p.watch(ctx, 10*time.Second, lasts) }()
	}
	cmd := exec.CommandContext(ctx, filepath.Join(b.bin, "forestall-agent"), "bench", "-json", "-seconds", strconv.Itoa(*seconds), "-metrics", strconv.Itoa(*metrics))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // SIGTERM lets it stop its child processes
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	for range peers {
		err = errors.Join(err, <-watched)
	}
	if err != nil {
		return err
	}
	var ours struct {
		CPU      float64 `json:"cpu_seconds_per_minute"`
		Guardian float64 `json:"guardian_cpu_seconds_per_minute"`
		Memory   float64 `json:"memory_bytes"`
		Guard    float64 `json:"guardian_memory_bytes"`
		Samples  float64 `json:"samples_per_second"`
	}
	if err := json.Unmarshal(out, &ours); err != nil {
		return err
	}
	all := []cost{{"forestall-agent and its guardian", ours.CPU + ours.Guardian, (ours.Memory + ours.Guard) / 1e6, ours.Samples}}
	for _, p := range peers {
		all = append(all, p.cost)
	}
	t := tabwriter.NewWriter(os.Stderr, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\tCPU s/min\tvs Forestall\tmemory MB\tvs Forestall\tvalues/s\tCPU us/value")
	for _, c := range all {
		fmt.Fprintf(t, "%s\t%.2f\t%.1fx\t%.0f\t%.1fx\t%.0f\t%.1f\n", c.Name, c.CPU, c.CPU/all[0].CPU, c.Memory, c.Memory/all[0].Memory, c.Values, c.cpuPerValue())
	}
	if err := t.Flush(); err != nil {
		return err
	}
	b.profile = ""
	return b.print("agent", figures{"agent": json.RawMessage(out), "costs": all})
}

// peer is another monitoring program on the same host.
type peer struct {
	name, page        string
	args, ownPrefixes []string // command line; name prefixes of the program's own metrics
	selfCollects      bool     // it collects every second without being scraped
	cmd               *exec.Cmd
	cost              cost
}

func (p *peer) start() error {
	p.cmd = exec.Command(p.args[0], p.args[1:]...)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		return fmt.Errorf("%w: make bench-agent installs it", err)
	}
	return nil
}

// stop kills the peer's process group.
func (p *peer) stop() {
	syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
	p.cmd.Wait()
}

// watch scrapes the peer as in normal use, and measures its CPU and memory use.
func (p *peer) watch(ctx context.Context, warm, lasts time.Duration) error {
	if err := sleep(ctx, warm); err != nil {
		return err
	}
	before, begun := p.cpu(), time.Now()
	values, reads := 0, 0
	for ; reads == 0 || time.Since(begun) < lasts; reads++ {
		if !p.selfCollects || reads == 0 {
			n, err := p.read()
			if err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
			values = n
		}
		if err := sleep(ctx, time.Until(begun.Add(time.Duration(reads+1)*time.Second))); err != nil {
			return err
		}
	}
	took := time.Since(begun)
	used := p.cpu() - before
	p.cost = cost{Name: p.name, CPU: used.Seconds() / took.Minutes(), Values: float64(values) * float64(reads) / took.Seconds()}
	for _, pid := range p.processes() {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		_, rest, _ := strings.Cut(string(text), "\nPss:")
		kib, _ := strconv.Atoi(strings.Fields(rest + " 0")[0])
		p.cost.Memory += float64(kib) * 1024 / 1e6
	}
	return nil
}

// read scrapes the peer and counts the values, excluding its own metrics.
func (p *peer) read() (n int, err error) {
	r, err := http.Get(p.page)
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
lines:
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") || strings.TrimSpace(line) == "" {
			continue
		}
		for _, own := range p.ownPrefixes {
			if strings.HasPrefix(line, own) {
				continue lines
			}
		}
		n++
	}
	return n, err
}

// processes returns the PIDs in the peer's process group.
func (p *peer) processes() []int {
	var out []int
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if group, err := syscall.Getpgid(pid); err == nil && group == p.cmd.Process.Pid {
			out = append(out, pid)
		}
	}
	return out
}

func (p *peer) cpu() (sum time.Duration) {
	for _, pid := range p.processes() {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		f := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
		if len(f) > 12 {
			user, _ := strconv.Atoi(f[11])
			system, _ := strconv.Atoi(f[12])
			sum += time.Duration(user+system) * 10 * time.Millisecond // USER_HZ is 100 on all supported platforms
		}
	}
	return sum
}
