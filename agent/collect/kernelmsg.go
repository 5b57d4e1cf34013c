//go:build linux

package collect

import (
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
)

// messageKind is the class of a kernel message.
type messageKind int

const (
	unclassified messageKind = iota
	// incidental marks kernel messages that are ignored because they accompany a classified
	// message or affect no resource.
	incidental
	ioError        // subject: the block device
	fsFailed       // subject: the block device
	fsMounted      // subject: the block device
	outOfMemory    // the kernel has killed a process for lack of memory in an allowed node
	cpusetOOM      // the next outOfMemory concerns only a cpuset or a memory policy
	cgroupOOM      // subject: the cgroup whose limit was reached
	transmitStall  // subject: the network interface
	lockup         // a CPU made no progress, or the kernel hit a bug
	hardwareFailed // an uncorrected machine check
)

// messageFormats classify the kernel messages of Linux 3.10 and later. The first match wins. A
// pattern runs only on messages that contain its key. Its first matching capture group is the
// affected object, such as a device.
var messageFormats = []struct {
	kind    messageKind
	key     string
	pattern *lazyregexp.Regexp
}{
	// Devices reject optional commands, and the kernel continues without them.
	{incidental, " error, dev ", lazyregexp.New(`\((?:DISCARD|WRITE_ZEROES|WRITE_SAME|SECURE_ERASE)\)|(?:operation not supported|nonblocking retry|kernel resource|device resource) error`)},
	// The prefix is end_request, blk_update_request or print_req_error; recent kernels have none.
	{ioError, " error, dev ", lazyregexp.New(` error, dev ([^ ,]+), sector `)},
	{ioError, "Buffer I/O error", lazyregexp.New(`^Buffer I/O error on dev(?:ice)? ([^ ,]+),`)},
	{fsFailed, "-fs (", lazyregexp.New(`^(?:EXT[234]|F2FS)-fs \(([^)]+)\): (?:(?:error: )?[Rr]emounting filesystem read-only|shut down requested)`)},
	{fsMounted, "-fs (", lazyregexp.New(`^(?:EXT[234]|F2FS)-fs \(([^)]+)\): (?:re-mounted|mounted filesystem|Mounted with)`)},
	{ioError, "EXT", lazyregexp.New(`^EXT[234]-fs (?:error \(device ([^)]+)\)|warning \(device ([^)]+)\): .*I/O error)`)},
	{fsFailed, "XFS (", lazyregexp.New(`^XFS \(([^)]+)\): .*(?:Shutting down filesystem|has been shut down)`)},
	{fsMounted, "XFS (", lazyregexp.New(`^XFS \(([^)]+)\): Mounting `)},
	{ioError, "XFS (", lazyregexp.New(`^XFS \(([^)]+)\): (?:metadata I/O error|log I/O error|writeback error|Metadata (?:corruption|CRC error) detected)`)},
	{ioError, ": writeback error on inode", lazyregexp.New(`^(\S+): writeback error`)},
	{fsFailed, "forced readonly", lazyregexp.New(`^BTRFS.* \(device ([^ :)]+)`)},

	{cgroupOOM, "oom-kill:", lazyregexp.New(`,oom_memcg=(.*),task_memcg=`)},
	{cgroupOOM, "as a result of limit of", lazyregexp.New(`as a result of limit of (\S+)`)}, // before Linux 5.0
	{cpusetOOM, "oom-kill:", lazyregexp.New(`constraint=CONSTRAINT_(?:CPUSET|MEMORY_POLICY)`)},
	// Older kernels log "Kill process" for the decision, and "Killed process" without a prefix.
	{outOfMemory, "Out of memory", lazyregexp.New(`^Out of memory(?: \(oom_kill_allocating_task\))?: Kill(?:ed)? process`)},

	{transmitStall, "NETDEV WATCHDOG", lazyregexp.New(`(\S+): NETDEV WATCHDOG: CPU|NETDEV WATCHDOG: (\S+) \(`)},
	{transmitStall, " Unit Hang", lazyregexp.New(`(\S+): Detected (?:Hardware|Tx) Unit Hang`)},

	{lockup, "BUG", lazyregexp.New(`BUG: (?:soft lockup - CPU|unable to handle|kernel NULL pointer dereference)|^kernel BUG at `)},
	{lockup, "hard LOCKUP", nil},
	{lockup, "INFO: rcu_", lazyregexp.New(`INFO: rcu_\w+ (?:self-)?detected stall`)},
	{lockup, "general protection fault", lazyregexp.New(`^(?:Oops: )?general protection fault`)}, // those of programs begin with "traps:"
	{hardwareFailed, "Uncorrected hardware memory error", nil},
	{hardwareFailed, "Memory failure: ", lazyregexp.New(`recovery action for`)},
	{hardwareFailed, "[Hardware Error]", lazyregexp.New(`event severity: fatal|Uncorrected, software (?:restartable|containable) error`)},
}

// incidentalMessage matches kernel messages about individual devices, paths and processes,
// which are ignored. If such a fault affects a resource, a classified message or a counter
// also shows it.
var incidentalMessage = lazyregexp.New(`(?i)^(?:s[dr] \d|scsi|ata\d|usb |floppy|nvme|loop|blk_|print_req_error|buffer_io_error|lost page write|md[/:]|device-mapper|` +
	` ?rport-| ?connection\d|qla2xxx|lpfc|mpt\dsas|\w+-fs|xfs|btrfs|jbd2|aborting journal|isofs|squashfs|cifs|nfs|edac|killed process)|` +
	`oom[-_]|out of memory|hardware error|AER:|PCIe Bus Error|^pcieport|link is down`)

// classifyMessage returns the class of a kernel message's text, and what it is about.
func classifyMessage(text string) (kind messageKind, subject string) {
	for _, f := range messageFormats {
		if !strings.Contains(text, f.key) {
			continue
		}
		if f.pattern == nil {
			return f.kind, ""
		}
		if groups := f.pattern.FindStringSubmatch(text); groups != nil {
			return f.kind, strings.Join(groups[1:], "")
		}
	}
	return unclassified, ""
}
