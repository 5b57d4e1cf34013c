//go:build linux

package collect

import (
	"bytes"
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// One cycle of ZGC, generational ZGC or Shenandoah over the whole heap increments the JVM's
// collection counter by these amounts.
const zgcPauses, zgcMajorPauses, shenandoahPhases = 3, 5, 16

// perfData is the file or the memory that holds a JVM's performance counters.
type perfData interface {
	read(buf []byte) []byte
	close()
}

// jvm reads the performance counters that HotSpot publishes for jstat, in
// /tmp/hsperfdata_USER/PID.
type jvm struct {
	counters          perfData
	offsets           map[string]int // of the sun.gc counters, without that prefix
	g1                bool
	periodic          bool // the JVM also updates the counters between collections, as it did until JDK 24
	eden              edenClock
	metaspace         float64 // limit; 0 if there is none
	heap              generations
	concurrent        concurrentHeap
	youngLive, pauses float64    // of generational ZGC, at the last pause of a major cycle
	touched           [4]float64 // highest use of eden, the survivor spaces and the old generation
}

// openJVM returns nil if the file has no heap counters, or has none yet.
func openJVM(path string, buf []byte) *jvm {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	f, err := openFile(path)
	if err != nil {
		return nil
	}
	j := newJVM(f, buf)
	if j == nil {
		f.close()
	}
	return j
}

func newJVM(counters perfData, buf []byte) *jvm {
	j := &jvm{counters: counters, offsets: map[string]int{}}
	if j.index(counters.read(buf)); j.offsets["generation.1.space.0.used"] == 0 {
		return nil
	}
	return j
}

// index locates the counters. The 32-byte header has a magic number, a version, a ready
// flag and the offset of the first entry. An entry has its length, and the offsets of its
// name and value.
func (j *jvm) index(b []byte) {
	if len(b) < 32 || string(b[:4]) != perfMagic || b[5] != 2 || b[7] == 0 {
		return
	}
	word := func(at int) int { return int(binary.NativeEndian.Uint32(b[at:])) }
	for at := word(24); at+20 <= len(b); at += word(at) {
		end, name, value := at+word(at), at+word(at+4), at+word(at+16)
		if end < at+20 || end > len(b) || name >= end || value >= end {
			return
		}
		text := unix.ByteSliceToString(b[value:end])
		switch key, _, _ := bytes.Cut(b[name:end], []byte{0}); string(key) {
		case "sun.gc.policy.name":
			j.g1 = text == "GarbageFirst"
		case "sun.os.hrt.ticks":
			j.periodic = true
		case "java.rt.vmArgs":
			j.metaspace = jvmFlag(metaspaceFlag, text)
		default:
			if counter, ok := bytes.CutPrefix(key, []byte("sun.gc.")); ok {
				j.offsets[string(counter)] = value
			}
		}
	}
}

func (j *jvm) source() string { return "JVM, live data after garbage collection" }

func (j *jvm) close() { j.counters.close() }

func (j *jvm) sample(buf []byte, s *sink) (f footprint) {
	b := j.counters.read(buf)
	get := func(name string) float64 {
		if at := j.offsets[name]; at > 0 && at+8 <= len(b) {
			return float64(binary.NativeEndian.Uint64(b[at:]))
		}
		return 0
	}
	// The JVM counts a garbage collection when it begins, but updates the heap sizes only when
	// it ends.
	completed := func(collector string) float64 {
		if get(collector+"lastEntryTime") > get(collector+"lastExitTime") {
			return get(collector+"invocations") - 1
		}
		return get(collector + "invocations")
	}
	young, old := get("generation.0.maxCapacity"), get("generation.1.maxCapacity")
	if old == 0 {
		return f
	}
	r := gcReading{
		eden:     get("generation.0.space.0.used"),
		retained: get("generation.0.space.1.used") + get("generation.0.space.2.used") + get("generation.1.space.0.used"),
		limit:    old,
		minor:    completed("collector.0."), major: completed("collector.1."),
	}
	f.committed, f.maxSize = get("generation.0.capacity")+get("generation.1.capacity"), old
	survivor := get("generation.0.space.1.maxCapacity")
	if !j.periodic && !j.g1 && survivor > 0 {
		r.eden = j.eden.estimate(r.eden, get("generation.0.space.0.capacity"), r.minor+r.major)
	}
	for i, used := range [...]float64{r.eden, get("generation.0.space.1.used"), get("generation.0.space.2.used"), get("generation.1.space.0.used")} {
		j.touched[i] = max(j.touched[i], used)
		f.resident = min(f.committed, f.resident+j.touched[i])
	}
	switch pauses := completed("collector.2."); {
	case j.g1:
		r.marked = pauses
		j.heap.sample(seriesHeap, r, s)
	case survivor > 0: // Serial and Parallel divide the heap, and keep one survivor space empty
		r.limit, f.maxSize = old+young-survivor, old+young
		r.overflows = get("generation.1.space.0.used") > exhausted*old
		j.heap.sample(seriesHeap, r, s)
	// ZGC and Shenandoah free memory outside the pauses that they count.
	case young == old: // generational ZGC, whose young generation is smallest in a major cycle
		if j.youngLive = min(j.youngLive, r.eden); pauses != j.pauses {
			j.youngLive, j.pauses = r.eden, pauses
		}
		j.concurrent.sample(j.youngLive+r.retained, r.limit, pauses/zgcMajorPauses, s)
	case pauses > 0: // ZGC with one generation reports only the size before a collection
		j.concurrent.heap.routine = 0.95 * r.limit
		j.concurrent.sample(r.retained, r.limit, pauses/zgcPauses, s)
	default:
		j.concurrent.sample(r.retained, r.limit, r.major/shenandoahPhases, s)
	}
	if j.metaspace > 0 {
		s.add("memory.metaspace", get("metaspace.used"), j.metaspace, "bytes", RoleUsage)
	}
	return f
}

// edenClock estimates the use of eden between collections, from the allocation rate of the
// previous cycle.
type edenClock struct {
	collections float64
	samples     float64 // since the last collection
	free, rate  float64 // bytes after that collection, and bytes per sample
}

// estimate takes the use of eden after the last collection.
func (c *edenClock) estimate(left, capacity, collections float64) float64 {
	if c.samples++; collections != c.collections {
		c.rate, c.samples = c.free*(collections-c.collections)/c.samples, 0
	}
	c.collections, c.free = collections, max(0, capacity-left)
	return left + min(c.free, c.rate*c.samples)
}
