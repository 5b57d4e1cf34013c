package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"
)

// tally holds the load generator's results. It is printed as one line of JSON each second.
type tally struct {
	Final   bool    `json:"final,omitempty"`
	Sent    int     `json:"sent"`
	OK      int     `json:"ok"`
	Failed  int     `json:"failed"`
	Slow    int     `json:"slow"` // successful, but later than the slow limit
	Wrong   int     `json:"wrong"`
	Lost    int     `json:"lost"`             // acknowledged, but missing at the end
	Unread  bool    `json:"unread,omitempty"` // the final read failed, so Lost counts every acknowledged write
	Doubled int     `json:"doubled"`          // present more than once at the end
	P50MS   float64 `json:"p50_ms"`           // since the last line
	P99MS   float64 `json:"p99_ms"`
	GapMS   float64 `json:"longest_gap_ms"` // between two successful responses
	// Stalled counts the failed requests that timed out because the machine stalled.
	// StallMS is the total duration of all stalls.
	Stalled int     `json:"stalled"`
	StallMS float64 `json:"stall_ms"`
	// FirstFailure and LastFailure bound the period in which requests failed.
	FirstFailure *time.Time `json:"first_failure,omitempty"`
	LastFailure  *time.Time `json:"last_failure,omitempty"`
	Error        string     `json:"error,omitempty"` // the latest error that was not caused by a stall
}

// generator is an open-loop load generator: requests start on schedule without waiting for
// responses.
type generator struct {
	target  string
	timeout time.Duration
	slow    time.Duration
	client  *http.Client
	run     string
	stalls  *stallMeter

	mu     sync.Mutex // guards all below
	t      tally
	recent []float64
	lastOK time.Time
	acked  []string
}

func newClient(timeout time.Duration) *http.Client {
	return &http.Client{Timeout: timeout, Transport: &http.Transport{
		DisableKeepAlives: true, // one connection per request, so that routing weights apply exactly
		DialContext:       (&net.Dialer{Timeout: timeout}).DialContext,
	}}
}

func load(ctx context.Context, args []string) error {
	fs := flag.NewFlagSet("load", flag.ContinueOnError)
	target := fs.String("target", "", "host:port of a router")
	rate := fs.Int("rate", 200, "requests per second")
	timeout := fs.Duration("timeout", clientTimeout, "request timeout")
	slow := fs.Duration("slow", 250*time.Millisecond, "responses that take longer than this count as slow")
	lasts := fs.Duration("duration", 0, "how long to run; 0 runs until interrupted")
	seed := fs.Uint64("seed", 1, "random seed for the order of requests")
	day := fs.Duration("day", 0, "period of a load cycle that peaks at 1.5 times the rate; 0 keeps the rate constant")
	if err := fs.Parse(args); err != nil {
		return err
	}
	g := &generator{target: *target, timeout: *timeout, slow: *slow, client: newClient(*timeout), run: fmt.Sprintf("%d-%d", *seed, os.Getpid()), lastOK: time.Now()}
	measuring, stop := context.WithCancel(context.Background()) // requests outlast ctx
	defer stop()
	control := io.Discard
	if f, err := os.CreateTemp("", "shop-control-"); err == nil { // otherwise disk stalls go undetected
		defer f.Close()
		_ = os.Remove(f.Name())
		control = f
	}
	g.stalls = startStallMeter(measuring, control)
	if *lasts > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, *lasts)
		defer cancel()
	}
	g.sendRequests(ctx, schedule{*rate, *day}, rand.New(rand.NewPCG(*seed, 1)))
	g.verify()
	g.print(true)
	return nil
}

// schedule is the request rate over time.
type schedule struct {
	rate int           // requests per second at the daily minimum
	day  time.Duration // period of the load cycle; 0 keeps the rate constant
}

// every returns the interval between requests at time t since the start.
func (r schedule) every(t time.Duration) time.Duration {
	rate := float64(r.rate)
	if r.day > 0 {
		rate *= 1.25 - 0.25*math.Cos(2*math.Pi*t.Seconds()/r.day.Seconds())
	}
	return time.Duration(float64(time.Second) / rate)
}

// next returns when the request after the one due at last is due. It skips the requests
// that were missed during a stall, because sending them at once would overload the target.
func (r schedule) next(began, last time.Time) time.Time {
	const maxCatchUp = 25 * time.Millisecond
	if now := time.Now(); now.Sub(last) > maxCatchUp {
		last = now
	}
	return last.Add(r.every(last.Sub(began)))
}

func (g *generator) sendRequests(ctx context.Context, often schedule, r *rand.Rand) {
	var wg sync.WaitGroup
	defer wg.Wait()
	lines := time.NewTicker(time.Second)
	defer lines.Stop()
	began := time.Now()
	next := began
	for i := 0; ; i++ {
		method, id := http.MethodGet, fmt.Sprintf("stock-%05d", r.IntN(stockItems))
		if i%10 == 0 {
			method, id = http.MethodPut, fmt.Sprintf("order-%s-%06d", g.run, i)
		}
		wg.Go(func() { g.request(method, id, i) })
		next = often.next(began, next)
		select {
		case <-ctx.Done():
			return
		case <-lines.C:
			g.print(false)
		case <-time.After(time.Until(next)):
			continue
		}
		// Printing the once-per-second totals delays the next request only by microseconds.
		time.Sleep(time.Until(next))
	}
}

