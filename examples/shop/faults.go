package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// kind is a gradual fault of a real life, or a harmless look-alike. Each part is a
// function of x, which is 0 when it begins and 1 when the time is up.
type kind struct {
	of     string                  // what it uses up: a name of supplies
	share  func(x float64) float64 // of that, as much as was left when it began
	slow   func(x float64) float64 // how much longer requests take, as a share of callersLimit
	orders bool                    // slow is for orders only, one request in ten
	wrong  func(x float64) float64 // share of requests that find data wrong and read them again
	fails  func(x float64) float64 // share of requests that come to nothing
}

// callersLimit is how long callers wait for an answer.
const callersLimit = 500 * time.Millisecond

var kinds = map[string]kind{
	"memory-leak":     {of: "memory", share: line},
	"descriptor-leak": {of: "descriptors", share: line},
	"thread-leak":     {of: "threads", share: line},
	"pool-drain":      {of: "connections", share: line},
	"disk-fill":       {of: "disk", share: line},
	"inode-fill":      {of: "inodes", share: line},
	"latency-creep":   {slow: line},
	"slow-query":      {slow: line, orders: true}, // no index: each order reads through all that there are
	"log-errors":      {wrong: line},              // a disk that goes bad; when nothing is read well any more it ends

	// Gray faults: they go as far as they go at once, and pass no limit; each probe passes.
	"slow":     {slow: func(x float64) float64 { return 0.3 * during(x, 1) }},
	"errors":   {fails: func(x float64) float64 { return 0.3 * during(x, 1) }},
	"flapping": {slow: func(x float64) float64 { return 0.3 * during(x, 1) * during(math.Mod(3*x, 1), 0.5) }},

	"none":           {},
	"memory-plateau": {of: "memory", share: func(x float64) float64 { return min(x, 0.4) }},               // as fast as a leak
	"cache-warm-up":  {of: "memory", share: func(x float64) float64 { return 0.45 * x / (x + 0.35) }},     // ever slower
	"batch":          {of: "disk", share: func(x float64) float64 { return min(4*x, 0.3) }},               // a third of the room, at once
	"log-rotation":   {of: "disk", share: func(x float64) float64 { return 0.35 * math.Mod(2.5*x+1, 1) }}, // nearly as fast as a leak, each time
	"backup": { // copies all that there is, reads the disk for it, and takes the copy away when it is elsewhere
		of: "disk", share: func(x float64) float64 { return 0.7 * x * during(x, 0.6) },
		slow: func(x float64) float64 { return 0.03 * during(x, 0.6) },
	},
	"deploy": { // another version comes up beside this one, which then goes; its cache is cold
		of: "memory", share: func(x float64) float64 { return 0.35*during(x, 0.15) + 0.05 },
		slow:  func(x float64) float64 { return 0.08 * math.Exp(-x/0.1) },
		wrong: func(x float64) float64 { return 0.02 * during(x, 0.05) },
	},
}

func line(x float64) float64 { return x }

// during is 1 until end, and then 0.
func during(x, end float64) float64 {
	if x < end {
		return 1
	}
	return 0
}

// running is the fault that is under way.
type running struct {
	kind
	began time.Time
	lasts time.Duration // until its limit is reached
	room  int64         // what was left of its supply when it began
}

func (r *running) x() float64 { return time.Since(r.began).Seconds() / r.lasts.Seconds() }

// faults advance with time, not with load.
type faults struct {
	supplies map[string]supply
	now      atomic.Pointer[running]
	mu       sync.Mutex // guards the supplies
}

func newFaults(s *shop) *faults {
	f := &faults{supplies: map[string]supply{
		"memory": &memory{}, "descriptors": &descriptors{}, "threads": &threads{limit: s.threads},
		"connections": &connections{pool: s.pool}, "disk": &disk{items: s.items}, "inodes": &inodes{dir: filepath.Join(s.items.dir, "..", "spool")},
	}}
	f.now.Store(&running{})
	return f
}

