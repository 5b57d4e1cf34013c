package proxy

import (
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// replayMax is how much of a request body is kept, so that the request can be sent again.
	replayMax = 64 << 10
	// replayMaxCall applies to gRPC, whose clients keep as much.
	replayMaxCall = 256 << 10
	// gatherFor is how long the router waits for the end of a body of unknown length, which for a unary gRPC
	// call follows its headers at once.
	gatherFor = 5 * time.Millisecond
)

// upload reads a request body for one attempt after another. It reads in the background, because the
// HTTP/2 client ends a stream only after its Read has returned, and a client may be silent for days.
type upload struct {
	source io.Reader
	stall  *stallWatch // nil unless the client uses HTTP/2

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond
	current  *uploadReader
	data     []byte
	consumed int // bytes of data that current has read
	keep     int // see replayMax
	partial  bool
	filling  bool
	closed   bool
	err      error // of source
}

// uploadReader is the body of one attempt.
type uploadReader struct {
	*upload
	sent func(bytes int, last bool)
}

// newUpload begins to read source.
func newUpload(source io.Reader, keep int, stall *stallWatch) *upload {
	u := &upload{source: source, keep: keep, stall: stall, filling: true}
	u.changed.L = &u.mu
	go u.fill()
	return u
}

// completeUpload returns an upload that has been read.
func completeUpload(data []byte) *upload {
	u := &upload{data: data, err: io.EOF}
	u.changed.L = &u.mu
	return u
}

// gather waits briefly for the end of a small body.
func (u *upload) gather() {
	late := false
	defer time.AfterFunc(gatherFor, func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		late = true
		u.changed.Broadcast()
	}).Stop()
	u.mu.Lock()
	defer u.mu.Unlock()
	for u.filling && !late {
		u.changed.Wait()
	}
}

// whole returns the body if all of it is in memory. u may be nil, as in the next four methods.
func (u *upload) whole() ([]byte, bool) {
	if u == nil {
		return nil, true
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.data, u.err == io.EOF && !u.partial
}

// result returns nil while the client is sending, io.EOF once it has sent all, and otherwise its error.
func (u *upload) result() error {
	if u == nil {
		return io.EOF
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.err
}

// awaitsClient reports whether the endpoint has all that has arrived of an incomplete body.
func (u *upload) awaitsClient() bool {
	if u == nil {
		return false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.err != io.EOF && u.consumed == len(u.data)
}

// rewind ends the current attempt, and reports whether the whole body is available for another.
func (u *upload) rewind() bool {
	if u == nil {
		return true
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.current, u.consumed = nil, 0
	u.changed.Broadcast()
	return !u.partial
}

// close ends the request.
func (u *upload) close() {
	if u != nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.closed = true
		u.stall.set(false)
	}
}

func (u *upload) open(sent func(bytes int, last bool)) *uploadReader {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.current = &uploadReader{u, sent}
	return u.current
}

// fill reads until it is a chunk ahead. It ends with the client's stream or connection at the latest.
func (u *upload) fill() {
	chunk := getChunk()
	defer putChunk(chunk)
	for more := true; more; {
		n, err := u.source.Read(chunk)
		u.mu.Lock()
		if u.consumed > 0 && len(u.data)+n > u.keep {
			if u.keep > replayMax { // give up the larger buffer
				u.data, u.consumed, u.keep = slices.Clone(u.data[u.consumed:]), 0, replayMax
			}
			u.data, u.consumed, u.partial = append(u.data[:0], u.data[u.consumed:]...), 0, true
		}
		u.data, u.err = append(u.data, chunk[:n]...), err
		more = err == nil && len(u.data)-u.consumed < chunkSize
		u.filling = more
		u.stall.set(!more && err == nil && !u.closed)
		u.mu.Unlock()
		u.changed.Broadcast()
	}
}

func (r *uploadReader) Read(b []byte) (int, error) {
	n, err := r.take(b)
	if n > 0 || err == io.EOF {
		r.sent(n, err == io.EOF)
	}
	return n, err
}

func (r *uploadReader) take(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.current == r {
		if r.consumed < len(r.data) || r.err != nil {
			n := copy(b, r.data[r.consumed:])
			if r.consumed += n; r.consumed < len(r.data) {
				return n, nil
			}
			if r.err == nil && !r.filling {
				r.filling = true
				r.stall.set(false)
				go r.fill()
			}
			return n, r.err
		}
		r.changed.Wait()
	}
	return 0, http.ErrBodyReadAfterClose
}

func (r *uploadReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == r {
		r.current = nil
		r.changed.Broadcast()
	}
	return nil
}
