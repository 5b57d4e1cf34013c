package proxy

import (
	"cmp"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/routing/internal/http1"
)

// closeRace is the time after a request within which the end of a reused connection may be that of an idle one.
const closeRace = time.Second

var outputs = sync.Pool{New: func() any { return new(make([]byte, 0, chunkSize+4096)) }}

// writeWith writes what fill appends to an empty buffer.
func writeWith(to io.Writer, fill func([]byte) []byte) (n int, err error) {
	buffer := outputs.Get().(*[]byte)
	defer outputs.Put(buffer)
	if b := fill(*buffer); len(b) > 0 {
		return to.Write(b)
	}
	return 0, nil
}

// bodyLength returns the framing of the request's body for HTTP/1.1.
func (r *request) bodyLength() int64 {
	data, whole := r.upload.whole()
	switch {
	case r.upload != nil && r.trailers != nil:
		return http1.Chunked
	case r.ContentLength > 0, r.ContentLength < 0 && (!whole || r.ProtoMajor == 1):
		return r.ContentLength
	case len(data) > 0, r.Header["Content-Length"] != nil, r.Method == http.MethodPost, r.Method == http.MethodPut, r.Method == http.MethodPatch:
		return int64(len(data))
	}
	return http1.Unframed
}

func (r *request) appendHead(b []byte, length int64) []byte {
	b = http1.AppendRequestLine(b, r.Method, r.target, cmp.Or(r.Host, string(r.rt.group)))
	if r.trailers != nil && length == http1.Chunked {
		b = http1.AppendField(b, "Trailer", strings.Join(r.trailers, ", "))
	}
	return http1.AppendFields(b, r.Header, length)
}

func (x *exchange) sendHTTP1() error {
	r, reused := x.req, x.http1 != nil
	if !reused {
		x.http1 = newBackendConn(x.link, r)
	}
	c := x.http1
	x.halt, x.reusable = c.halt, reused || r.safeToRepeat() || x.e.idle.trusted() // otherwise unused connections would pile up
	if !r.rt.join(x.ctx, x.link) {
		return net.ErrClosed
	}
	x.unwatch = r.conn.closeWith(x.ctx, c)
	sent, carried := time.Now(), x.writeRequest()
	err := x.e.idle.await(c)
	if err == nil {
		if err = x.readResponse(); err == nil && reused && x.res.Close && x.res.StatusCode < http.StatusBadRequest {
			x.e.idle.noteNotice()
		}
		if err != nil || !reused || x.res.StatusCode != http.StatusRequestTimeout || !r.safeToRepeat() || time.Since(sent) >= closeRace {
			return err
		}
		return errNotCarried // some servers announce the end of an idle connection with this status
	}
	if !reused || errors.Is(err, net.ErrClosed) {
		return err
	}
	x.e.idle.noteClosed()
	// A server that closes a connection without having read the request resets it.
	wasIdle := time.Since(sent) < closeRace || !errors.Is(err, io.EOF)
	if !carried || c.ClosedBefore(x.written.Load()) || wasIdle && r.safeToRepeat() {
		return errors.Join(errNotCarried, err)
	}
	return err
}

// writeRequest writes the head, and a small body with it. Any other body follows in the background. It
// returns false if nothing has left. Errors show in the response, which may explain them.
func (x *exchange) writeRequest() bool {
	r := x.req
	length := r.bodyLength()
	data, whole := r.upload.whole()
	if whole = whole && length != http1.Chunked && len(data) <= chunkSize; !whole {
		data = nil
	}
	n, err := writeWith(x.http1.Conn.Conn, func(b []byte) []byte { return append(r.appendHead(b, length), data...) })
	x.written.Store(int64(n))
	x.e.bytes.Add(uint64(n))
	if x.uploaded.Store(whole && err == nil); !whole && err == nil {
		x.body = r.upload.open(x.onUpload)
		go x.writeBody(length) // ends with the exchange
	}
	return n > 0
}

func (x *exchange) writeBody(length int64) {
	chunk := getChunk()
	defer putChunk(chunk)
	for {
		n, end := x.body.Read(chunk)
		if end != nil && end != io.EOF {
			x.halt()
			return
		}
		_, err := writeWith(x.http1.Conn.Conn, func(b []byte) []byte {
			if b = http1.AppendData(b, chunk[:n], length); end != nil {
				b = http1.AppendEnd(b, x.req.trailer(), length)
			}
			x.written.Add(int64(len(b)))
			return b
		})
		if err != nil || end != nil {
			x.uploaded.Store(err == nil)
			return
		}
	}
}

// readResponse reads the final head, and passes earlier ones to the client.
func (x *exchange) readResponse() error {
	for r := x.req; ; {
		res, err := x.http1.ReadResponse(r.Request)
		switch {
		case err != nil:
			return err
		case res.StatusCode >= http.StatusOK:
			x.res, x.reusable = res, x.reusable && r.leavesConnectionClean(res)
			return nil
		case res.StatusCode != http.StatusSwitchingProtocols:
			removeHopByHop(res.Header)
			r.client.inform(r, res.StatusCode, res.Header)
		case r.upgrade == "" || !strings.EqualFold(header(res.Header, "Upgrade"), r.upgrade) || r.upload.result() != io.EOF:
			return errors.New("the backend has switched to a protocol that the client did not ask for")
		default:
			x.res = res
			return nil
		}
		if err := x.http1.AwaitResponse(); err != nil {
			return err
		}
	}
}

// leavesConnectionClean reports whether another client may use the connection after res. It excludes the
// exchanges after which faulty servers leave bytes behind, which would become part of that client's message.
func (r *request) leavesConnectionClean(res *http.Response) bool {
	scheme, _, _ := strings.Cut(header(r.Header, "Authorization"), " ")
	switch {
	case res.Close, r.upgrade != "", r.Method == http.MethodConnect:
	case r.listen.ProxyProtocol != "" && r.Close: // no other client can use it
	case strings.EqualFold(scheme, "NTLM"), strings.EqualFold(scheme, "Negotiate"): // these authenticate the connection
	case r.upload != nil && (res.StatusCode >= http.StatusMultipleChoices || r.Method == http.MethodGet || r.Method == http.MethodHead): // perhaps unread
	case hasBody(r.Method, res.StatusCode):
		return true
	default: // a body that is announced may be sent after all
		return res.TransferEncoding == nil && cmp.Or(header(res.Header, "Content-Length"), "0") == "0"
	}
	return false
}
