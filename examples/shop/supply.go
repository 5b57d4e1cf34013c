package main

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

var errUnreadable = errors.New("the disk is unreadable")

// supply is a limited resource that a fault can exhaust, which makes the process exit or fail.
// It is not safe for concurrent use.
type supply interface {
	left() int64        // returns the unused amount, or at most 0 if there is no limit
	hold(n int64) error // wastes a total of n units; an error is fatal
}

// memory is bounded by an rlimit or a cgroup limit. Released blocks stay mapped.
type memory struct {
	blocks [][]byte
}

const blockSize = 256 << 10

func (m *memory) left() int64 { return memoryLimit() - status("VmData:")<<10 }

func (m *memory) hold(n int64) error {
	for int64(len(m.blocks))*blockSize < n {
		b := make([]byte, blockSize)
		for i := 0; i < len(b); i += 4096 {
			b[i] = 1
		}
		m.blocks = append(m.blocks, b)
	}
	m.blocks = m.blocks[: (n+blockSize-1)/blockSize : (n+blockSize-1)/blockSize]
	return nil
}

// memoryLimit returns the soft RLIMIT_DATA, or else the limit in the environment. 0 means no
// limit.
func memoryLimit() int64 {
	var r syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &r) == nil && r.Cur < 1<<50 {
		return int64(r.Cur)
	}
	n, _ := strconv.ParseInt(os.Getenv("FORESTALL_LIMIT_MEMORY_BYTES"), 10, 64)
	return n
}

// status returns a numeric field of /proc/self/status.
func status(key string) int64 {
	b, _ := os.ReadFile("/proc/self/status")
	for l := range strings.Lines(string(b)) {
		if v, ok := strings.CutPrefix(l, key); ok {
			n, _ := strconv.ParseInt(strings.Fields(v)[0], 10, 64)
			return n
		}
	}
	return 0
}

// descriptors leaks file descriptors. When none is left, the process cannot accept
// connections.
type descriptors struct {
	files []*os.File
}

func (d *descriptors) left() int64 {
	var r syscall.Rlimit
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil || syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r) != nil || r.Cur > 1<<20 {
		return 0
	}
	return int64(r.Cur) - int64(len(open))
}

func (d *descriptors) hold(n int64) error {
	for int64(len(d.files)) < n {
		f, err := os.Open(os.DevNull)
		if err != nil {
			return nil // retry after another descriptor is closed
		}
		d.files = append(d.files, f)
	}
	return nil
}

// threads leaks blocked threads. The Go runtime exits when there are too many.
type threads struct {
	limit, held int64
}

func (t *threads) left() int64 { return t.limit - status("Threads:") }

func (t *threads) hold(n int64) error {
	for ; t.held < n; t.held++ {
		go func() {
			runtime.LockOSThread()
			select {}
		}()
	}
	return nil
}

// connections leaks pooled database connections. When none is left, every request waits.
type connections struct {
	pool chan struct{}
	held int64
}

func (c *connections) left() int64 { return int64(cap(c.pool)) - c.held }

func (c *connections) hold(n int64) error {
	for ; c.held < n; c.held++ {
		go func() { c.pool <- struct{}{} }() // queues for a connection like a request
	}
	return nil
}

// disk fills the data directory with a log file.
type disk struct {
	items *store
}

func (d *disk) left() int64 {
	_, used := d.items.size()
	return d.items.limit - used
}

func (d *disk) hold(n int64) error { return d.items.fill(n) }

// inodes uses up inodes with empty files. This works only on a small file system.
type inodes struct {
	dir  string
	held int64
}

const fewInodes = 1 << 17

func (i *inodes) left() int64 {
	var fs syscall.Statfs_t
	if os.MkdirAll(i.dir, 0o755) != nil || syscall.Statfs(i.dir, &fs) != nil || fs.Files > fewInodes {
		return 0
	}
	return int64(fs.Ffree)
}

func (i *inodes) hold(n int64) error {
	for ; i.held < n; i.held++ {
		f, err := os.Create(filepath.Join(i.dir, strconv.FormatInt(i.held, 10)))
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}
