//go:build linux

package collect

import (
	"cmp"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"github.com/forestall/forestall/internal/lazyregexp"
)

// The JVM heap metrics of Micrometer and of Prometheus's client_java, which renamed them in
// version 1.0. Those by pool are preferred to the totals.
var (
	jvmHeapUsed = []string{"jvm_memory_pool_used_bytes" + heapPools, "jvm_memory_pool_bytes_used" + heapPools, "jvm_memory_used_bytes" + heapArea, "jvm_memory_bytes_used" + heapArea}
	jvmHeapMax  = []string{"jvm_memory_pool_max_bytes" + heapPools, "jvm_memory_pool_bytes_max" + heapPools, "jvm_memory_max_bytes" + heapArea, "jvm_memory_bytes_max" + heapArea}
)

const heapPools, heapArea = `{pool=~".*(Eden|Survivor|Young|Old|Tenured).*|ZHeap|Shenandoah"}`, `{area="heap"}`

// heapMetric matches the selectors in metrics.limits that measure a heap including its garbage.
var heapMetric = lazyregexp.New(`^(\w+_)?heap_\w*(used|alloc|inuse)|^jvm_memory_\w*used\w*\{.*("heap"|Old|Tenured)`)

// isHeapMetric reports whether a selector measures a garbage-collected heap.
func isHeapMetric(selector string) bool {
	return heapMetric.MatchString(selector) && !strings.Contains(selector, "non_heap") && !strings.Contains(selector, "off_heap")
}

// reportHeap adds the heap of a JVM from its exported gauges.
func (c *scraper) reportHeap(s *sink) {
	_, pools := c.first(c.heapUsed, "")
	_, limits := c.first(c.heapMax, "")
	var u heapUsage
	for _, m := range limits {
		if name := poolName(m); strings.Contains(name, "Old") || strings.Contains(name, "Tenured") {
			u.oldLimit = value(m)
		} else if name == "ZGC Young Generation" { // it shares the old generation's limit
			continue
		}
		u.limit += max(0, value(m)) // -1 means undefined
	}
	for _, m := range pools {
		u.total += value(m)
		switch name := poolName(m); {
		case strings.Contains(name, "Eden"):
			u.eden, u.divided = value(m), true
		case strings.Contains(name, "Survivor"):
			u.survivors += value(m)
		}
	}
	if len(pools) > 0 && u.limit > 0 && u.total >= 0 && s.find(seriesHeap) == nil {
		if c.heap == nil {
			c.heap = new(heapGauge)
		}
		c.heap.sample(seriesHeap, u, s)
	}
}

func poolName(m *dto.Metric) string { return cmp.Or(label(m, "id"), label(m, "pool")) }

// heapUsage is one reading of a heap's gauges, in bytes.
type heapUsage struct {
	total, limit              float64
	divided                   bool // the following are known
	eden, survivors, oldLimit float64
}

// mostGarbage is the share of the heap that retained data exceeds only if it is live. G1 begins to
// collect its old generation at 80 % at the latest.
const mostGarbage = 0.82

// heapGauge estimates the live data of a heap from exported sizes. It infers the garbage
// collections that the JVM's performance counters would report.
type heapGauge struct {
	heap    generations
	last    heapUsage
	reading gcReading
	troughs [3]float64 // total after the latest collections
}

func (h *heapGauge) sample(series string, u heapUsage, s *sink) {
	r, was := &h.reading, h.reading.retained
	if r.limit == 0 {
		h.last, h.troughs = u, [...]float64{u.total, u.total, u.total}
	}
	collected := u.total < h.last.total || u.eden < h.last.eden || u.survivors != h.last.survivors
	// A reading includes what was allocated since the collection. That matters only if collections
	// are frequent, and the lowest reading is then the most exact.
	if collected {
		r.minor++
		if h.troughs[int(r.minor)%len(h.troughs)] = u.total; h.heap.quiet >= len(h.troughs) {
			h.troughs = [...]float64{u.total, u.total, u.total}
		}
	}
	if r.retained, r.limit = slices.Min(h.troughs[:]), u.limit; u.divided {
		r.retained = u.total - u.eden
	}
	r.eden = u.total - r.retained
	r.overflows = u.divided && u.oldLimit > 0 && r.retained-u.survivors > exhausted*u.oldLimit
	switch {
	case !collected:
	case u.divided && u.survivors == 0: // only a full collection empties the survivor spaces
		r.major++
	case u.divided && u.oldLimit > 0 && u.oldLimit < u.limit: // Serial and Parallel have no other kind
	case h.heap.mixedAt == 0 && (r.retained < was-0.02*r.limit || r.retained > mostGarbage*r.limit):
		r.marked += 2 // the old generation is being collected, or that is due
	}
	h.last = u
	h.heap.sample(series, *r, s)
}
