//go:build linux

package collect

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/host/mounts"
)

// userHz is the unit of CPU time below /proc: 1/100 s on every Linux port that
// Go runs on (man 5 proc, sysconf(_SC_CLK_TCK)).
const userHz = 100

// host samples the node's host-wide CPU, memory, disk and network metrics.
type host struct {
	sys      string
	dir      string // selects the file system to sample
	stat     *file
	meminfo  *file
	arc      *file // nil without ZFS
	vmstat   *file
	disks    *file
	net      *file
	psi      [3]*file // cpu, memory, io
	kmsg     *kmsg
	kernel   kernel
	faults   faults
	blocked  bool    // a task waits for I/O
	memory   float64 // total, in bytes
	slab     float64 // reclaimable, in bytes
	swapFree float64 // in bytes

	cpu    [8]uint64 // user nice system idle iowait irq softirq steal
	cpuAt  time.Time
	psiWas [3][2]counter
	oom    counter
	disk   map[string]*diskCounters // by device; nil value: not a whole disk
	errs   counter
	drops  counter
}

type diskCounters struct{ ios, readBytes, writeBytes, waitMs, busyMs counter }

var pressure = [3]string{"cpu", "memory", "io"}

func newHost(proc, sys, kmsgPath, dir string, log *slog.Logger) *host {
	h := &host{sys: sys, dir: dir, kernel: kernel{proc: proc}, disk: map[string]*diskCounters{}}
	h.faults = faults{volumes: newVolumes(proc, sys), nics: nics{proc: proc, sys: sys}, disks: map[string]*diskProgress{}, ioErrors: map[string]string{}}
	open := func(name string) *file {
		f, err := openFile(filepath.Join(proc, name))
		if err != nil {
			log.Info("a host metric source is unavailable; its series are omitted", "err", err)
		}
		return f
	}
	h.stat, h.meminfo, h.vmstat = open("stat"), open("meminfo"), open("vmstat")
	h.disks, h.net = open("diskstats"), open("net/dev")
	h.arc, _ = openFile(filepath.Join(proc, "spl/kstat/zfs/arcstats"))
	for i, name := range pressure {
		h.psi[i] = open("pressure/" + name)
	}
	var err error
	if h.kmsg, err = openKmsg(kmsgPath); err != nil {
		log.Info("cannot read kernel messages; the kernel.errors series is omitted", "err", err)
	}
	return h
}

func (h *host) close() {
	for _, f := range []*file{h.stat, h.meminfo, h.arc, h.vmstat, h.disks, h.net, h.psi[0], h.psi[1], h.psi[2]} {
		f.close()
	}
	h.kmsg.close()
	h.faults.volumes.changes.close()
	h.kernel.close()
}

func (h *host) sample(now time.Time, buf []byte, s *sink) {
	h.sampleCPU(now, buf, s)
	h.sampleMemory(now, buf, s)
	for i, f := range h.psi {
		h.samplePressure(now, i, f.read(buf), s)
	}
	h.sampleSpace(s)
	h.kernel.sample(buf, s)
	disks, stall := h.disks.read(buf), s.find("host.stall.io")
	h.faults.sampleDisks(now, disks, h.blocked || stall != nil && stall.Value >= 0.1)
	h.sampleDisks(now, disks, s)
	net := h.net.read(buf)
	h.sampleNet(now, net, s)
	h.faults.nics.sample(now, net, s)
	if n, ok := h.kmsg.read(buf, func(text string) bool { return h.faults.message(text, s) }); ok {
		s.add("kernel.errors", float64(n), 0, "count", RoleEvent)
	} else {
		h.faults.inferOOMKills(s)
	}
	h.faults.sampleStorage(h.dir, s)
	h.faults.sampleStorage("/", s)
	for _, series := range [...]string{"kernel.oom_kills", "host.disk.wait", "host.net.errors"} {
		if total := s.find(series); total != nil {
			total.Attributed = true
		}
	}
}

func (h *host) sampleCPU(now time.Time, buf []byte, s *sink) {
	var v [8]uint64
	b := h.stat.read(buf)
	if !bytes.HasPrefix(b, []byte("cpu ")) || numbers(b, v[:]) < 8 {
		return
	}
	was, seen := h.cpu, !h.cpuAt.IsZero()
	h.cpu, h.cpuAt = v, now
	if running, ok := number(b, "procs_running "); ok {
		s.add("host.cpu.runnable", float64(running), 0, "count", "")
	}
	blocked, _ := number(b, "procs_blocked ")
	h.blocked = blocked > 0
	var total float64
	var by [8]float64
	for i := range v {
		if v[i] >= was[i] { // idle and iowait are known to fall at times (man 5 proc)
			by[i] = float64(v[i] - was[i])
		}
		total += by[i]
	}
	if !seen || total == 0 {
		return
	}
	s.add("host.cpu.busy", 1-(by[3]+by[4])/total, 0, "ratio", "")
	s.add("host.cpu.iowait", by[4]/total, 0, "ratio", "")
	s.add("host.cpu.steal", by[7]/total, 0, "ratio", RoleStall)
}

func (h *host) sampleMemory(now time.Time, buf []byte, s *sink) {
	arc := shrinkableARC(h.arc.read(buf)) / 1024
	b := h.meminfo.read(buf)
	slab, _ := number(b, "SReclaimable:")
	h.slab = float64(slab) * 1024
	total, ok1 := number(b, "MemTotal:")
	free, ok2 := number(b, "MemAvailable:")
	if ok1 && ok2 && free <= total {
		h.memory = float64(total) * 1024
		s.add("host.memory.used", float64(total-min(total, free+arc))*1024, float64(total)*1024, "bytes", RoleUsage)
	}
	swap, ok1 := number(b, "SwapTotal:")
	free, ok2 = number(b, "SwapFree:")
	h.swapFree = float64(free) * 1024
	if ok1 && ok2 && swap > 0 && free <= swap {
		s.add("host.swap.used", float64(swap-free)*1024, 0, "bytes", "")
	}
	if kills, ok := number(h.vmstat.read(buf), "\noom_kill "); ok {
		if by, _, ok := h.oom.rise(kills, now); ok {
			s.add("kernel.oom_kills", by, 0, "count", RoleEvent)
		}
	}
}

