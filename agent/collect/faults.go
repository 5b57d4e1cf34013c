//go:build linux

package collect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// A disk with long waits is stalled only below both of these rates. Above them it is busy or throttled.
const stallIOPS, stallBytesPerSecond = 50, 1 << 20

// fault adds a sample with RoleFault, unless the batch has one of that series.
func (s *sink) fault(series, detail string) {
	if s.find(series) == nil {
		s.put(Sample{Series: series, Value: 1, Unit: "count", Role: RoleFault, Detail: strings.ToValidUTF8(detail[:min(len(detail), 240)], "")})
	}
}

// faults attributes kernel messages and device counters to the host and to its resources.
type faults struct {
	volumes volumes
	nics    nics
	dirs    []string // the root, the agent's directory, and those of the resources
	disks   map[string]*diskProgress

	// The following fields record kernel events since the previous sample.
	ioErrors   map[string]string // a message for each device
	cgroupOOMs []string          // cgroups that reached their limit

	cpusetOOM  bool
	memoryUsed float64 // share of the host's memory at the previous sample
}

type diskProgress struct {
	completed, sectors, waitMs counter
	inFlight                   uint64
	stall                      string // describes a stall since the previous sample
}

// watch updates the list of monitored file systems, and clears the kernel events of the
// previous sample.
func (f *faults) watch(now time.Time, agentDir string, targets []Target) {
	f.dirs = append(f.dirs[:0], "/", agentDir)
	for i := range targets {
		if dir := targets[i].Dir; dir != "" {
			f.dirs = append(f.dirs, dir)
		}
	}
	f.volumes.update(now, f.dirs)
	clear(f.ioErrors)
	f.cgroupOOMs = f.cgroupOOMs[:0]
}

// message processes the text of a kernel message, and reports whether it was classified.
func (f *faults) message(text string, s *sink) bool {
	kind, subject := classifyMessage(text)
	switch kind {
	case ioError:
		f.ioErrors[subject] = cmp.Or(f.ioErrors[subject], text)
	case fsFailed, fsMounted:
		for _, v := range f.volumes.byMount {
			if v.name != subject {
				continue
			}
			if v.failure = ""; kind == fsFailed {
				v.failure = text
			}
			f.volumes.at = time.Time{} // the kernel does not signal its own remounts
		}
	case cgroupOOM:
		f.cgroupOOMs = append(f.cgroupOOMs, subject)
	case cpusetOOM:
		f.cpusetOOM = true
	case outOfMemory:
		if !f.cpusetOOM {
			s.fault(FaultOOMKills, text)
		}
		f.cpusetOOM = false
	case transmitStall:
		if f.nics.inUse(subject) {
			s.fault(FaultNICTimeouts, text)
		}
	case lockup:
		s.fault(FaultKernelLockups, text)
	case hardwareFailed:
		s.fault(FaultMemoryErrors, text)
	}
	return kind != unclassified
}

// inferOOMKills detects host OOM kills from the kernel's counter if the kernel log is
// unreadable. The counter includes kills at a cgroup's limit, so it is used only while the
// host's memory is nearly exhausted.
func (f *faults) inferOOMKills(s *sink) {
	before := f.memoryUsed
	if memory := s.find("host.memory.used"); memory != nil && memory.Limit > 0 {
		f.memoryUsed = memory.Value / memory.Limit
	}
	if kills, used := s.find("kernel.oom_kills"), max(before, f.memoryUsed); kills != nil && kills.Value > 0 && used >= 0.95 {
		s.fault(FaultOOMKills, fmt.Sprintf("%.0f %% of the host's memory was in use", 100*used))
	}
}

// sampleDisks finds stalls in the content of /proc/diskstats. waiting tells whether any task waits
// for I/O, because some drivers leak the count of requests in flight.
func (f *faults) sampleDisks(now time.Time, b []byte, waiting bool) {
	for _, v := range f.volumes.byMount {
		for _, name := range v.disks {
			if f.disks[name] == nil {
				f.disks[name] = new(diskProgress)
			}
			f.disks[name].stall = ""
		}
	}
	for len(b) > 0 && len(f.disks) > 0 {
		var head []byte
		head, b = line(b)
		name, rest := diskName(head)
		var v [17]uint64 // older kernels lack discards (11) and flushes (15)
		d := f.disks[string(name)]
		if d == nil || numbers(rest, v[:]) < 11 {
			continue
		}
		completed, seconds, ok := d.completed.rise(v[0]+v[4]+v[11], now)
		rate, _ := d.sectors.rate(512*(v[2]+v[6]), now)
		waitMs, _, _ := d.waitMs.rise(v[3]+v[7], now)
		switch {
		case !ok:
		case completed == 0 && v[8] > 0 && d.inFlight > 0 && waiting:
			d.stall = fmt.Sprintf("%s completes no requests, with %d in flight", name, v[8])
		case completed > 0 && waitMs >= 1000*completed && completed < stallIOPS*seconds && rate < stallBytesPerSecond:
			d.stall = fmt.Sprintf("%s completes %.0f requests/s, which wait %.1f s each", name, completed/seconds, waitMs/completed/1000)
		}
		d.inFlight = v[8]
	}
}

// sampleStorage adds the faults of the storage below dir.
func (f *faults) sampleStorage(dir string, s *sink) {
	v := f.volumes.byDir[dir]
	switch {
	case v == nil:
		return
	case v.failure != "":
		s.fault(FaultFileSystem, v.point+": "+v.failure)
	case v.damaged:
		s.fault(FaultFileSystem, v.point+" has stopped accepting writes after an error")
	case v.readOnly && v.writable && dir != "/": // some systems make the root writable only for upgrades
		s.fault(FaultFileSystem, v.point+" was remounted read-only")
	}
	for _, name := range v.devices {
		if text := f.ioErrors[name]; text != "" {
			s.fault(FaultDiskErrors, v.point+": "+text)
		}
	}
	for _, name := range v.disks {
		if d := f.disks[name]; d != nil && d.stall != "" {
			s.fault(FaultDiskStall, v.point+": "+d.stall)
		}
	}
}

// describe adds the disks and network interfaces that are monitored for faults to list.
func (f *faults) describe(list *coverage) {
	var disks, interfaces []string
	for _, v := range f.volumes.byMount {
		disks = append(disks, v.disks...)
	}
	for _, c := range f.nics.used {
		interfaces = append(interfaces, c.name)
	}
	note := func(series string, names []string, none string) {
		if slices.Sort(names); len(names) == 0 {
			list.note(series, forestall.NotWatched, none)
		} else {
			list.note(series, forestall.Watched, strings.Join(slices.Compact(names), ", "))
		}
	}
	note(FaultDiskStall, disks, "no block device was found below the data directories")
	note(FaultNICErrors, interfaces, "no physical interface was found")
}

// sampleCgroup adds the OOM kills at a limit that applies to a resource. cgroups has the lines of
// its processes' /proc/PID/cgroup.
func (f *faults) sampleCgroup(cgroups string, s *sink) {
	for _, limited := range f.cgroupOOMs {
		for text := range strings.Lines(cgroups) {
			fields := strings.SplitN(strings.TrimSpace(text), ":", 3)
			if len(fields) < 3 {
				continue
			}
			version2 := fields[1] == "" && !strings.Contains(cgroups, ":memory:")
			if (version2 || slices.Contains(strings.Split(fields[1], ","), "memory")) && strings.HasPrefix(fields[2]+"/", limited+"/") {
				s.fault(FaultCgroupOOMKills, "cgroup "+limited+" reached its memory limit")
				break
			}
		}
	}
}
