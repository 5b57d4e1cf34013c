package collect

import (
	"bufio"
	"bytes"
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
)

// heap is the garbage-collected heap of one process.
type heap interface {
	sample(buf []byte, s *sink)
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
}

type inspected struct {
	heap        heap // nil if none was found
	problem     string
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
		delete(r.known, pid)
	}
}

// sample adds each series for the process that is closest to its limit. memory is the
// amount available to the processes.
func (r *runtimes) sample(now time.Time, pids []int, memory float64, buf []byte, s *sink) {
	pids = pids[:min(len(pids), maxRuntimes)]
	r.retain(pids)
	r.scratch.samples, r.source, r.problem = r.scratch.samples[:0], "", ""
	for _, pid := range pids {
		p := r.known[pid]
		if p == nil {
			p = &inspected{first: now}
			r.known[pid] = p
		}
		// A start script can exec the runtime at any time, but usually does so early.
		if p.heap == nil && !now.Before(p.next) {
			p.heap, p.problem = findHeap(filepath.Join(r.proc, strconv.Itoa(pid)), memory, buf)
			p.next = now.Add(min(now.Sub(p.first)/4, time.Minute))
		}
		if p.heap != nil {
			p.heap.sample(buf, &r.scratch)
			r.source = p.heap.source()
		} else if p.problem != "" {
			r.problem = p.problem
		}
	}
	for _, v := range r.scratch.samples {
		if old := s.find(v.Series); old == nil {
			s.samples = append(s.samples, v)
		} else if v.Value/v.Limit > old.Value/old.Limit {
			*old = v
		}
	}
	// Resident memory grows until the runtime has touched its whole heap. That is
	// harmless if the heap fits into the cgroup.
	if h, c := s.find(seriesHeap), s.find("memory.cgroup"); h != nil && c != nil && c.Value < h.Limit && h.Limit < 0.85*c.Limit {
		c.Doubt = expected
	}
}

// findHeap inspects the process whose /proc directory is dir.
func findHeap(dir string, memory float64, buf []byte) (h heap, problem string) {
	exe, _ := os.Readlink(dir + "/exe") // empty if the process has exited
	if name := filepath.Base(strings.TrimSuffix(exe, " (deleted)")); name == "node" || name == "nodejs" {
		return newV8(dir, memory), ""
	}
	var perfData string
	eachMapping(dir, buf, func(text []byte) {
		if bytes.Contains(text, []byte("/hsperfdata_")) {
			perfData = string(text[bytes.IndexByte(text, '/'):])
		} else if bytes.Contains(text, []byte("/libjvm.so")) {
			problem = "cannot read the JVM's performance counters; remove -XX:-UsePerfData and -XX:+PerfDisableSharedMem, or export JVM metrics and set metrics.path"
		}
	})
	if perfData != "" {
		if j := openJVM(dir+"/root"+perfData, buf); j != nil { // the process may have a private /tmp
			return j, ""
		}
	}
	return nil, problem
}

// eachMapping calls f for each line of a process's maps file.
func eachMapping(dir string, buf []byte, f func(text []byte)) {
	maps, err := os.Open(dir + "/maps")
	if err != nil {
		return
	}
	defer maps.Close()
	lines := bufio.NewScanner(maps)
	for lines.Buffer(buf, len(buf)); lines.Scan(); {
		f(lines.Bytes())
	}
}
