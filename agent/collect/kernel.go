//go:build linux

package collect

import "path/filepath"

// tableFloor is the share of a kernel table's size below which it is not sampled. Most
// tables are almost empty, and each series costs evidence for every resource.
const tableFloor = 0.1

// procNumber locates a number: the field-th one in the first line of a file below /proc.
type procNumber struct {
	path  string
	field int
}

var kernelTables = [...]struct {
	series, setting string
	used, limit     procNumber
}{
	{"host.files.open", "fs.file-max", procNumber{"sys/fs/file-nr", 0}, procNumber{"sys/fs/file-nr", 2}},
	{"host.threads.pids", "kernel.pid_max", procNumber{"loadavg", 7}, procNumber{"sys/kernel/pid_max", 0}},
	{"host.threads.total", "kernel.threads-max", procNumber{"loadavg", 7}, procNumber{"sys/kernel/threads-max", 0}},
	{"host.conntrack.entries", "net.netfilter.nf_conntrack_max", procNumber{"sys/net/netfilter/nf_conntrack_count", 0}, procNumber{"sys/net/netfilter/nf_conntrack_max", 0}},
	{"host.aio.requests", "fs.aio-max-nr", procNumber{"sys/fs/aio-nr", 0}, procNumber{"sys/fs/aio-max-nr", 0}},
}

// kernel samples the fixed-size tables that all processes of a host share.
type kernel struct {
	proc    string
	samples int
	tables  [len(kernelTables)]struct {
		used  *file
		limit float64 // 0 if the kernel has no such table, or it cannot be read
	}
}

func (k *kernel) close() {
	for _, t := range k.tables {
		t.used.close()
	}
}

func (n procNumber) read(f *file, buf []byte) float64 {
	var v [8]uint64
	numbers(f.read(buf), v[:])
	return float64(v[n.field])
}

func (k *kernel) sample(buf []byte, s *sink) {
	for i, def := range kernelTables {
		t := &k.tables[i]
		if k.samples%30 == 0 { // limits can be changed, and modules loaded, at any time
			t.used.close()
			t.used, _ = openFile(filepath.Join(k.proc, def.used.path)) // a nil file reads as empty
			f, _ := openFile(filepath.Join(k.proc, def.limit.path))
			t.limit = def.limit.read(f, buf)
			f.close()
			if len(t.used.read(buf)) == 0 {
				t.limit = 0
			}
		}
		if used := def.used.read(t.used, buf); t.limit > 0 && used >= tableFloor*t.limit {
			s.add(def.series, used, t.limit, "count", RoleUsage)
		}
	}
	k.samples++
}