// handle begins a fault: POST /fault?kind=memory-leak&seconds=30.
func (f *faults) handle(w http.ResponseWriter, r *http.Request) {
	seconds, err := strconv.ParseFloat(r.FormValue("seconds"), 64)
	if err != nil || seconds <= 0 {
		http.Error(w, "seconds must be greater than 0", http.StatusBadRequest)
		return
	}
	name := r.FormValue("kind")
	if name == "kill" {
		log.Printf("WARN killed by request")
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
	k, known := kinds[name]
	if !known {
		http.Error(w, "kind: use kill, or one of "+strings.Join(slices.Sorted(maps.Keys(kinds)), ", "), http.StatusBadRequest)
		return
	}
	next := &running{kind: k, began: time.Now(), lasts: time.Duration(seconds * float64(time.Second))}
	if k.of != "" {
		f.mu.Lock()
		next.room = f.supplies[k.of].left()
		f.mu.Unlock()
		if next.room <= 0 {
			http.Error(w, "there is no limit of "+k.of+" to run into", http.StatusConflict)
			return
		}
	}
	f.now.Store(next)
	log.Printf("WARN fault %s over %.1f s", name, seconds)
	fmt.Fprint(w, os.Getpid())
}

// run advances the fault ten times a second.
func (f *faults) run(ctx context.Context) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			f.advance(f.now.Load())
		}
	}
}

func (f *faults) advance(r *running) {
	switch {
	case r.of != "":
		f.mu.Lock()
		err := f.supplies[r.of].hold(int64(r.share(r.x()) * float64(r.room)))
		f.mu.Unlock()
		if err != nil {
			f.die(err)
		}
	case r.wrong != nil && r.wrong(r.x()) >= 1:
		f.die(errUnreadable)
	}
}

// delay is what is added to a request now.
func (f *faults) delay(order bool) time.Duration {
	r := f.now.Load()
	if r.slow == nil || r.orders && !order {
		return 0
	}
	return time.Duration(r.slow(r.x()) * (0.9 + 0.1*rand.Float64()) * float64(callersLimit))
}

// misread reports whether what a request reads comes wrong from the disk at first.
func (f *faults) misread() bool {
	r := f.now.Load()
	return r.wrong != nil && rand.Float64() < r.wrong(r.x())
}

// refuses reports whether a request is to fail.
func (f *faults) refuses() bool {
	r := f.now.Load()
	return r.fails != nil && rand.Float64() < r.fails(r.x())
}

// die ends the process the way a full disk does.
func (f *faults) die(err error) {
	log.Printf("ERROR fatal: %v", err)
	os.Exit(1)
}

// cpuThrottle is done to an instance, not by it, and lasts until inject is told to end.
const cpuThrottle = "cpu-throttle"

// inject asks an instance to begin a fault.
func inject(ctx context.Context, args []string) error {
	fs := flag.NewFlagSet("inject", flag.ContinueOnError)
	target := fs.String("target", "", "host:port of the instance")
	fault := fs.String("fault", "", "kill, "+cpuThrottle+", or one of "+strings.Join(slices.Sorted(maps.Keys(kinds)), ", "))
	seconds := fs.Float64("seconds", 30, "seconds until the limit is reached")
	if err := fs.Parse(args); err != nil {
		return err
	}
	ask := *fault
	if ask == cpuThrottle {
		ask = "none"
	}
	u := fmt.Sprintf("http://%s/fault?kind=%s&seconds=%g", *target, url.QueryEscape(ask), *seconds)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u, nil)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		if *fault == "kill" {
			return nil // it died in mid-answer, as asked
		}
		return err
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", res.Status, b)
	}
	if *fault != cpuThrottle || err != nil {
		return err
	}
	pid, err := strconv.Atoi(string(b))
	if err != nil {
		return err
	}
	return throttle(ctx, pid, time.Duration(*seconds*float64(time.Second)))
}
