//go:build linux

package collect

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// missingAfter is the number of consecutive failed reads after which a source is
// reported as missing.
const missingAfter = 5

var limitSources = map[string]string{
	"memory.data": "RLIMIT_DATA", "memory.virtual": "RLIMIT_AS", "files.open": "RLIMIT_NOFILE", "threads": "RLIMIT_NPROC",
	"memory.cgroup": "cgroup", "threads.cgroup": "cgroup", "memory.metaspace": "MaxMetaspaceSize",
}

// coverage lists the monitoring state of each series of one resource, or of the host.
type coverage []forestall.WatchedSeries

// note adds a series, unless it is already listed.
func (c *coverage) note(series string, state forestall.WatchState, detail string) {
	if !slices.ContainsFunc(*c, func(w forestall.WatchedSeries) bool { return w.Series == series }) {
		*c = append(*c, forestall.WatchedSeries{Series: series, State: state, Detail: strings.ToValidUTF8(detail[:min(len(detail), 400)], "")})
	}
}

func (c *coverage) limit(s Sample, source string) {
	detail := "limit " + strconv.FormatFloat(s.Limit, 'f', -1, 64)
	switch {
	case s.Unit == "bytes":
		detail = "limit " + forestall.Bytes(s.Limit).String()
	case s.Unit == "seconds":
		detail += " s"
	case s.Limit >= 1e7: // some file systems adjust their inode limit continuously
		detail = "limit " + strconv.FormatFloat(s.Limit, 'g', 2, 64)
	}
	if source != "" {
		detail += " (" + source + ")"
	}
	c.note(s.Series, forestall.Watched, detail)
}

// Watched lists what the last call of Sample could and could not watch, ordered by
// resource and series. The host's series come first.
func (c *Collector) Watched() []forestall.WatchedSeries {
	all := make([]forestall.WatchedSeries, 0, c.watched)
	var list coverage
	byResource := func(a, b Batch) int { return cmp.Compare(a.Resource, b.Resource) }
	for _, b := range slices.SortedFunc(slices.Values(c.batches), byResource) {
		list = list[:0]
		r := c.resources[b.Resource]
		if r != nil {
			r.describeSources(&list)
		} else {
			c.host.describe(&list)
			c.fileSystems.describe(&list)
			c.ports.describe(&list)
		}
		for _, s := range b.Samples {
			switch {
			case s.Series == seriesHeap && r != nil:
				list.limit(s, cmp.Or(r.runtimes.source, "JVM metrics"))
			case s.Role == RoleUsage && s.Limit > 0:
				list.limit(s, limitSources[s.Series])
			case s.Role == RoleLog, s.Role == RoleEvent, s.Role == RoleRequests, s.Role == RoleErrors, s.Role == RoleLatency:
				list.note(s.Series, forestall.Watched, "")
			}
		}
		if r != nil {
			r.describeGaps(&list)
		}
		slices.SortFunc(list, func(a, b forestall.WatchedSeries) int { return strings.Compare(a.Series, b.Series) })
		for _, w := range list {
			w.Resource = b.Resource
			all = append(all, w)
		}
	}
	c.watched = len(all)
	return all
}

func (h *host) describe(list *coverage) {
	for i, def := range kernelTables {
		if limit := h.kernel.tables[i].limit; limit > 0 {
			list.limit(Sample{Series: def.series, Limit: limit}, def.setting)
		}
	}
	h.faults.describe(list)
	if h.kmsg == nil {
		list.note("kernel.errors", forestall.NotWatched, "cannot read /dev/kmsg; the agent needs CAP_SYSLOG")
	}
}

func (r *resource) describeSources(list *coverage) {
	for _, w := range r.notes {
		list.note(w.Series, w.State, w.Detail)
	}
	has := func(role Role) bool {
		return slices.ContainsFunc(r.samples, func(s Sample) bool { return s.Role == role })
	}
	if has(RoleErrors) && !has(RoleRequests) {
		list.note("app.errors", forestall.WatchMissing, "the error rate needs a request rate to compare with; set metrics.requests")
	}
	for source, f := range r.failing {
		if f.count >= missingAfter {
			list.note(source, forestall.WatchMissing, f.err.Error())
		}
	}
	if r.scraper != nil && r.failing["metrics"].count < missingAfter {
		for _, w := range r.scraper.status {
			// Another source, such as a PromQL query, may supply a series that the metrics endpoint
			// lacks.
			if w.State != forestall.NotWatched || (&sink{samples: r.samples}).find(w.Series) == nil {
				list.note(w.Series, w.State, w.Detail)
			}
		}
	}
}

func (r *resource) describeGaps(list *coverage) {
	has := func(prefix string) bool {
		return slices.ContainsFunc(*list, func(w forestall.WatchedSeries) bool { return strings.HasPrefix(w.Series, prefix) })
	}
	switch {
	case has(forestall.GuestSignals), has("hypervisor."): // a VM's emulator is not sampled
	case len(r.processes.known) == 0:
		list.note("processes", forestall.NotWatched, "the resource has no running process on this node")
	case !has("memory."):
		list.note("memory", forestall.NotWatched, "no rlimit, cgroup limit or heap limit was found; only the host's memory is forecast")
	}
	if r.runtimes.problem != "" || r.runtimes.source != "" {
		list.note(seriesHeap, forestall.NotWatched, cmp.Or(r.runtimes.problem, "the heap's size or limit is unknown; export it and declare it in metrics.limits"))
	}
	if r.scraper == nil && r.service && !has("app.") {
		list.note("metrics", forestall.NotWatched, "set metrics.path to watch the application's requests, errors, latency and pools")
	}
}
