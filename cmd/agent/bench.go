package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	osexec "os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
)

// benchResult is the output of the bench subcommand. The measured agent is a separate process
// that works as in a cluster: it joins with a token, reports over mutual TLS, monitors
// processes with metrics and a log, probes them over HTTP, and runs a guardian.
type benchResult struct {
	Seconds          float64 `json:"seconds"`
	Services         int     `json:"services"`
	CPUPerMinute     float64 `json:"cpu_seconds_per_minute"`
	CorePercent      float64 `json:"percent_of_a_core"`
	Memory           int64   `json:"memory_bytes"`          // proportional set size (PSS) at the end
	MaxRSS           int64   `json:"max_rss_bytes"`         // peak resident set size
	GuardianMemory   int64   `json:"guardian_memory_bytes"` // the guardian and its backup process
	GuardianCPU      float64 `json:"guardian_cpu_seconds_per_minute"`
	SamplesPerSecond float64 `json:"samples_per_second"`
	MicrosPerSample  float64 `json:"cpu_microseconds_per_sample"` // includes collecting, scoring, probing and reporting
	Reports          int     `json:"reports"`
	Evidence         int     `json:"evidence"` // items and observations that were sent whole
	ReportBytes      int     `json:"report_bytes"`
	Load             string  `json:"load_average"`
	Version          string  `json:"version"`
}

// The agent's resource budget.
const (
	maxCorePercent = 2.0
	maxRSS         = 40 << 20
)

func bench(ctx context.Context, args []string, out io.Writer) error {
	fs := flag.NewFlagSet("bench", flag.ContinueOnError)
	seconds := fs.Int("seconds", 60, "how long to measure, after 10 s of warming up")
	metrics := fs.Int("metrics", 0, "minimum number of metrics to collect; 0 means one service and the host")
	routes := fs.Uint("routes", 0, "number of unused routes to listen for")
	asJSON := fs.Bool("json", false, "print JSON")
	if err := fs.Parse(args); err != nil || *seconds < 1 || *metrics < 0 || *metrics > maxBenchMetrics || *routes > maxBenchRoutes {
		return usageError{fmt.Errorf("bench: give -seconds of at least 1, -metrics of at most %d, and -routes of at most %d", maxBenchMetrics, maxBenchRoutes)}
	}
	dir, err := os.MkdirTemp("", "forestall-bench-")
	if err != nil {
		return fmt.Errorf("bench: %w", err)
	}
	defer os.RemoveAll(dir)
	f, err := measure(ctx, dir, 10*time.Second, time.Duration(*seconds)*time.Second, workloads(*metrics), int(*routes))
	if err != nil {
		return fmt.Errorf("bench: %w", err)
	}
	if *asJSON {
		return json.NewEncoder(out).Encode(f)
	}
	_, err = fmt.Fprintf(out, `%d metrics of the host and %d services watched at 1 s for %.0f s (load average %s, %s)
agent     %5.2f CPU s/min = %.2f %% of a core (limit %.0f %%)   memory %s, with shared pages at most %s (limit %s)
guardian  %5.2f CPU s/min                                memory %s
%.1f us of the agent's whole CPU time for each metric and second; %d reports, %d pieces of evidence
`, int(math.Round(f.SamplesPerSecond)), f.Services, f.Seconds, f.Load, f.Version, f.CPUPerMinute, f.CorePercent, maxCorePercent, forestall.Bytes(f.Memory), forestall.Bytes(f.MaxRSS), forestall.Bytes(maxRSS),
		f.GuardianCPU, forestall.Bytes(f.GuardianMemory), f.MicrosPerSample, f.Reports, f.Evidence)
	return err
}

// Each monitored service yields about 15 process metrics. Gauges supply the rest, up to
// perService in total.
const (
	perService      = 125
	maxBenchMetrics = 100 * perService
	maxBenchRoutes  = 10000
)

// workloads returns the number of gauges of each service, for the given total number of
// metrics.
func workloads(metrics int) []int {
	all := make([]int, max(1, (metrics+perService-1)/perService))
	for i := range all {
		all[i] = max(0, metrics/len(all)-12)
	}
	return all
}

