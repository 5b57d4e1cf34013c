//go:build linux

package collect

import (
	"bufio"
	"bytes"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	seriesHeap = "memory.heap"
	// maxRuntimes is the number of a resource's processes that are inspected.
	maxRuntimes = 16

	noCounters = "cannot read the JVM's performance counters; remove -XX:-UsePerfData and -XX:+PerfDisableSharedMem, or export JVM metrics and set metrics.path"
)

// heap is the garbage-collected heap of one process.
type heap interface {
	sample(buf []byte, s *sink) footprint
	// source names where the size and limit come from.
	source() string
	close()
}

// runtimes finds the language runtimes among a resource's processes and samples their
// heaps, without the cooperation of the program.
type runtimes struct {
	proc    string
	known   map[int]*inspected
	scratch sink
	source  string // of the heap that was last sampled
	problem string // why a heap cannot be sampled

	resident, committed heapShare
}

type inspected struct {
	heap        heap        // nil if none was found
	mapped      *mappedHeap // of a JVM whose counters cannot be read
	first, next time.Time
}

func (r *runtimes) close() { r.retain(nil) }

func (r *runtimes) retain(pids []int) {
	for pid, p := range r.known {
		if slices.Contains(pids, pid) {
			continue
		}
		if p.heap != nil {
			p.heap.close()
		}
		if p.heap != nil || p.mapped != nil {
			r.resident, r.committed = heapShare{}, heapShare{}
		}
		delete(r.known, pid)
	}
}

// sample adds each series for the process that is closest to its limit. memory is the
// amount available to the processes.
func (r *runtimes) sample(now time.Time, pids []int, memory float64, buf []byte, s *sink) {
	pids = pids[:min(len(pids), maxRuntimes)]
	r.retain(pids)
	r.scratch.samples, r.source, r.problem = r.scratch.samples[:0], "", ""
	var total footprint
	cgroup, data := s.find("memory.cgroup"), s.find("memory.data")
	grown := r.resident.grew(cgroup) || r.committed.grew(data)
	for _, pid := range pids {
		p := r.known[pid]
		if p == nil {
			p = &inspected{first: now}
			r.known[pid] = p
		}
		// A start script can exec the runtime at any time, but usually does so early.
		if p.heap == nil && !now.Before(p.next) {
			p.find(filepath.Join(r.proc, strconv.Itoa(pid)), memory, buf)
			p.next = now.Add(min(now.Sub(p.first)/4, time.Minute))
		}
		if p.heap != nil {
			total.add(p.heap.sample(buf, &r.scratch))
			r.source = p.heap.source()
		} else if p.mapped != nil {
			if grown {
				p.mapped.measure(buf)
			}
			total.add(p.mapped.size)
			r.problem = noCounters
		}
	}
	for _, v := range r.scratch.samples {
		if old := s.find(v.Series); old == nil {
			s.samples = append(s.samples, v)
		} else if v.Value/v.Limit > old.Value/old.Limit {
			*old = v
		}
	}
	r.resident.discount(s.find("memory.cgroup"), total.resident, total)
	r.committed.discount(s.find("memory.data"), total.committed, total)
}

// find looks for the heap of the process whose /proc directory is dir.
func (p *inspected) find(dir string, memory float64, buf []byte) {
	exe, _ := os.Readlink(dir + "/exe") // empty if the process has exited
	if name := filepath.Base(strings.TrimSuffix(exe, " (deleted)")); name == "node" || name == "nodejs" {
		p.heap = newV8(dir, memory)
		return
	}
	path, hotSpot := "", false
	for text := range mappings(dir+"/maps", buf) {
		if bytes.Contains(text, []byte("/hsperfdata_")) {
			path = string(text[bytes.IndexByte(text, '/'):])
		}
		hotSpot = hotSpot || bytes.Contains(text, []byte("/libjvm.so"))
	}
	var j *jvm
	if path != "" {
		j = openJVM(dir+"/root"+path, buf) // the process may have a private /tmp
	} else if hotSpot {
		j = findPerfMemory(dir, buf)
	}
	switch {
	case j != nil:
		p.heap = j
	case !hotSpot:
		p.mapped = nil
	case p.mapped == nil:
		p.mapped = &mappedHeap{dir, footprint{maxSize: maxHeap(dir, memory)}}
		p.mapped.measure(buf)
	}
}

// environment returns the values of a process's environment variables, each followed by a space.
func environment(dir string, names ...string) (values string) {
	environ, _ := os.ReadFile(dir + "/environ") // defaults apply if this is unreadable
	for _, name := range names {
		_, value, _ := strings.Cut("\x00"+string(environ), "\x00"+name+"=")
		value, _, _ = strings.Cut(value, "\x00")
		values += value + " "
	}
	return values
}

// anonymousMapping returns the addresses in a line of a maps file, if it is private, writable memory.
func anonymousMapping(text []byte) (start, end uint64, ok bool) {
	addresses, anonymous := bytes.CutSuffix(bytes.TrimSpace(text), []byte(" rw-p 00000000 00:00 0"))
	if !anonymous {
		return 0, 0, false
	}
	from, to, _ := bytes.Cut(addresses, []byte("-"))
	start, err1 := strconv.ParseUint(string(from), 16, 64)
	end, err2 := strconv.ParseUint(string(to), 16, 64)
	return start, end, err1 == nil && err2 == nil
}

// mappings returns the lines of a process's maps or smaps file.
func mappings(path string, buf []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		maps, err := os.Open(path)
		if err != nil {
			return
		}
		defer maps.Close()
		lines := bufio.NewScanner(maps)
		for lines.Buffer(buf, len(buf)); lines.Scan() && yield(lines.Bytes()); {
		}
	}
}
