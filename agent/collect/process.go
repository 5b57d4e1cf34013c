//go:build linux

package collect

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Limits on the processes and threads sampled per resource. Further ones are ignored, which
// bounds the agent's open files and CPU time.
const (
	maxProcesses = 128
	maxThreads   = 32 // per process; the run-queue wait is a ratio, so a subset is enough
)

// limitsEvery is how often a process's limits are reread. prlimit can change them at any time,
// but that is rare.
const limitsEvery = 10 * time.Second

// processes samples the whole process set of one resource.
type processes struct {
	proc      string
	cgroup    cgroup
	known     map[int]*process
	program   []int   // of this sample: the processes other than wrappers, or else all
	wait, run float64 // of this sample
	forks     bool    // a child of one of them has exited since they were first sampled
}

type process struct {
	name                string // changes with an execve or a new title
	wrapper             bool
	nprocApplies        bool   // false for root, which is exempt from RLIMIT_NPROC
	start               uint64 // clock ticks since boot; detects PID reuse
	stat, statm, io     *file
	cpu                 counter
	readBytes, written  counter
	threads             map[int]*thread
	threadCount         uint64
	childFaults         uint64 // rises when it reaps a child
	limitsAt            time.Time
	dataLimit, asLimit  float64 // bytes; 0 = none
	filesLimit          float64
	tasksLimit          float64
	seen                bool
	fdPath, threadsPath string
}

type thread struct {
	sched     *file
	run, wait counter // nanoseconds
	seen      bool
}

func newProcesses(proc, sys string) *processes {
	return &processes{proc: proc, cgroup: cgroup{root: filepath.Join(sys, "fs/cgroup")}, known: map[int]*process{}}
}

func (p *processes) close() {
	for pid := range p.known {
		p.forget(pid)
	}
	p.cgroup.close()
}

func (p *processes) forget(pid int) {
	q := p.known[pid]
	q.stat.close()
	q.statm.close()
	q.io.close()
	for _, t := range q.threads {
		t.sched.close()
	}
	delete(p.known, pid)
}

// totals holds the sums of one sample of a process set.
type totals struct {
	cpu, read, written float64
	cpuOK, ioOK        bool
	threads            uint64
	tasksLimit         float64 // RLIMIT_NPROC, which counts all tasks of the user; exact if the set has a dedicated user
	program, wrappers  consumption
}

type nearest struct{ value, limit float64 }

func (n *nearest) take(value, limit float64) {
	switch {
	case limit > 0 && (n.limit == 0 || value/limit >= n.value/n.limit),
		limit == 0 && n.limit == 0 && value >= n.value:
		n.value, n.limit = value, limit
	}
}

// sample reads every process in pids and adds the usage of the set.
func (p *processes) sample(now time.Time, pids []int, buf []byte, s *sink) {
	for _, q := range p.known {
		q.seen = false
	}
	var t totals
	p.wait, p.run, p.program = 0, 0, p.program[:0]
	alive := 0
	for i, pid := range pids {
		if i == maxProcesses {
			break
		}
		if p.sampleOne(now, pid, buf, &t) {
			alive++
		}
	}
	for pid, q := range p.known {
		if !q.seen {
			p.forget(pid)
		}
	}
	if alive == 0 {
		p.cgroup.close() // a restarted process may be in another cgroup
		return
	}
	used := t.program
	used.addEndangered(t.wrappers)
	if len(p.program) == 0 {
		used, p.program = t.wrappers, append(p.program, pids[:min(len(pids), maxProcesses)]...)
	}
	s.add("processes", float64(len(pids)), 0, "count", "")
	threads := Role("")
	if t.tasksLimit > 0 {
		threads = RoleUsage
	}
	s.add("threads", float64(t.threads), t.tasksLimit, "count", threads)
	s.add("memory.data", used.data.value, used.data.limit, "bytes", RoleUsage)
	if used.as.limit > 0 {
		s.add("memory.virtual", used.as.value, used.as.limit, "bytes", RoleUsage)
	}
	p.cgroup.refresh(now, p.proc, pids[:min(len(pids), maxProcesses)])
	cpus := p.cgroup.sample(t.cpu, buf, s)
	p.cgroup.samplePressure(now, buf, s)
	s.add("memory.rss", used.rss, 0, "bytes", "")
	if used.files.value > 0 {
		s.add("files.open", used.files.value, used.files.limit, "count", RoleUsage)
	}
	if t.cpuOK {
		s.add("cpu", t.cpu, cpus, "count", "")
	}
	if t.ioOK {
		s.add("io.read", t.read, 0, "bytes_per_second", "")
		s.add("io.written", t.written, 0, "bytes_per_second", "")
	}
	// stall.cpu is the share of runnable time that the threads spent waiting for a CPU. Below a
	// millisecond of runnable time, the ratio is only noise.
	if wanted := p.wait + p.run; wanted > 1e6 {
		s.add("stall.cpu", p.wait/wanted, 0, "ratio", RoleStall)
	} else if t.cpuOK {
		s.add("stall.cpu", 0, 0, "ratio", RoleStall)
	}
}

