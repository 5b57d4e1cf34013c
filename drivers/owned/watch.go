package owned

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/procset"
)

// ProcessLister returns a resource's main process and all of its processes. The PID of first is
// 0 if the main process has exited or is unknown.
type ProcessLister func() (first procset.Proc, all []procset.Proc, err error)

// Watch tracks when the processes of an agent's resources start and exit. The zero
// value is ready to use and safe for concurrent use.
type Watch struct {
	mu     sync.Mutex                             // guards the fields below
	starts map[forestall.ResourceID]chan struct{} // closed at the next start
	sets   map[forestall.ResourceID]set           // the result of the last scan
	exits  map[forestall.ResourceID]string        // exit status of the last main process, if it was the agent's child
	begun  map[forestall.ResourceID]bool          // Begin was called, and Announce has not followed yet
	runs   map[forestall.ResourceID]int           // number of completed starts
}

// set is the cached list of a resource's processes, used for monitoring and telemetry. Driver
// tasks never use the cache.
type set struct {
	first procset.Proc
	pids  []int
	at    time.Time
	since time.Time // when the main process was first seen
}

// fresh reports whether a resource's cached process list may be used. Scanning all processes of
// the host is expensive, but a new server's list expires sooner: it is still starting its
// children, and telemetry would learn an incomplete list as its baseline.
func (s set) fresh() bool {
	if s.at.Sub(s.since) < 15*time.Second {
		return time.Since(s.at) < 500*time.Millisecond
	}
	const every = 10 * time.Second // all lists expire together, so that they can share a scan
	return time.Since(s.at) < every && time.Now().Truncate(every).Equal(s.at.Truncate(every))
}

// PIDs returns the process IDs of resource id. The result is cached for up to 10
// seconds while the main process is alive.
func (w *Watch) PIDs(id forestall.ResourceID, look ProcessLister) ([]int, error) {
	w.mu.Lock()
	c := w.sets[id]
	w.mu.Unlock()
	if c.first.PID != 0 && c.fresh() && c.first.Alive() {
		return c.pids, nil
	}
	verify := procset.Verifier()
	first, all, err := look()
	if err == nil && len(all) == 0 {
		err = verify()
	}
	if err != nil {
		return nil, err
	}
	if first.PID != c.first.PID {
		c.since = time.Now()
	}
	c = set{first: first, at: time.Now(), since: c.since, pids: make([]int, len(all))}
	for i, q := range all {
		c.pids[i] = q.PID
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.sets == nil {
		w.sets = map[forestall.ResourceID]set{}
	}
	w.sets[id] = c
	return c.pids, nil
}

// Launch starts cmd as the main process of resource id, with its output in the log of
// p. The process outlives the agent. Its environment must contain p.Marker(). Launch
// returns once the marker is visible in /proc, so that a later search cannot miss the
// process during its execve.
func (w *Watch) Launch(id forestall.ResourceID, p Place, cmd *exec.Cmd) (procset.Proc, error) {
	log, err := p.OpenLog("stderr")
	if err != nil {
		return procset.Proc{}, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	w.Begin(id)
	if err := cmd.Start(); err != nil {
		return procset.Proc{}, fmt.Errorf("start %s: %w", filepath.Base(cmd.Path), err)
	}
	child, ok := procset.Look(cmd.Process.Pid)
	if err := cmd.Process.Release(); err != nil {
		return child, err
	}
	for range 10_000 {
		if !ok || !child.Alive() || child.Bears(p.Marker()) {
			break
		}
		time.Sleep(100 * time.Microsecond)
	}
	w.Announce(id)
	return child, nil
}

// Announce notifies watchers that resource id has started.
func (w *Watch) Announce(id forestall.ResourceID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c, ok := w.starts[id]; ok {
		close(c)
		delete(w.starts, id)
	}
	delete(w.sets, id)
	if w.begun[id] {
		delete(w.begun, id)
		w.runs[id]++
	}
}

// Begin clears the previous exit status of resource id. Call it before a start.
func (w *Watch) Begin(id forestall.ResourceID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.exits, id)
	if w.begun == nil {
		w.begun, w.runs = map[forestall.ResourceID]bool{}, map[forestall.ResourceID]int{}
	}
	w.begun[id] = true
}

func (w *Watch) runCount(id forestall.ResourceID) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.runs[id]
}

// nextStart returns a channel that is closed at the next start of resource id.
func (w *Watch) nextStart(id forestall.ResourceID) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	c, ok := w.starts[id]
	if !ok {
		c = make(chan struct{})
		if w.starts == nil {
			w.starts = map[forestall.ResourceID]chan struct{}{}
		}
		w.starts[id] = c
	}
	return c
}

// Gone implements the Gone method of drivers.Driver. The channel receives a value each
// time all processes of resource id have exited, for any reason. Values that have not
// been received yet are merged into one.
func (w *Watch) Gone(ctx context.Context, id forestall.ResourceID, look ProcessLister) <-chan struct{} {
	out := make(chan struct{}, 1)
	// A process can exit before the goroutine finds it, so track separately whether one has run.
	reported := w.runCount(id)
	_, all, _ := look() // awaitExit repeats a scan that fails
	ran := len(all) > 0
	go func() { // exits and closes out when ctx ends
		defer close(out)
		for ctx.Err() == nil {
			started := w.nextStart(id)
			runs, saw, err := w.awaitExit(ctx, id, look)
			if ran = ran || saw || runs != reported; ran && err == nil {
				ran, reported = false, runs
				select {
				case out <- struct{}{}:
				default:
				}
				continue // the resource may have been restarted meanwhile
			}
			select {
			case <-started:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

// awaitExit waits until resource id has no processes. It returns the number of starts before
// its last scan, and whether any scan found a process.
func (w *Watch) awaitExit(ctx context.Context, id forestall.ResourceID, look ProcessLister) (runs int, saw bool, _ error) {
	for ; ; saw = true {
		runs = w.runCount(id)
		first, all, err := look()
		switch {
		case err != nil:
			return runs, saw, err
		case first.PID != 0:
			if err := first.Ended(ctx); err != nil {
				return runs, true, err
			}
			w.Reap(id, first)
		case len(all) == 0:
			return runs, saw, nil
		default: // do not reap it: it may be a tool whose exit status a running task needs
			if err := all[0].Ended(ctx); err != nil {
				return runs, true, err
			}
		}
	}
}

// Reap collects and records the exit status of the main process of resource id, if
// that is a child of the agent and has exited.
func (w *Watch) Reap(id forestall.ResourceID, first procset.Proc) {
	if how := first.Reap(); how != "" {
		w.SetExit(id, how)
	}
}

// SetExit records how the main process of resource id has exited.
func (w *Watch) SetExit(id forestall.ResourceID, how string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.exits == nil {
		w.exits = map[forestall.ResourceID]string{}
	}
	w.exits[id] = how
}

// Exit describes how the main process of resource id exited after its last start. It
// returns "" if the process is running or was not a child of the agent.
func (w *Watch) Exit(id forestall.ResourceID) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.exits[id]
}

// Kill kills the processes that find returns, and returns nil once none is left. It
// reaps the agent's own children, because some servers mistake a zombie for a running
// instance.
func Kill(ctx context.Context, find func() ([]procset.Proc, error)) error {
	found := map[procset.Proc]bool{}
	err := procset.Kill(ctx, func() ([]procset.Proc, error) {
		all, err := find()
		for _, q := range all {
			found[procset.Proc{PID: q.PID, Start: q.Start}] = true
		}
		return all, err
	})
	for q := range found {
		q.Reap()
	}
	return err
}
