package agent

import (
	"cmp"
	"context"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/internal/host/hardware"
)

const (
	smartFile = "smart.json"
	// nodeHorizon is the horizon of the forecasts in a node's score.
	nodeHorizon = 10 * time.Minute
	// hostReportEvery is the number of samples between two host reports.
	hostReportEvery = 3
	// maxWatchedBytes keeps a report below the servers' message size limit.
	maxWatchedBytes = 256 << 10
)

// hostWatch holds what the agent knows about its node as a whole.
type hostWatch struct {
	hardware  hardware.Monitor
	sys       string
	samples   int
	report    atomic.Pointer[forestall.HostReport] // replaced only when it changes
	forecasts forecastReport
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

func (a *Agent) watchHardware(ctx context.Context) error {
	a.host.hardware.Run(ctx, hardware.Config{
		Sys: cmp.Or(a.host.sys, "/sys"), Smartctl: a.cfg.Smartctl, Ignore: a.cfg.IgnoreHardware, File: a.home.Path(smartFile), Log: a.log,
	})
	return ctx.Err()
}

// reportHost adds the hardware's risk to the evidence of each local resource, and
// updates the host report. It runs after each sample.
func (a *Agent) reportHost(now time.Time, targets []collect.Target) {
	worst := a.host.hardware.Worst()
	for i := range targets {
		t := &targets[i]
		if p := worst.Within(t.Spec.Policy.Horizon.D()); p >= 0.001 && !t.Remote {
			a.reportFact(forestall.Evidence{
				Resource: t.Resource, Signal: "host.hardware.forecast", Value: p, Cause: forestall.CauseHost, Reason: worst.Reason,
				Vantage: a.cfg.Node, At: now.UTC(), TTL: forestall.Duration(a.assignments.Current().TTL()),
			})
		}
	}
	faults := a.evidence.HostFaults()
	if a.host.samples++; a.host.samples%hostReportEvery != 1 && len(faults) == 0 {
		return
	}
	risks := append(a.evidence.HostForecasts(nodeHorizon), forestall.Evidence{Signal: "hardware." + worst.Component, Value: worst.Probability, Reason: worst.Reason})
	r := &forestall.HostReport{Risk: nodeRisk(append(risks, faults...)), Watched: boundWatched(slices.Concat(a.host.hardware.Watched(), a.collect.Watched(), a.monitoring.Watched()))}
	r.DiskFree = a.diskFree()
	if old := a.host.report.Load(); old == nil || old.DiskFree != r.DiskFree || !slices.Equal(old.Risk.Why, r.Risk.Why) || !slices.Equal(old.Watched, r.Watched) {
		a.host.report.Store(r)
	}
}

// nodeRisk combines independent risks, in whole percent. Each contributes its share of
// what the larger ones leave.
func nodeRisk(risks []forestall.Evidence) (r forestall.NodeRisk) {
	slices.SortStableFunc(risks, func(a, b forestall.Evidence) int { return cmp.Compare(b.Value, a.Value) })
	for _, e := range risks {
		if points := math.Round(e.Value * (100 - r.Percent)); points > 0 {
			r.Percent += points
			r.Why = append(r.Why, forestall.Contribution{Signal: e.Signal, Percent: points, Cause: forestall.CauseHost, Reason: e.Reason})
		}
	}
	return r
}

// boundWatched drops series beyond maxWatchedBytes. Half of that is reserved for warnings.
func boundWatched(all []forestall.WatchedSeries) []forestall.WatchedSeries {
	size := map[bool]int{}
	return slices.DeleteFunc(all, func(w forestall.WatchedSeries) bool {
		missing := w.State == forestall.WatchMissing
		size[missing] += len(w.Resource) + len(w.Series) + len(w.State) + len(w.Detail)
		return size[missing] > maxWatchedBytes/2
	})
}

// diskFree returns the free space for new resources, rounded up to a hundredth of the file system's
// size so that it seldom changes. It is 0 if unknown.
func (a *Agent) diskFree() int64 {
	var fs unix.Statfs_t
	if a.parts.Layout == nil || unix.Statfs(a.home.Root(), &fs) != nil || fs.Blocks < 100 {
		return 0
	}
	step := fs.Blocks / 100
	return int64((fs.Bavail/step+1)*step) * int64(fs.Bsize) //nolint:gosec,unconvert // no file system is that large, and the type depends on the platform
}
