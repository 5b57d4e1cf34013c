//go:build linux

package collect

import (
	"os"
	"strconv"

	"github.com/forestall/forestall/internal/lazyregexp"
)

const (
	v8Page    = 256 << 10
	semiSpace = 16 << 20 // default size of each half of the young generation
)

var v8Flag = lazyregexp.New(`--max[-_](old|semi)[-_]space[-_]size=(\d+)`)

// v8 measures the heap of a Node.js process by its memory mappings. V8 aligns its
// pages to 256 KiB, which sets them apart from buffers and other native memory.
type v8 struct {
	dir      string
	limit    float64
	explicit bool
	size     float64
	skip     int // samples until the mappings are read again
	heap     opaqueHeap
}

// newV8 returns nil while the process is in execve, where its arguments are still empty.
func newV8(dir string, memory float64) heap {
	cmdline, _ := os.ReadFile(dir + "/cmdline")
	if len(cmdline) == 0 {
		return nil
	}
	v := &v8{dir: dir}
	old, semi := min(max(memory/2, 256<<20), 2<<30), float64(semiSpace)
	if memory >= 15<<30 {
		old = 4 << 30
	}
	for _, m := range v8Flag.FindAllStringSubmatch(environment(dir, "NODE_OPTIONS")+string(cmdline), -1) {
		switch mib, _ := strconv.ParseFloat(m[2], 64); {
		case mib == 0:
		case m[1] == "old":
			old, v.explicit = mib*(1<<20), true
		default:
			semi = mib * (1 << 20)
		}
	}
	v.limit = old + 2*semi
	v.heap.routine = 0.8 * old // V8 collects at the latest half way from the live size to the limit
	return v
}

func (v *v8) source() string {
	if v.explicit {
		return "Node.js, --max-old-space-size plus the young generation"
	}
	return "Node.js, estimated default; set --max-old-space-size in NODE_OPTIONS for an exact limit"
}

func (v *v8) close() {}

func (v *v8) sample(buf []byte, s *sink) footprint {
	if v.skip--; v.skip < 0 {
		lines := 0
		v.size = 0
		for text := range mappings(v.dir+"/maps", buf) {
			lines++
			v.size += v8Mapping(text)
		}
		v.skip = lines / 2000 // bounds the cost of a large heap
	}
	// If the heap grows well beyond the detected limit and the process survives, the real limit
	// is higher. Treat it as unknown.
	if v.size > 1.25*v.limit {
		v.limit = 0
	}
	if v.size > 0 && v.limit > 0 {
		v.heap.sample(v.size, v.limit, s)
	}
	return footprint{resident: v.size, committed: v.size, maxSize: v.limit}
}

// v8Mapping returns the size of a mapping if it belongs to V8's heap, and 0 otherwise.
func v8Mapping(text []byte) float64 {
	const mallocArena = 64 << 20 // alignment of glibc's per-thread arenas
	start, end, ok := anonymousMapping(text)
	// V8 chooses addresses below 2^46. The kernel places other mappings near the top.
	if !ok || start%v8Page != 0 || start >= 1<<46 && (start%mallocArena == 0 || end%v8Page != 0) {
		return 0
	}
	return float64(end - start)
}