// samplePressure reads one pressure stall (PSI) file: the share of time in which some or all
// tasks were stalled (kernel: Documentation/accounting/psi.rst). It uses the totals in
// microseconds, because the kernel's own averages span 10 s or more.
func (h *host) samplePressure(now time.Time, which int, b []byte, s *sink) {
	for i, kind := range [2]string{"some", "full"} {
		var head []byte
		head, b = line(b)
		if !bytes.HasPrefix(head, []byte(kind)) {
			return
		}
		total, ok := number(head, "total=")
		if !ok {
			return
		}
		if rate, ok := h.psiWas[which][i].rate(total, now); ok && (which > 0 || i == 0) { // "full" is undefined for cpu
			s.add(pressureSeries[which][i], min(rate/1e6, 1), 0, "ratio", RoleStall)
		}
	}
}

var pressureSeries = [3][2]string{
	{"host.stall.cpu", ""},
	{"host.stall.memory", "host.stall.memory_full"},
	{"host.stall.io", "host.stall.io_full"},
}

func (h *host) sampleSpace(s *sink) {
	space, err := mounts.Measure(h.dir)
	if err != nil {
		return
	}
	s.add("host.disk.used", space.Bytes.Used, space.Bytes.Limit, "bytes", RoleUsage)
	if space.Inodes.Limit > 0 {
		s.add("host.inodes.used", space.Inodes.Used, space.Inodes.Limit, "count", RoleUsage)
	}
}

// sampleDisks sums over whole disks; the busiest one gives the busy share and
// the wait (kernel: Documentation/admin-guide/iostats.rst).
func (h *host) sampleDisks(now time.Time, b []byte, s *sink) {
	var readBytes, writeBytes, busiest, wait float64
	seen := false
	for len(b) > 0 {
		var head []byte
		head, b = line(b)
		name, rest := diskName(head)
		if len(name) == 0 {
			continue
		}
		d, known := h.disk[string(name)]
		if !known {
			d = h.newDisk(string(name))
			h.disk[string(name)] = d
		}
		var v [11]uint64
		if d == nil || numbers(rest, v[:]) < 11 {
			continue
		}
		// reads, merged, sectors, ms; writes, merged, sectors, ms; in flight, busy ms, weighted ms
		ios, _, ok := d.ios.rise(v[0]+v[4], now)
		r, _ := d.readBytes.rate(v[2]*512, now)
		w, _ := d.writeBytes.rate(v[6]*512, now)
		ms, _, _ := d.waitMs.rise(v[3]+v[7], now)
		busy, _ := d.busyMs.rate(v[9], now)
		if !ok {
			continue
		}
		seen, readBytes, writeBytes = true, readBytes+r, writeBytes+w
		if busy = min(busy/1000, 1); busy >= busiest {
			busiest, wait = busy, ms/1000/max(ios, 1)
		}
	}
	if seen {
		s.add("host.disk.read", readBytes, 0, "bytes_per_second", "")
		s.add("host.disk.written", writeBytes, 0, "bytes_per_second", "")
		s.add("host.disk.busy", busiest, 0, "ratio", "")
		s.add("host.disk.wait", wait, 0, "seconds", "")
	}
}

// newDisk returns counters for a whole physical or virtual disk. It returns nil for RAM disks,
// and for devices whose I/O is already counted on a disk, such as partitions and loop devices.
func (h *host) newDisk(name string) *diskCounters {
	for _, prefix := range []string{"loop", "ram", "zram", "dm-", "md", "sr", "fd"} {
		if strings.HasPrefix(name, prefix) {
			return nil
		}
	}
	if _, err := os.Stat(filepath.Join(h.sys, "block", strings.ReplaceAll(name, "/", "!"))); err != nil || len(nvmePaths(h.sys, name)) > 0 {
		return nil
	}
	return &diskCounters{}
}

// diskName splits a diskstats line, such as " 254 0 vda 1 2 ...", into the device name and the
// counters.
func diskName(b []byte) (name, rest []byte) {
	for field := 0; ; field++ {
		b = bytes.TrimLeft(b, " ")
		i := bytes.IndexByte(b, ' ')
		if i < 0 {
			return nil, nil
		}
		if field == 2 {
			return b[:i], b[i:]
		}
		b = b[i:]
	}
}

func (h *host) sampleNet(now time.Time, b []byte, s *sink) {
	var errs, drops uint64
	seen := false
	for len(b) > 0 {
		var head []byte
		head, b = line(b)
		colon := bytes.IndexByte(head, ':')
		if colon < 0 || string(bytes.TrimLeft(head[:colon], " ")) == "lo" {
			continue
		}
		var v [16]uint64
		if numbers(head[colon+1:], v[:]) < 16 {
			continue
		}
		seen = true
		errs += v[2] + v[10]
		drops += v[3] + v[11]
	}
	if !seen {
		return
	}
	if rate, ok := h.errs.rate(errs, now); ok {
		s.add("host.net.errors", rate, 0, "per_second", "")
	}
	if rate, ok := h.drops.rate(drops, now); ok {
		s.add("host.net.drops", rate, 0, "per_second", "")
	}
}
