package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/routing/internal/http1"
)

const (
	// watchAfter is the age of a request at which a goroutine begins to watch whether its client leaves.
	// Most requests end earlier.
	watchAfter = 50 * time.Millisecond
	// continueWithin is how long a request with "Expect: 100-continue" waits for the
	// backend's decision before the router asks the client for the body.
	continueWithin = time.Second
	// drainMax is the largest request body after which the client's connection is
	// reused even if the backend responds without reading it.
	drainMax = 256 << 10
)

var errBadBody = errors.New("the request's body is malformed or incomplete")

// http1Client serves the requests of one HTTP/1 connection. It implements responder for the current one.
type http1Client struct {
	*http1.Conn
	conn    *httpClientConn
	closing atomic.Bool // the current request is the last

	req      *request
	head     *http.Response // until it is sent
	length   int64          // framing of the response
	finished bool

	informing sync.Mutex // guards the next two fields, and is held while a 1xx response is written
	begun     bool
	continued bool

	mu        sync.Mutex // guards the fields below
	watcher   *time.Timer
	watchable bool          // the request has been read, and has not ended
	watching  chan struct{} // closed when watch has stopped reading; nil unless it has begun
}

// serveHTTP1 handles a client until its connection is closed.
func (v *httpClientConn) serveHTTP1(conn *http1.Conn) {
	c := &http1Client{Conn: conn, conn: v}
	defer context.AfterFunc(v.port.serving, func() { _ = v.Close() })()
	defer c.close()
	if c.awaitFirstRequest() {
		for c.serveRequest() {
			if c.endWatch(); c.AwaitRequest() != nil {
				break
			}
		}
	}
}

// close must be deferred. Like net/http's server, it keeps a panic from stopping the agent, which holds leases.
func (c *http1Client) close() {
	if fault := recover(); fault != nil {
		c.conn.port.p.cfg.Log.Error("internal error while serving an HTTP client", "err", fault, "stack", string(debug.Stack()))
	}
	_ = c.Close()
	c.conn.end(nil)
}

func (c *http1Client) awaitFirstRequest() bool {
	return c.SetReadDeadline(time.Now().Add(headerTimeout)) == nil && c.AwaitRequest() == nil && c.SetReadDeadline(time.Time{}) == nil
}

// serveRequest reports whether the connection can carry another request.
func (c *http1Client) serveRequest() bool {
	in, err := c.ReadRequest(headersMax, headerTimeout)
	r := &request{Request: in, ctx: c.conn.lifetime, conn: c.conn, client: c}
	c.informing.Lock()
	c.req, c.begun, c.continued, c.finished = r, false, false, false
	c.informing.Unlock()
	if err != nil {
		c.rejectInvalid(err)
		return false
	}
	r.serve()
	return c.endRequest()
}

func (c *http1Client) rejectInvalid(err error) {
	if invalid, ok := errors.AsType[*http1.RequestError](err); ok {
		c.conn.port.countRefusal("protocol")
		c.req.Request = &http.Request{Close: true}
		c.req.reject(invalid.Status, invalid.Problem)
		c.linger()
	}
}

func (c *http1Client) endRequest() (reusable bool) {
	r := c.req
	if !c.begun && errors.Is(context.Cause(c.conn.lifetime), errBadBody) {
		r.closeConn = true
		r.reject(http.StatusBadRequest, errBadBody.Error())
	}
	switch {
	case !c.finished && c.begun && c.length == http1.Unframed: // a truncated response must not look complete
		reset(c.conn.Conn)
	case !c.finished:
	case !c.closing.Load() && c.bodyUnread():
		_, err := io.Copy(io.Discard, r.upload.open(func(int, bool) {}))
		reusable = err == nil
	case !c.closing.Load():
		reusable = true
	case c.bodyUnread(), !r.Close && r.upgrade == "":
		c.linger()
	}
	c.informing.Lock()
	defer c.informing.Unlock()
	c.req, c.begun = nil, true
	return reusable
}

func (c *http1Client) bodyUnread() bool {
	return c.req.ContentLength != 0 && (c.req.upload == nil || c.req.upload.result() != io.EOF)
}

// linger lets a client that may still be sending read the response. Closing at once would reset the connection.
func (c *http1Client) linger() {
	closeWrite(c.Conn.Conn)
	if socket := c.conn.Conn; socket.SetReadDeadline(time.Now().Add(lateResponseWait)) == nil {
		_, _ = io.Copy(io.Discard, socket)
	}
}