func (p *processes) sampleOne(now time.Time, pid int, buf []byte, t *totals) bool {
	q := p.known[pid]
	if q == nil {
		if q = p.openProcess(pid); q == nil {
			return false
		}
		p.known[pid] = q
	}
	// The format is "pid (comm) state ppid ..." (proc(5)). comm can contain any character, so
	// search for the last parenthesis.
	b := q.stat.read(buf)
	i := bytes.LastIndexByte(b, ')')
	if i < 0 {
		return false // the process has exited; the caller removes it
	}
	var v [21]uint64 // from field 4 on: ppid is v[0], cminflt v[7], utime v[10], stime v[11], threads v[16], start v[18], rss v[20]
	if numbers(b[i+1:], v[:]) < 21 {
		return false
	}
	if q.start != 0 && q.start != v[18] { // PID reuse; an open /proc file never shows it, but a test fixture can
		return false
	}
	p.forks = p.forks || q.start != 0 && v[7] > q.childFaults
	q.start, q.childFaults, q.seen = v[18], v[7], true
	if q.name != string(b[:i]) {
		q.name, q.limitsAt = string(b[:i]), time.Time{}
	}
	if now.Sub(q.limitsAt) >= limitsEvery {
		p.readLimits(pid, q, buf)
		q.limitsAt, q.wrapper = now, isWrapper(filepath.Join(p.proc, strconv.Itoa(pid)))
	}
	used := &t.wrappers
	if !q.wrapper {
		used, p.program = &t.program, append(p.program, pid)
	}
	t.threads += v[16]
	used.rss += float64(v[20]) * pageSize
	if rate, ok := q.cpu.rate(v[10]+v[11], now); ok {
		t.cpu, t.cpuOK = t.cpu+rate/userHz, true
	}
	if q.tasksLimit > 0 && (t.tasksLimit == 0 || q.tasksLimit < t.tasksLimit) {
		t.tasksLimit = q.tasksLimit
	}
	// The fields of /proc/PID/statm are "size resident shared text lib data dt", in pages.
	// "data" is the data segment, to which RLIMIT_DATA applies, plus the main stack of about 132
	// KiB.
	var m [7]uint64
	if numbers(q.statm.read(buf), m[:]) == 7 {
		used.data.take(float64(m[5])*pageSize, q.dataLimit)
		used.as.take(float64(m[0])*pageSize, q.asLimit)
	}
	if b := q.io.read(buf); len(b) > 0 {
		r, ok1 := number(b, "\nread_bytes: ")
		w, ok2 := number(b, "\nwrite_bytes: ")
		if ok1 && ok2 {
			rr, _ := q.readBytes.rate(r, now)
			wr, ok := q.written.rate(w, now)
			t.read, t.written, t.ioOK = t.read+rr, t.written+wr, t.ioOK || ok
		}
	}
	if n, ok := entries(q.fdPath, buf); ok {
		used.files.take(float64(n), q.filesLimit)
	}
	p.sampleThreads(now, q, v[16], buf)
	return true
}

var pageSize = float64(os.Getpagesize())

func (p *processes) openProcess(pid int) *process {
	dir := filepath.Join(p.proc, strconv.Itoa(pid))
	stat, err := openFile(dir + "/stat")
	if err != nil {
		return nil
	}
	q := &process{stat: stat, fdPath: dir + "/fd", threadsPath: dir + "/task", threads: map[int]*thread{}}
	var st unix.Stat_t
	q.nprocApplies = unix.Stat(dir, &st) == nil && st.Uid != 0
	q.statm, _ = openFile(dir + "/statm") // nil if the process has exited or access is denied
	q.io, _ = openFile(dir + "/io")
	return q
}