// request sends one request and checks the response's checksum, item ID and request ID.
func (g *generator) request(method, id string, n int) {
	began := time.Now()
	err := g.exchange(method, id, strconv.Itoa(n))
	took := time.Since(began)
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.t.Sent++
	if err != nil {
		g.t.Failed++
		if g.causedByStall(began, err) {
			g.t.Stalled++
		} else {
			g.t.Error = err.Error()
		}
		g.t.LastFailure = &now
		if g.t.FirstFailure == nil {
			g.t.FirstFailure = &began
		}
		return
	}
	g.t.OK++
	g.recent = append(g.recent, took.Seconds()*1000)
	if took > g.slow {
		g.t.Slow++
	}
	g.t.GapMS = max(g.t.GapMS, now.Sub(g.lastOK).Seconds()*1000)
	g.lastOK = now
	if method == http.MethodPut {
		g.acked = append(g.acked, id)
	}
}

// causedByStall reports whether a request timed out while the machine was stalled for at
// least a quarter of the timeout. The meter covers one process, and a request waits for
// three: this one, the router and the instance. No other kind of failure is attributed to
// the machine.
func (g *generator) causedByStall(began time.Time, err error) bool {
	var failure net.Error
	return errors.As(err, &failure) && failure.Timeout() && g.stalls.during(span{began, began.Add(g.timeout)}) >= g.timeout/4
}

func (g *generator) exchange(method, id, rid string) error {
	url := "http://" + g.target + "/items/" + id
	if method == http.MethodPut {
		url += "?body=of-" + id
	}
	req, err := http.NewRequest(method, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("X-Request-Id", rid)
	res, err := g.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	var it item
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s", method, id, res.Status)
	}
	if err := json.NewDecoder(res.Body).Decode(&it); err != nil {
		return err
	}
	if it.ID != id || it.sum() != it.Sum || res.Header.Get("X-Request-Id") != rid {
		g.mu.Lock()
		g.t.Wrong++
		g.mu.Unlock()
		return fmt.Errorf("%s %s: incorrect response", method, id)
	}
	return nil
}

// verify checks that the active instance has every acknowledged item exactly once.
func (g *generator) verify() {
	g.mu.Lock()
	defer g.mu.Unlock()
	client := newClient(5 * time.Second)
	res, err := client.Get("http://" + g.target + "/export")
	if err != nil {
		g.t.Lost, g.t.Unread, g.t.Error = len(g.acked), true, err.Error()
		return
	}
	defer res.Body.Close()
	there := map[string]int{}
	for {
		var id string
		if _, err := fmt.Fscanln(res.Body, &id); err != nil {
			break
		}
		there[id]++
	}
	for _, id := range g.acked {
		switch there[id] {
		case 0:
			g.t.Lost++
		case 1:
		default:
			g.t.Doubled++
		}
	}
}

func (g *generator) print(final bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	slices.Sort(g.recent)
	if n := len(g.recent); n > 0 {
		g.t.P50MS, g.t.P99MS = g.recent[n/2], g.recent[n*99/100]
	}
	g.recent = g.recent[:0]
	g.t.Final = final
	g.t.StallMS = float64(g.stalls.sum().Milliseconds())
	g.t.GapMS = max(g.t.GapMS, 0)
	_ = json.NewEncoder(os.Stdout).Encode(g.t)
}

// watch sends a fixed read and a fixed order directly to one instance until either fails, and
// prints when the failure began. A failure is three errors in a row. Timeouts must also span a
// second, so that a brief stall of a busy host does not count.
func watch(ctx context.Context, args []string) error {
	fs := flag.NewFlagSet("watch", flag.ContinueOnError)
	target := fs.String("target", "", "host:port of the instance (not a router)")
	rate := fs.Int("rate", 50, "requests per second")
	timeout := fs.Duration("timeout", clientTimeout, "request timeout")
	if err := fs.Parse(args); err != nil {
		return err
	}
	g := &generator{target: *target, client: newClient(*timeout)}
	tick := time.NewTicker(time.Second / time.Duration(*rate))
	defer tick.Stop()
	type answer struct {
		to  int // index into asked
		at  time.Time
		err error
	}
	asked := [...]struct{ method, id string }{{http.MethodGet, "stock-00007"}, {http.MethodPut, "watch"}}
	var row [len(asked)]int
	var first [len(asked)]time.Time
	answers := make(chan answer, 4096)
	for n := 0; ; {
		select {
		case <-ctx.Done():
			return json.NewEncoder(os.Stdout).Encode(map[string]any{"failed": false})
		case <-tick.C:
			n++
			go func(i int) {
				at := time.Now()
				answers <- answer{i, at, g.exchange(asked[i].method, asked[i].id, "watch")}
			}(n % len(asked))
		case a := <-answers:
			if a.err == nil {
				row[a.to] = 0
				continue
			}
			if row[a.to]++; row[a.to] == 1 {
				first[a.to] = a.at
			}
			var slow net.Error
			late := errors.As(a.err, &slow) && slow.Timeout()
			if row[a.to] >= 3 && (!late || a.at.Sub(first[a.to]) >= time.Second) {
				return json.NewEncoder(os.Stdout).Encode(map[string]any{"failed": true, "at": first[a.to], "error": a.err.Error()})
			}
		}
	}
}
