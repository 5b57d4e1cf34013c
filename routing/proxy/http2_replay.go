package proxy

import (
	"io"
	"net/http"
	"sync"
)

// replayMax is how much of a request body is kept, so that the request can be sent again.
const replayMax = 64 << 10

// replay reads a request body for one attempt after another. It reads in the background, because the
// HTTP/2 client ends a stream only after its Read has returned, and a client may be silent for days.
type replay struct {
	source io.Reader

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond
	current  *replayReader
	data     []byte
	consumed int // bytes of data that current has read
	partial  bool
	filling  bool
	err      error // of source
}

// replayReader is the body of one attempt.
type replayReader struct {
	*replay
	sent func(bytes int)
}

func newReplay(source io.Reader) *replay {
	r := &replay{source: source}
	r.changed.L = &r.mu
	return r
}

// rewind ends the current attempt, and reports whether the whole body is available for another.
func (r *replay) rewind() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current, r.consumed = nil, 0
	r.changed.Broadcast()
	return !r.partial
}

func (r *replay) open(sent func(bytes int)) io.ReadCloser {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current = &replayReader{r, sent}
	return r.current
}

// broken reports whether the client has failed to send the body.
func (r *replay) broken() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err != nil && r.err != io.EOF
}

// fill reads until it is a chunk ahead.
func (r *replay) fill() {
	chunk := buffers{}.Get()
	defer buffers{}.Put(chunk)
	for more := true; more; {
		n, err := r.source.Read(chunk)
		r.mu.Lock()
		if r.consumed > 0 && len(r.data)+n > replayMax {
			r.data, r.consumed, r.partial = append(r.data[:0], r.data[r.consumed:]...), 0, true
		}
		r.data, r.err = append(r.data, chunk[:n]...), err
		more = err == nil && r.current != nil && len(r.data)-r.consumed < chunkSize
		r.filling = more
		r.mu.Unlock()
		r.changed.Broadcast()
	}
}

func (r *replayReader) Read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.current == r {
		if r.consumed < len(r.data) || r.err != nil {
			n := copy(b, r.data[r.consumed:])
			r.sent(n)
			if r.consumed += n; r.consumed < len(r.data) {
				return n, nil
			}
			return n, r.err
		}
		if !r.filling {
			r.filling = true
			go r.fill() // ends with the request at the latest
		}
		r.changed.Wait()
	}
	return 0, http.ErrBodyReadAfterClose
}

func (r *replayReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == r {
		r.current = nil
		r.changed.Broadcast()
	}
	return nil
}
