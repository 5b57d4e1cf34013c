package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"net/rpc/jsonrpc"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/agent/light"
	"github.com/forestall/forestall/api/forestall"
)

const (
	// realPerWorker is small, because the agents of a process pause together for garbage
	// collection, and a saturated Go scheduler delays network reads by seconds.
	realPerWorker  = 50
	lightPerWorker = 1000
	realHeap       = 300 << 20 // per worker
	lightHeap      = 1 << 20   // per agent
	workerArgument = "worker"
)

// workerProcess is the benchmark's handle on a Worker.
type workerProcess struct {
	*rpc.Client
	cmd *exec.Cmd
}

// startWorker starts a worker with one socket for the calls in each direction.
func startWorker(w *world, heap int) (*workerProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &workerProcess{cmd: exec.Command(self, workerArgument, strconv.Itoa(heap))}
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), "GOMAXPROCS=1", "GODEBUG=gcshrinkstackoff=1"), os.Stderr
	var conns [2]net.Conn
	for i := range conns {
		pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			return nil, err
		}
		theirs := os.NewFile(uintptr(pair[1]), "socket")
		defer theirs.Close()
		p.cmd.ExtraFiles = append(p.cmd.ExtraFiles, theirs)
		if conns[i], err = socket(pair[0]); err != nil {
			return nil, err
		}
	}
	p.Client = jsonrpc.NewClient(conns[0])
	server := rpc.NewServer()
	if err := server.Register(&Workloads{w, p.Client}); err != nil {
		return nil, err
	}
	go server.ServeCodec(jsonrpc.NewServerCodec(conns[1]))
	// The worker inherits this thread's timer slack, and serves many agents per wake-up.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	slack := func(d time.Duration) error { return unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(d), 0, 0, 0) }
	return p, errors.Join(slack(20*time.Millisecond), p.cmd.Start(), slack(0))
}

func socket(fd int) (net.Conn, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	return net.FileConn(f)
}

// kill ends the worker's agents and guardians at once. It may be called again.
func (p *workerProcess) kill() {
	_ = errors.Join(p.cmd.Process.Kill(), p.cmd.Wait(), p.Close()) // Wait reports the signal
}

// Worker runs some of the agents. The benchmark calls its methods through net/rpc.
type Worker struct {
	driver driver
	nodes  sync.Map                   // *node by forestall.NodeID
	stall  atomic.Int64               // see Stall
	tape   atomic.Pointer[light.Tape] // nil if its agents are real
}

// runWorker serves the benchmark until that exits.
func runWorker(heap string) error {
	size, err := strconv.Atoi(heap)
	if err != nil {
		return err
	}
	reserveHeap(size)
	incoming, err1 := socket(3)
	outgoing, err2 := socket(4)
	series, err3 := recordSeries()
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	w := &Worker{driver: driver{series: series, world: jsonrpc.NewClient(outgoing)}}
	go func() {
		for tick := range time.Tick(100 * time.Millisecond) {
			runtime.Gosched() // waits in the same queue as a network read
			w.stall.Store(max(w.stall.Load(), int64(time.Since(tick))))
		}
	}()
	if err := rpc.Register(w); err != nil {
		return err
	}
	jsonrpc.ServeConn(incoming)
	return nil
}

// Start starts an agent, and waits until it has enrolled.
func (w *Worker) Start(cfg agent.Config, _ *bool) error {
	n := &node{cfg: cfg, routes: map[forestall.GroupID]appliedRoute{}}
	w.nodes.Store(cfg.Node, n)
	n.start(&w.driver, w.tape.Load())
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(5 * time.Millisecond) {
		if _, err := os.Stat(filepath.Join(cfg.DataDir, "tls")); err == nil {
			return nil
		}
	}
	return fmt.Errorf("%s did not enroll", cfg.Node)
}

// Record records what a real agent reports about one of its resources.
func (w *Worker) Record(of Task, tape *light.Tape) error {
	n, _ := w.nodes.Load(of.Node)
	recorder := &n.(*node).recorder
	recorder.Start(of.Resource)
	for range 4 * light.TapeLength {
		time.Sleep(time.Second)
		var complete bool
		if *tape, complete = recorder.Tape(); complete {
			return nil
		}
	}
	return fmt.Errorf("%s reported too little about %s for a tape", of.Node, of.Resource)
}

// Replay makes the agents that start from now on light ones.
func (w *Worker) Replay(tape light.Tape, _ *bool) error {
	w.tape.Store(&tape)
	return nil
}

// Profile records a CPU profile of the worker.
func (*Worker) Profile(d time.Duration, profile *[]byte) error {
	var b bytes.Buffer
	if err := pprof.StartCPUProfile(&b); err != nil {
		return err
	}
	time.Sleep(d)
	pprof.StopCPUProfile()
	*profile = b.Bytes()
	return nil
}

// AddCPU adds the worker's CPU time to sum.
func (*Worker) AddCPU(sum time.Duration, out *time.Duration) error {
	var used unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &used)
	*out = sum + time.Duration(used.Nano())
	return err
}

// Stop stops an agent together with its guardian.
func (w *Worker) Stop(id forestall.NodeID, _ *bool) error {
	if n, running := w.nodes.LoadAndDelete(id); running {
		n.(*node).stop()
	}
	return nil
}

// Update delivers the new state of a workload.
func (w *Worker) Update(s WorkloadState, _ *bool) error {
	w.driver.update(s)
	return nil
}

// Applied returns when the agents began to route group 0 at an address, if they do.
func (w *Worker) Applied(address string, times *[]time.Time) error {
	for _, n := range w.nodes.Range {
		if r := n.(*node).route(groupID(0)); r.Listen.Address == address {
			*times = append(*times, r.at)
		}
	}
	return nil
}

// Stall returns the longest wait for CPU time since the last call, or atLeast if that is longer.
func (w *Worker) Stall(atLeast time.Duration, longest *time.Duration) error {
	*longest = max(atLeast, time.Duration(w.stall.Swap(0)))
	return nil
}

// Usage is the resource use of one or more workers.
type Usage struct {
	Heap, Goroutines, Descriptors int
	Profile                       []byte // of the last worker's heap
}

// AddUsage adds this worker's use to sum.
func (*Worker) AddUsage(sum Usage, out *Usage) error {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	descriptors, err := os.ReadDir("/proc/self/fd")
	var profile bytes.Buffer
	err = errors.Join(err, pprof.WriteHeapProfile(&profile))
	*out = Usage{sum.Heap + int(m.HeapAlloc), sum.Goroutines + runtime.NumGoroutine(), sum.Descriptors + len(descriptors), profile.Bytes()}
	return err
}
