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

// supply is something of which a process has only so much, and ends or fails
// without. One goroutine at a time uses it.
type supply interface {
	left() int64        // that nobody uses; 0 or less: it has no limit
	hold(n int64) error // has n in all that are of no use to anybody; an error is the end
}

// memory up to the kernel's limit, or the cgroup's. What is given back stays mapped.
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

// memoryLimit is the soft RLIMIT_DATA, or the limit in the environment; 0 = none.
func memoryLimit() int64 {
	var r syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &r) == nil && r.Cur < 1<<50 {
		return int64(r.Cur)
	}
	n, _ := strconv.ParseInt(os.Getenv("FORESTALL_LIMIT_MEMORY_BYTES"), 10, 64)
	return n
}

// status is a number of /proc/self/status.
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

// descriptors that are never closed. Without any no connection is accepted.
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
			return nil // the next that is closed will do
		}
		d.files = append(d.files, f)
	}
	return nil
}

// threads that wait for ever. The runtime ends the process that has too many.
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

// connections to a database, borrowed and not returned. Without any each request waits.
type connections struct {
	pool chan struct{}
	held int64
}

func (c *connections) left() int64 { return int64(cap(c.pool)) - c.held }

func (c *connections) hold(n int64) error {
	for ; c.held < n; c.held++ {
		go func() { c.pool <- struct{}{} }() // waits for its turn, as any request does
	}
	return nil
}

// disk takes the room of the data directory, by a log that nobody reads.
type disk struct {
	items *store
}

func (d *disk) left() int64 {
	_, used := d.items.size()
	return d.items.limit - used
}

func (d *disk) hold(n int64) error { return d.items.fill(n) }

// inodes of the disk, by files with nothing in them. Only on a small one are there few
// enough to run out.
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
