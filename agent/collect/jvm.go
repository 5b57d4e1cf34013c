package collect

import (
	"bytes"
	"encoding/binary"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

var metaspaceFlag = regexp.MustCompile(`-XX:MaxMetaspaceSize=(\d+)([kKmMgG]?)`)

// jvm reads the performance counters that HotSpot publishes for jstat, in
// /tmp/hsperfdata_USER/PID.
type jvm struct {
	file       *file
	offsets    map[string]int // of the sun.gc counters, without that prefix
	g1         bool
	metaspace  float64 // limit; 0 if there is none
	heap       generations
	concurrent opaqueHeap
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
	j := &jvm{file: f, offsets: map[string]int{}}
	j.index(f.read(buf))
	if j.offsets["generation.1.space.0.used"] == 0 {
		f.close()
		return nil
	}
	return j
}

// index locates the counters. The 32-byte header has a magic number, a version, a ready
// flag and the offset of the first entry. An entry has its length, and the offsets of its
// name and value.
func (j *jvm) index(b []byte) {
	if len(b) < 32 || string(b[:4]) != "\xca\xfe\xc0\xc0" || b[5] != 2 || b[7] == 0 {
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
		case "java.rt.vmArgs":
			for _, m := range metaspaceFlag.FindAllStringSubmatch(text, -1) {
				n, _ := strconv.ParseFloat(m[1], 64) // only digits
				j.metaspace = n * float64(int(1)<<(10*strings.Index(" kmg", strings.ToLower(m[2]))))
			}
		default:
			if counter, ok := bytes.CutPrefix(key, []byte("sun.gc.")); ok {
				j.offsets[string(counter)] = value
			}
		}
	}
}

func (j *jvm) source() string { return "JVM, live data after garbage collection" }

func (j *jvm) close() { j.file.close() }

func (j *jvm) sample(buf []byte, s *sink) {
	b := j.file.read(buf)
	get := func(name string) float64 {
		if at := j.offsets[name]; at > 0 && at+8 <= len(b) {
			return float64(binary.NativeEndian.Uint64(b[at:]))
		}
		return 0
	}
	young, old := get("generation.0.maxCapacity"), get("generation.1.maxCapacity")
	if old == 0 {
		return
	}
	r := gcReading{
		eden:     get("generation.0.space.0.used"),
		retained: get("generation.0.space.1.used") + get("generation.0.space.2.used") + get("generation.1.space.0.used"),
		limit:    old,
		minor:    get("collector.0.invocations"), major: get("collector.1.invocations"),
	}
	switch survivor, pauses := get("generation.0.space.1.maxCapacity"), get("collector.2.invocations"); {
	case j.g1:
		r.marked = pauses
		j.heap.sample(r, s)
	case survivor > 0: // Serial and Parallel divide the heap, and keep one survivor space empty
		r.limit += young - survivor
		r.overflows = get("generation.1.space.0.used") > 0.97*old
		j.heap.sample(r, s)
	default: // ZGC and Shenandoah free memory outside the pauses that they count
		j.concurrent.sample(r.retained, r.limit, s)
	}
	if j.metaspace > 0 {
		s.add("memory.metaspace", get("metaspace.used"), j.metaspace, "bytes", RoleUsage)
	}
}

// gcReading is the state of a generational heap.
type gcReading struct {
	eden, retained, limit float64 // bytes; retained is the survivor spaces and the old generation
	minor, major, marked  float64 // young collections, full collections and G1 marking pauses so far
	overflows             bool    // the old generation is full, so live data stays in eden
}

// generations estimates the live data of a generational heap in two steps: what will
// survive the next young collection, and what of that will survive the next old one.
type generations struct {
	young, old liveSet
	last       gcReading
	quiet      int     // samples since the last collection
	mixedAt    float64 // value of minor at which G1 has begun to free what it marked
	confirmed  float64 // size after the last old collection
}

func (g *generations) sample(r gcReading, s *sink) {
	if g.last.limit == 0 {
		g.last, g.young, g.old = r, liveSet{base: r.retained}, liveSet{base: r.retained, survives: 1}
	}
	used, full := r.eden+r.retained, r.major != g.last.major
	if g.quiet++; full || r.minor != g.last.minor {
		left := r.retained
		if full && r.overflows {
			left = used
		}
		if g.young.collected(left); g.quiet < 2 {
			g.young.survives = 0 // the cycle was too short to see its peak
		}
		g.quiet = 0
	}
	g.young.base = max(g.young.base, r.retained) // large objects bypass eden
	live := g.young.estimate(used)
	if r.marked != g.last.marked && g.mixedAt == 0 {
		g.mixedAt = r.minor + 2
	}
	if full || g.mixedAt > 0 && r.minor >= g.mixedAt {
		g.old.collected(live)
		g.mixedAt, g.confirmed = 0, live
	}
	g.last = r
	if live = g.old.estimate(live); live < 0.8*r.limit && (g.confirmed == 0 || live > g.confirmed+0.25*r.limit) {
		s.doubt = unconfirmed
	}
	s.add(seriesHeap, live, r.limit, "bytes", RoleUsage)
}