func (c *http1Client) upload() *upload {
	r := c.req
	switch {
	case r.ContentLength == 0:
		c.beginWatch()
		return nil
	case r.ContentLength > 0 && r.ContentLength <= int64(c.Buffered()):
		data := make([]byte, r.ContentLength)
		_, _ = io.ReadFull(r.Body, data) // it is in the buffer
		c.beginWatch()
		return completeUpload(data)
	case r.Header["Expect"] != nil:
		time.AfterFunc(continueWithin, func() { c.inform(r, http.StatusContinue, nil) })
	}
	return newUpload(&http1Body{r.Body, c}, replayMax, nil)
}

// http1Body is the body of a request that is still arriving.
type http1Body struct {
	io.Reader
	client *http1Client
}

func (b *http1Body) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	if err == io.EOF {
		b.client.beginWatch()
	} else if err != nil {
		b.client.conn.end(errBadBody)
	}
	return n, err
}

// beginWatch hands the reading side of the connection to watch, until endWatch.
func (c *http1Client) beginWatch() {
	c.Release()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watchable = true; c.watcher == nil {
		c.watcher = time.AfterFunc(watchAfter, c.watch)
	} else {
		c.watcher.Reset(watchAfter)
	}
}

func (c *http1Client) watch() {
	c.mu.Lock()
	if !c.watchable {
		c.mu.Unlock()
		return
	}
	done := make(chan struct{})
	c.watchable, c.watching = false, done
	c.mu.Unlock()
	if c.Await() != nil {
		c.conn.end(errClientGone)
	}
	close(done)
}

// endWatch may wait for the client's next bytes.
func (c *http1Client) endWatch() {
	c.mu.Lock()
	done := c.watching
	c.watchable, c.watching = false, nil
	c.mu.Unlock()
	if done != nil {
		<-done
	}
}

func (c *http1Client) inform(r *request, status int, h http.Header) {
	c.informing.Lock()
	defer c.informing.Unlock()
	if c.begun || r != c.req || r.ProtoMinor == 0 || status == http.StatusContinue && c.continued {
		return
	}
	c.continued = c.continued || status == http.StatusContinue
	_, _ = c.Write(http1.AppendFields(http1.AppendStatusLine(nil, status), h, http1.Unframed)) // the next write fails too
}

func (c *http1Client) begin(res *http.Response) {
	c.informing.Lock()
	c.begun = true
	c.informing.Unlock()
	r := c.req
	closes := r.Close || r.closeConn || c.conn.port.quiescing.Load()
	switch c.head = res; {
	case !hasBody(r.Method, res.StatusCode):
		c.length = http1.Unframed
	case res.ContentLength >= 0 && len(res.Trailer) == 0:
		c.length = res.ContentLength
	case r.ProtoMinor > 0:
		c.length = http1.Chunked
	default:
		c.length, closes = http1.Unframed, true
	}
	if c.bodyUnread() && (r.upload == nil || r.ContentLength < 0 || r.ContentLength > drainMax || r.Header["Expect"] != nil) {
		closes = true // the rest of the body may never be read
	}
	if closes || res.StatusCode == http.StatusSwitchingProtocols {
		c.closing.Store(true)
	}
}

// appendPart appends data, after the head if that has not been sent.
func (c *http1Client) appendPart(b, data []byte) []byte {
	r, res := c.req, c.head
	withBody := hasBody(r.Method, r.status)
	if c.head = nil; res != nil {
		b = http1.AppendStatusLine(b, res.StatusCode)
		switch {
		case res.StatusCode == http.StatusSwitchingProtocols:
		case c.closing.Load():
			b = http1.AppendField(b, "Connection", "close")
		case r.ProtoMinor == 0:
			b = http1.AppendField(b, "Connection", "keep-alive")
		}
		if size := header(res.Header, "Content-Length"); size != "" && (r.Method == http.MethodHead || res.StatusCode == http.StatusNotModified) {
			b = http1.AppendField(b, "Content-Length", size)
		}
		b = http1.AppendFields(b, res.Header, c.length)
		if !r.http2 { // a stream may last for days
			r.Header, res.Header = nil, nil
		}
	}
	if !withBody {
		return b
	}
	return http1.AppendData(b, data, c.length)
}

func (c *http1Client) write(data []byte) error {
	_, err := writeWith(c.Conn.Conn, func(b []byte) []byte { return c.appendPart(b, data) })
	return err
}

func (c *http1Client) finish(data []byte, trailer http.Header) error {
	_, err := writeWith(c.Conn.Conn, func(b []byte) []byte { return http1.AppendEnd(c.appendPart(b, data), trailer, c.length) })
	c.finished = err == nil
	return err
}

func (c *http1Client) interrupt() {
	c.closing.Store(true)
	_ = c.SetWriteDeadline(time.Now().Add(lateResponseWait)) // fails only if it is closed
}
