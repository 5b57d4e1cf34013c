package monitoring

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/forestall/forestall/agent/evidence"
)

const (
	// bootTolerance is how many seconds node_exporter's boot time may differ from this
	// machine's. The kernel derives the boot time from the clock, so it can shift.
	bootTolerance = 3
	// limitTolerance is the fraction by which a limit from node_exporter may differ from the
	// locally measured one. Some file systems adjust their limits continuously.
	limitTolerance = 0.01
	// maxExporters bounds the scrape targets that are used for one machine.
	maxExporters = 3
)

// nodeMetric maps a host series to PromQL expressions over node_exporter's metrics. In the
// expressions, {} is a placeholder for a label selector.
type nodeMetric struct {
	series, value, limit string
	// tolerance is the share of the limit by which the value may have changed since the last scrape.
	tolerance float64
	// fileSystem is true if each resource also has this series, for the file system that holds
	// its data.
	fileSystem bool
}

var nodeMetrics = []nodeMetric{
	{
		"disk.used", "node_filesystem_size_bytes{} - node_filesystem_free_bytes{}",
		"node_filesystem_size_bytes{} - node_filesystem_free_bytes{} + node_filesystem_avail_bytes{}", 0.01, true,
	},
	{
		"memory.used",
		"node_memory_MemTotal_bytes{} - (node_memory_MemAvailable_bytes{} + clamp_min(node_zfs_arc_size{} - node_zfs_arc_c_min{}, 0) or node_memory_MemAvailable_bytes{})",
		"node_memory_MemTotal_bytes{}", 0.1, false,
	},
	{"inodes.used", "node_filesystem_files{} - node_filesystem_files_free{}", "node_filesystem_files{}", 0.01, true},
	{"files.open", "node_filefd_allocated{}", "node_filefd_maximum{}", 0.1, false},
	{"conntrack.entries", "node_nf_conntrack_entries{}", "node_nf_conntrack_entries_limit{}", 0.1, false},
}

// machine identifies the host that the agent runs on.
type machine struct {
	name   string
	booted float64 // Unix seconds
}

func thisMachine() (machine, error) {
	name, err := os.Hostname()
	if err != nil {
		return machine{}, err
	}
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		return machine{}, err
	}
	_, rest, _ := strings.Cut(string(stat), "\nbtime ")
	seconds, _, _ := strings.Cut(rest, "\n")
	booted, err := strconv.ParseFloat(seconds, 64)
	return machine{name, booted}, err
}

// exporters holds the target labels under which a Prometheus scrapes this machine's node_exporter.
type exporters struct {
	targets []model.Metric
	err     error
}

// findExporters returns the targets that have this machine's boot time, and that name it in a label
// or in node_uname_info. Host names need not be unique, so the latter counts only for a single target.
func (s *Sources) findExporters(ctx context.Context, server string) ([]model.Metric, error) {
	m, err := s.machine()
	if err != nil {
		return nil, fmt.Errorf("identify this machine: %w", err)
	}
	names := regexp.QuoteMeta(string(s.cfg.Node))
	if s.cfg.Address != "" {
		names += "|" + regexp.QuoteMeta(s.cfg.Address)
	}
	const boot = "node_boot_time_seconds"
	labelled := fmt.Sprintf("%[1]s{forestall_node=%[2]q} or %[1]s{instance=~%[3]q}", boot, s.cfg.Node, `\[?(`+names+`)\]?(:\d+)?`)
	named := fmt.Sprintf("%s and ignoring (domainname, machine, nodename, release, sysname, version) node_uname_info{nodename=%q} unless (%s)", boot, m.name, labelled)
	var targets []model.Metric
	for _, query := range []string{labelled, named} {
		samples, err := s.instant(ctx, server, query)
		if err != nil {
			return nil, err
		}
		samples = slices.DeleteFunc(samples, func(x model.Sample) bool { return !(math.Abs(float64(x.Value)-m.booted) <= bootTolerance) })
		for _, x := range samples {
			if query == labelled || len(samples) == 1 {
				targets = append(targets, x.Metric)
			}
		}
	}
	if len(targets) == 0 {
		return nil, fmt.Errorf("no node_exporter data of this machine in Prometheus; scrape its node_exporter with the label forestall_node=%q", s.cfg.Node)
	}
	return targets[:min(len(targets), maxExporters)], nil
}

// nodeExpressions returns an expression for each of this machine's exporters that has the series.
func (r *seedRound) nodeExpressions(ctx context.Context, key seedKey, current evidence.Recorded) (expressions []string, _ error) {
	found, known := r.exporters[key.server]
	if !known {
		found.targets, found.err = r.findExporters(ctx, key.server)
		r.exporters[key.server] = found
	}
	if found.err != nil {
		return nil, found.err
	}
	m := nodeMetrics[slices.IndexFunc(nodeMetrics, func(m nodeMetric) bool { return m.series == strings.TrimPrefix(key.series, "host.") })]
	for _, target := range found.targets {
		near := func(expression string, want, tolerance float64) string {
			return fmt.Sprintf("abs((%s) - %f) <= %f", selectIn(expression, target), want, tolerance*current.Limit)
		}
		matches, err := r.instant(ctx, key.server, near(m.value, current.Value, m.tolerance)+" and "+near(m.limit, current.Limit, limitTolerance))
		switch {
		case err != nil:
			return nil, err
		case len(matches) == 0:
			continue
		// One file system can have several mount points.
		case slices.ContainsFunc(matches, func(x model.Sample) bool { return x.Metric["device"] != matches[0].Metric["device"] }):
			return nil, errors.New("several file systems in Prometheus have this size and usage, so none of them is used")
		}
		labels := slices.MinFunc(matches, func(a, b model.Sample) int { return len(a.Metric["mountpoint"]) - len(b.Metric["mountpoint"]) }).Metric
		delete(labels, "device") // its name can change at a reboot
		expressions = append(expressions, "max("+selectIn(m.value, labels)+")")
	}
	if len(expressions) == 0 {
		metric, _, _ := strings.Cut(m.value, "{")
		return nil, fmt.Errorf("no series of this machine in Prometheus has the current value and limit; check that its node_exporter reports %s", metric)
	}
	return expressions, nil
}

// selectIn replaces each {} in an expression by a selector for the given labels.
func selectIn(expression string, labels model.Metric) string {
	var matchers []string
	for name, value := range labels {
		if name != model.MetricNameLabel && model.LegacyValidation.IsValidLabelName(string(name)) {
			matchers = append(matchers, fmt.Sprintf("%s=%q", name, value))
		}
	}
	slices.Sort(matchers)
	return strings.ReplaceAll(expression, "{}", "{"+strings.Join(matchers, ",")+"}")
}
