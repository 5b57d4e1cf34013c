//go:build linux

package collect

// compressedAddresses is the end of the address range in which HotSpot places a heap with
// compressed pointers, its default below 32 GiB. Other anonymous memory has higher addresses,
// except for a few MiB of class data.
const compressedAddresses = 32 << 30

// mappedHeap measures how much memory the heap of a JVM without performance counters has taken.
// It cannot tell how much of that is live.
type mappedHeap struct {
	dir  string
	size footprint
}

// measure reads the sizes of the heap's mappings. The kernel walks their page tables for that.
func (m *mappedHeap) measure(buf []byte) {
	m.size.committed, m.size.resident = 0, 0
	inHeap := false
	for text := range mappings(m.dir+"/smaps", buf) {
		if kib, ok := number(text, "Rss:"); ok && inHeap {
			m.size.resident, inHeap = m.size.resident+float64(kib<<10), false
		} else if start, end, ok := anonymousMapping(text); ok && end <= compressedAddresses {
			m.size.committed, inHeap = m.size.committed+float64(end-start), true
		} else if ok {
			break
		}
	}
	m.size.unmeasured = m.size.committed == 0
}