func (p *processes) readLimits(pid int, q *process, buf []byte) {
	f, err := openFile(filepath.Join(p.proc, strconv.Itoa(pid), "limits"))
	if err != nil {
		return
	}
	defer f.close()
	b := f.read(buf)
	q.dataLimit = softLimit(b, "Max data size")
	q.asLimit = softLimit(b, "Max address space")
	q.filesLimit = softLimit(b, "Max open files")
	if q.tasksLimit = softLimit(b, "Max processes"); !q.nprocApplies {
		q.tasksLimit = 0
	}
}

// softLimit reads the soft limit of one line of /proc/PID/limits; 0 = none.
func softLimit(b []byte, name string) float64 {
	i := bytes.Index(b, []byte(name))
	if i < 0 {
		return 0
	}
	rest := bytes.TrimLeft(b[i+len(name):], " ")
	var v [1]uint64
	if len(rest) == 0 || rest[0] < '0' || rest[0] > '9' || numbers(rest, v[:]) != 1 {
		return 0 // unlimited
	}
	return float64(v[0])
}

// sampleThreads sums the threads' run time and run-queue wait, in nanoseconds (kernel:
// Documentation/scheduler/sched-stats.rst, /proc/PID/task/TID/schedstat).
func (p *processes) sampleThreads(now time.Time, q *process, count uint64, buf []byte) {
	if count != q.threadCount {
		q.threadCount = count
		q.findThreads(buf)
	}
	for _, t := range q.threads {
		var v [2]uint64
		if numbers(t.sched.read(buf), v[:]) < 2 {
			q.threadCount = 0 // the thread has exited; list the threads again at the next sample
			continue
		}
		run, _, ok1 := t.run.rise(v[0], now)
		wait, _, ok2 := t.wait.rise(v[1], now)
		if ok1 && ok2 {
			p.run, p.wait = p.run+run, p.wait+wait
		}
	}
}

func (q *process) findThreads(buf []byte) {
	for _, t := range q.threads {
		t.seen = false
	}
	eachEntry(q.threadsPath, buf, func(name []byte) bool {
		var v [1]uint64
		if numbers(name, v[:]) != 1 {
			return true
		}
		tid := int(v[0])
		t := q.threads[tid]
		if t == nil {
			if len(q.threads) >= maxThreads {
				return true
			}
			f, err := openFile(q.threadsPath + "/" + strconv.Itoa(tid) + "/schedstat")
			if err != nil {
				return true
			}
			t = &thread{sched: f}
			q.threads[tid] = t
		}
		t.seen = true
		return true
	})
	for tid, t := range q.threads {
		if !t.seen {
			t.sched.close()
			delete(q.threads, tid)
		}
	}
}

// entries counts the entries of a directory. Since Linux 6.2, the size of /proc/PID/fd is that
// count, which avoids listing it.
func entries(dir string, buf []byte) (n int, ok bool) {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return 0, false
	}
	var fs unix.Statfs_t
	if st.Size > 0 && unix.Statfs(dir, &fs) == nil && fs.Type == unix.PROC_SUPER_MAGIC {
		return int(st.Size), true
	}
	ok = eachEntry(dir, buf, func([]byte) bool { n++; return true })
	return n, ok
}

// eachEntry calls f for each name in dir except "." and "..", until f returns false.
func eachEntry(dir string, buf []byte, f func(name []byte) bool) bool {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	for {
		n, err := unix.Getdents(fd, buf)
		if err != nil {
			return false
		}
		if n == 0 {
			return true
		}
		// struct linux_dirent64: ino u64, off s64, reclen u16, type u8, name
		for b := buf[:n]; len(b) > 19; {
			size := int(b[16]) | int(b[17])<<8
			name := b[19:size]
			if i := bytes.IndexByte(name, 0); i >= 0 {
				name = name[:i]
			}
			if s := string(name); s != "." && s != ".." && !f(name) { // compared without allocation
				return true
			}
			b = b[size:]
		}
	}
}
