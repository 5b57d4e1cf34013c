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

// kind is a gradual fault, or a harmless pattern that resembles one. Each effect is a function
// of x, which is 0 at the start and 1 at the end of the fault's duration.
type kind struct {
	supply string                  // key in faults.supplies of the resource that it consumes
	share  func(x float64) float64 // consumed share of the headroom that the supply had at the start
	slow   func(x float64) float64 // added latency, as a share of clientTimeout
	orders bool                    // the latency applies only to orders, which are one request in ten
	wrong  func(x float64) float64 // share of requests that read corrupt data and retry
	fails  func(x float64) float64 // share of requests that fail
}

// clientTimeout is how long clients wait for a response.
const clientTimeout = 500 * time.Millisecond

var kinds = map[string]kind{
	"memory-leak":     {supply: "memory", share: line},
	"descriptor-leak": {supply: "descriptors", share: line},
	"thread-leak":     {supply: "threads", share: line},
	"pool-drain":      {supply: "connections", share: line},
	"disk-fill":       {supply: "disk", share: line},
	"inode-fill":      {supply: "inodes", share: line},
	"latency-creep":   {slow: line},
	"slow-query":      {slow: line, orders: true}, // a missing index: each order scans all earlier orders
	"log-errors":      {wrong: line},              // a failing disk; the process exits once every read fails

	// Gray faults start at full strength, reach no limit and pass every probe.
	"slow":     {slow: func(x float64) float64 { return 0.3 * during(x, 1) }},
	"errors":   {fails: func(x float64) float64 { return 0.3 * during(x, 1) }},
	"flapping": {slow: func(x float64) float64 { return 0.3 * during(x, 1) * during(math.Mod(3*x, 1), 0.5) }},

	"none":           {},
	"memory-plateau": {supply: "memory", share: func(x float64) float64 { return min(x, 0.4) }},               // grows as fast as a leak, then stops
	"cache-warm-up":  {supply: "memory", share: func(x float64) float64 { return 0.45 * x / (x + 0.35) }},     // growth slows down
	"batch":          {supply: "disk", share: func(x float64) float64 { return min(4*x, 0.3) }},               // quickly takes a third of the free space
	"log-rotation":   {supply: "disk", share: func(x float64) float64 { return 0.35 * math.Mod(2.5*x+1, 1) }}, // each cycle grows almost as fast as a leak
	"backup": { // copies all data, which slows reads, and deletes the copy after its upload
		supply: "disk", share: func(x float64) float64 { return 0.7 * x * during(x, 0.6) },
		slow: func(x float64) float64 { return 0.03 * during(x, 0.6) },
	},
	"deploy": { // a new version starts beside the old one and replaces it, with a cold cache
		supply: "memory", share: func(x float64) float64 { return 0.35*during(x, 0.15) + 0.05 },
		slow:  func(x float64) float64 { return 0.08 * math.Exp(-x/0.1) },
		wrong: func(x float64) float64 { return 0.02 * during(x, 0.05) },
	},
}

func line(x float64) float64 { return x }

// during returns 1 while x is below end, and 0 afterwards.
func during(x, end float64) float64 {
	if x < end {
		return 1
	}
	return 0
}

// activeFault is the fault in progress.
type activeFault struct {
	kind
	began time.Time
	lasts time.Duration // time until the limit is reached
	room  int64         // headroom of the supply at the start
}

func (r *activeFault) x() float64 { return time.Since(r.began).Seconds() / r.lasts.Seconds() }

// faults runs the injected faults. They advance with time, not with load.
type faults struct {
	supplies map[string]supply
	now      atomic.Pointer[activeFault]
	mu       sync.Mutex // guards the supplies
}

func newFaults(s *shop) *faults {
	f := &faults{supplies: map[string]supply{
		"memory": &memory{}, "descriptors": &descriptors{}, "threads": &threads{limit: s.threads},
		"connections": &connections{pool: s.pool}, "disk": &disk{items: s.items}, "inodes": &inodes{dir: filepath.Join(s.items.dir, "..", "spool")},
	}}
	f.now.Store(&activeFault{})
	return f
}

// handle starts a fault: POST /fault?kind=memory-leak&seconds=30.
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
	next := &activeFault{kind: k, began: time.Now(), lasts: time.Duration(seconds * float64(time.Second))}
	if k.supply != "" {
		f.mu.Lock()
		next.room = f.supplies[k.supply].left()
		f.mu.Unlock()
		if next.room <= 0 {
			http.Error(w, "there is no limit of "+k.supply+" to run into", http.StatusConflict)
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

func (f *faults) advance(r *activeFault) {
	switch {
	case r.supply != "":
		f.mu.Lock()
		err := f.supplies[r.supply].hold(int64(r.share(r.x()) * float64(r.room)))
		f.mu.Unlock()
		if err != nil {
			f.die(err)
		}
	case r.wrong != nil && r.wrong(r.x()) >= 1:
		f.die(errUnreadable)
	}
}

// delay returns the latency to add to a request.
func (f *faults) delay(order bool) time.Duration {
	r := f.now.Load()
	if r.slow == nil || r.orders && !order {
		return 0
	}
	return time.Duration(r.slow(r.x()) * (0.9 + 0.1*rand.Float64()) * float64(clientTimeout))
}

// misread reports whether a request's first read returns corrupt data.
func (f *faults) misread() bool {
	r := f.now.Load()
	return r.wrong != nil && rand.Float64() < r.wrong(r.x())
}

// refuses reports whether a request must fail.
func (f *faults) refuses() bool {
	r := f.now.Load()
	return r.fails != nil && rand.Float64() < r.fails(r.x())
}

// die logs a fatal error and exits, as a service does on a full disk.
func (f *faults) die(err error) {
	log.Printf("ERROR fatal: %v", err)
	os.Exit(1)
}

// cpuThrottle is applied from outside the instance, and lasts until inject is stopped.
const cpuThrottle = "cpu-throttle"

// inject makes an instance start a fault.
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
			return nil // the instance was killed before it responded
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
