package proxy

import (
	"context"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
)

// An endpoint whose Mirror is set gets copies of reads, so that it is known before
// anybody relies on it. Nobody waits for it: a copy is not made where too many are
// under way, its answer is thrown away, and it is compared with that to the read itself.

const (
	copiesAtOnce = 16               // of one route
	copyWithin   = 10 * time.Second // then it counts as failed
	copyBytes    = 1 << 20          // of an answer are read
	copiesKept   = 32               // newest, of which it is told how long they took
)

// mirror is what became of copies.
type mirror struct {
	mu    sync.Mutex // guards what follows
	now   int
	since forestall.MirrorStats
}

// answered is how a request went.
type answered struct {
	took   time.Duration
	failed bool
}

func answer(began time.Time, res *http.Response, err error) answered {
	return answered{took: time.Since(began), failed: err != nil || res.StatusCode >= http.StatusInternalServerError}
}

// begin takes one of the places for copies.
func (m *mirror) begin() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.now >= copiesAtOnce {
		return false
	}
	m.now++
	return true
}

func (m *mirror) end() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.now--
}

func (m *mirror) add(read, copied answered) {
	if copied.failed && read.took >= copyWithin { // as long as no copy may take
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.since.Total++
	if copied.failed {
		m.since.Failed++
	}
	if read.failed {
		m.since.Without++
	}
	newest := func(all []float64, a answered) []float64 { // a new slice: who asked has the old one
		return append(slices.Clone(all[max(0, len(all)+1-copiesKept):]), a.took.Seconds())
	}
	m.since.Took, m.since.Reads = newest(m.since.Took, copied), newest(m.since.Reads, read)
}

// status is nil while there were no copies.
func (m *mirror) status() *forestall.MirrorStats {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.since.Total == 0 {
		return nil
	}
	c := m.since
	return &c
}

// mirrored is the endpoint that is to get a copy of the next read: of one in as many as
// there are endpoints with work, so that it gets about as much as each of them.
func (rt *route) mirrored() (e *endpoint, address string) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	working := uint64(0)
	for _, x := range rt.endpoints[:len(rt.now.Endpoints)] {
		if x.Mirror {
			e, address = x, x.Address
		} else if x.Weight > 0 {
			working++
		}
	}
	if e == nil {
		return nil, ""
	}
	if rt.reads++; rt.reads%max(working, 1) != 0 {
		return nil, ""
	}
	return e, address
}

// copy sends r to an endpoint that gets copies too, if any does. It returns where to say
// how r itself went, and must be closed then; nil: there is no copy.
func (w *web) copy(r *http.Request) chan<- answered {
	if !harmless(r) || r.Method == http.MethodOptions || r.Header.Get("Upgrade") != "" {
		return nil
	}
	e, address := w.rt.mirrored()
	if e == nil || !e.copies.begin() {
		return nil
	}
	twin := r.Clone(context.Background())
	twin.URL.Host = address
	twin.Header.Set("Forestall-Copy", "1")
	read := make(chan answered, 1)
	w.aside(func(ctx context.Context) {
		copied := w.send(twin.WithContext(ctx))
		e.copies.end()
		if own, told := <-read; told {
			e.copies.add(own, copied)
		}
	})
	return read
}

// send throws the answer away.
func (w *web) send(r *http.Request) answered {
	began := time.Now()
	res, err := w.beside.RoundTrip(r)
	a := answer(began, res, err)
	if err == nil {
		io.Copy(io.Discard, io.LimitReader(res.Body, copyBytes)) //nolint:errcheck // what came counts
		res.Body.Close()                                         //nolint:errcheck // as above
	}
	return a
}