// measure starts a fake leader and an agent process, with one service for each element of
// gauges. After warm, it measures the agent's resource use for the given duration.
func measure(ctx context.Context, dir string, warm, duration time.Duration, gauges []int, routes int) (f benchResult, err error) {
	ca, err := tlsx.NewCA("bench")
	if err != nil {
		return f, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return f, err
	}
	leader, trust, err := newBenchLeader(ca)
	if err != nil {
		return f, err
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(trust)))
	forestallpb.RegisterEnrollmentServer(server, leader)
	forestallpb.RegisterAgentLinkServer(server, leader)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return server.Serve(l) })
	defer func() { server.Stop(); err = errors.Join(err, group.Wait()) }()

	addresses, err := local.Ports(1)
	if err != nil {
		return f, err
	}
	metrics := addresses[0]
	self, err := os.Executable()
	if err != nil {
		return f, err
	}
	config := filepath.Join(dir, "agent.yaml")
	text := fmt.Sprintf("schema: forestall.agent/v1\nnode: bench-1\naddress: 127.0.0.1\ndata_dir: %s\nservers: [%q]\njoin_token: %s\nmetrics: %q\nlog_level: warn\n",
		filepath.Join(dir, "data"), l.Addr().String(), leader.token, metrics)
	if os.Geteuid() == 0 {
		text += "workload_user: root\n" // the benchmark's directory is private
	}
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return f, err
	}
	cmd := osexec.CommandContext(ctx, self, "-config", config)
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second
	if err := cmd.Start(); err != nil {
		return f, err
	}
	defer func() {
		guards := guardianPIDs(cmd.Process.Pid)
		cmd.Process.Signal(syscall.SIGTERM)
		cmd.Wait()
		for _, pid := range guards { // stopped last, because the agent would restart them
			syscall.Kill(pid, syscall.SIGTERM)
		}
	}()
	defer func() {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Duration(len(gauges))*10*time.Second)
		defer cancel()
		for _, as := range leader.services {
			_, failed := leader.runTask(cleanup, as, forestall.VerbDeprovision)
			err = errors.Join(err, failed)
		}
	}()
	if err := leader.provision(ctx, self, gauges, routes); err != nil {
		return f, err
	}
	if err := pause(ctx, warm); err != nil {
		return f, err
	}
	guards := guardianPIDs(cmd.Process.Pid)
	before, err := readUsage(cmd.Process.Pid, guards, metrics, leader)
	if err != nil {
		return f, err
	}
	if err := pause(ctx, duration); err != nil {
		return f, err
	}
	after, err := readUsage(cmd.Process.Pid, guards, metrics, leader)
	if err != nil {
		return f, err
	}
	f = after.since(before)
	f.Services = len(gauges)
	return f, nil
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-t.C:
		return nil
	}
}

// usageSample is the resource use up to one point in time.
type usageSample struct {
	at                   time.Time
	cpu, guardian        float64 // seconds
	memory, peak, guards int64
	samples              float64
	reports, evidence    int
	bytes                int
}

func readUsage(pid int, guards []int, metrics string, leader *benchLeader) (u usageSample, err error) {
	u.at = time.Now()
	if u.cpu, err = cpuSeconds(pid); err != nil {
		return u, err
	}
	u.memory, u.peak = memoryBytes(pid)
	for _, g := range guards {
		used, err := cpuSeconds(g)
		if err != nil {
			return u, err
		}
		pss, _ := memoryBytes(g)
		u.guardian, u.guards = u.guardian+used, u.guards+pss
	}
	u.reports, u.evidence, u.bytes = leader.counts()
	u.samples, err = counter(metrics, "forestall_collect_samples_total")
	return u, err
}

func (u usageSample) since(before usageSample) benchResult {
	seconds := u.at.Sub(before.at).Seconds()
	cpu := u.cpu - before.cpu
	samples := u.samples - before.samples
	round := func(v float64) float64 { return math.Round(v*1000) / 1000 }
	return benchResult{
		Seconds: round(seconds), CPUPerMinute: round(cpu / seconds * 60), CorePercent: round(cpu / seconds * 100),
		Memory: u.memory, MaxRSS: u.peak, GuardianMemory: u.guards, GuardianCPU: round((u.guardian - before.guardian) / seconds * 60),
		SamplesPerSecond: round(samples / seconds), MicrosPerSample: round(cpu / max(samples, 1) * 1e6),
		Reports: u.reports - before.reports, Evidence: u.evidence - before.evidence, ReportBytes: u.bytes - before.bytes, Load: loadAverage(), Version: version.String(),
	}
}

