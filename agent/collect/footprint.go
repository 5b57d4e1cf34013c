//go:build linux

package collect

import "math"

// footprint is the memory that garbage-collected heaps take from the operating system, in bytes.
type footprint struct {
	resident, committed float64
	maxSize             float64 // the maximum size
	unmeasured          bool    // only the maximum size is known
}

func (f *footprint) add(other footprint) {
	f.resident, f.committed, f.maxSize = f.resident+other.resident, f.committed+other.committed, f.maxSize+other.maxSize
	f.unmeasured = f.unmeasured || other.unmeasured
}

// heapShare tracks how much of a process's recent memory growth is heap growth. "Recent" is
// measured in bytes, so that the growth rate does not matter: it covers a tenth of the memory
// limit, or less when usage is near the limit.
type heapShare struct {
	totalHigh, heapHigh     float64
	totalGrowth, heapGrowth float64
	reported                float64 // by grew
}

// grew reports whether total has risen notably above its highest value since the last such report.
// That happens at most 200 times.
func (h *heapShare) grew(total *Sample) bool {
	if total == nil || total.Limit == 0 || total.Value < h.reported+0.005*total.Limit {
		return false
	}
	h.reported = total.Value
	return true
}

// discount marks the growth of total memory as expected if it is mostly heap growth and the
// maximum heap fits within the memory limit. A runtime keeps taking memory until it has
// touched its whole heap, however little data is live. heap is the heap's part of total.
func (h *heapShare) discount(total *Sample, heap float64, f footprint) {
	if total == nil || total.Limit == 0 || f.maxSize == 0 {
		return
	}
	if f.unmeasured {
		heap = min(f.maxSize, 0.9*total.Value)
	}
	if h.totalHigh == 0 {
		h.totalHigh, h.heapHigh = total.Value, heap
	}
	grown := max(0, total.Value-h.totalHigh)
	recent := max(0.01*total.Limit, min(0.1*total.Limit, (total.Limit-h.totalHigh)/3))
	kept := math.Exp(-grown / recent)
	h.totalGrowth = kept * (h.totalGrowth + grown)
	// Heap size and total memory are not read at the same instant. The cap handles pre-touched
	// heaps, which grow without raising total memory.
	h.heapGrowth = min(kept*(h.heapGrowth+max(0, heap-h.heapHigh)), h.totalGrowth+recent/5)
	h.totalHigh, h.heapHigh = h.totalHigh+grown, max(h.heapHigh, heap)
	if h.heapGrowth > h.totalGrowth/2 && total.Value+(f.maxSize-heap)*max(1, h.totalGrowth/h.heapGrowth) < total.Limit {
		total.Doubt = expected
	}
}