// cpuSeconds sums the CPU time of the process's threads, in nanosecond resolution.
// /proc/PID/stat would include exited threads, but has a resolution of only 10 ms.
func cpuSeconds(pid int) (sum float64, _ error) {
	threads, err := procfs.AllThreads(pid)
	if err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	for _, t := range threads {
		if s, err := t.Schedstat(); err == nil { // skips a thread that has just exited
			sum += float64(s.RunningNanoseconds) / 1e9
		}
	}
	return sum, nil
}

// memoryBytes returns a process's proportional set size and its peak resident set size. Both are 0
// if the process has exited.
func memoryBytes(pid int) (pss, peak int64) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, 0
	}
	rollup, _ := p.ProcSMapsRollup()
	status, _ := p.NewStatus()
	return int64(rollup.Pss), int64(status.VmHWM)
}

// loadAverage returns the load of the last minute, or "" if it cannot be read.
func loadAverage() string {
	if fs, err := procfs.NewDefaultFS(); err == nil {
		if load, err := fs.LoadAvg(); err == nil {
			return fmt.Sprintf("%.2f", load.Load1)
		}
	}
	return ""
}

// guardianPIDs returns the process IDs of an agent's guardian and backup guardian.
func guardianPIDs(agent int) (pids []int) {
	of := agent
	for _, role := range []string{"guardian", "guardian-mate"} {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", of))
		if err != nil {
			return pids
		}
		for _, t := range threads {
			children, _ := os.ReadFile(t) // empty if the thread has exited
			for c := range strings.FieldsSeq(string(children)) {
				pid, err := strconv.Atoi(c)
				if b, failed := os.ReadFile(fmt.Sprintf("/proc/%s/cmdline", c)); err == nil && failed == nil && strings.Contains(string(b), "\x00"+role+"\x00") {
					pids, of = append(pids, pid), pid
				}
			}
		}
	}
	return pids
}

// counter reads one counter from the agent's own metrics.
func counter(address, name string) (float64, error) {
	resp, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		if v, ok := strings.CutPrefix(lines.Text(), name+" "); ok {
			return strconv.ParseFloat(v, 64)
		}
	}
	return 0, fmt.Errorf("the agent's metrics have no %s", name)
}

// benchWorkload is the service that the agent monitors during the benchmark. It does a little
// work, exports metrics and writes a log.
func benchWorkload(ctx context.Context, args []string) error {
	if len(args) != 3 {
		return usageError{errors.New("bench-workload: give address, directory and how many gauges")}
	}
	gauges, err := strconv.Atoi(args[2])
	if err != nil {
		return usageError{err}
	}
	runtime.GOMAXPROCS(1)
	metrics := prometheus.NewRegistry()
	done := prometheus.NewCounter(prometheus.CounterOpts{Name: "work_total", Help: "Number of completed work items."})
	took := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "work_seconds", Help: "Duration of work items in seconds."})
	metrics.MustRegister(done, took, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	pools := make([]prometheus.Gauge, gauges)
	for i := range pools {
		pools[i] = prometheus.NewGauge(prometheus.GaugeOpts{Name: gaugeName(i), Help: "Number of pool entries in use."})
		metrics.MustRegister(pools[i])
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("/work", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "done") })
	server := &http.Server{Addr: args[0], Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(server.ListenAndServe)
	group.Go(func() error {
		defer server.Close()
		for n := 0; ; n++ {
			if err := pause(ctx, 100*time.Millisecond); err != nil {
				return err
			}
			for range 20 {
				done.Inc()
				took.Observe(0.005 + 0.01*rand.Float64())
			}
			for i, g := range pools {
				g.Set(float64(200 + i + rand.IntN(20)))
			}
			log.Info("worked", "n", n)
			if err := os.WriteFile(filepath.Join(args[1], strconv.Itoa(n%50)), make([]byte, 100+n%1000), 0o600); err != nil {
				return err
			}
		}
	})
	if err := group.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}
