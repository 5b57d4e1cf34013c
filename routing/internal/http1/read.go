package http1

import (
	"bytes"
	"errors"
	"net/http"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
)

const maxResponseHead = 1 << 20

var errHeadTooLarge = errors.New("the headers are too large")

// RequestError is an invalid request, and the status with which to reject it.
type RequestError struct {
	Status  int
	Problem string
}

func (e *RequestError) Error() string { return e.Problem }

// AwaitRequest is like Await, but skips the empty lines that some clients send after a body.
func (c *Conn) AwaitRequest() error {
	for skipped := 0; ; skipped++ {
		if err := c.Await(); err != nil {
			return err
		}
		if b, _ := c.in.ReadByte(); b != '\r' && b != '\n' || skipped == 4 {
			return c.in.UnreadByte()
		}
	}
}

// ReadRequest reads the head of a request after AwaitRequest. It must fit in about maxHead bytes, and be
// complete within the given time. The body must not be closed, because that would read all of it.
func (c *Conn) ReadRequest(maxHead int, within time.Duration) (*http.Request, error) {
	start, _ := c.in.Peek(c.in.Buffered())
	emptyHost := bytes.Contains(start, []byte("\nHost: \r\n")) || bytes.Contains(start, []byte("\nHost:\r\n"))
	c.inHead, c.headLeft, c.headWithin = true, maxHead-len(start), within
	r, err := http.ReadRequest(&c.in)
	if c.inHead = false; c.headWithin == 0 && err == nil {
		err = c.SetReadDeadline(time.Time{})
	}
	switch {
	case errors.Is(c.err, errHeadTooLarge):
		return nil, &RequestError{http.StatusRequestHeaderFieldsTooLarge, errHeadTooLarge.Error()}
	case err != nil && c.err != nil:
		return nil, c.err
	case err != nil:
		return nil, &RequestError{http.StatusBadRequest, "the request is malformed"}
	case r.ProtoMajor != 1:
		return nil, &RequestError{http.StatusHTTPVersionNotSupported, "use HTTP/1.1 or HTTP/2"}
	case r.Host == "" && r.ProtoMinor > 0 && !emptyHost:
		return nil, &RequestError{http.StatusBadRequest, "the request has no Host header"}
	}
	return r, nil
}

// Valid reports whether a parsed request of any HTTP version has only one meaning as HTTP/1.1. The parsers
// have checked the header values.
func Valid(r *http.Request) bool {
	for name := range r.Header {
		if !httpguts.ValidHeaderFieldName(name) {
			return false
		}
	}
	return httpguts.ValidHeaderFieldName(r.Method) && httpguts.ValidHostHeader(r.Host) &&
		!strings.ContainsFunc(r.RequestURI, func(c rune) bool { return c <= ' ' })
}

// AwaitResponse is like Await, for the first byte of a response.
func (c *Conn) AwaitResponse() error {
	c.inResponse = false
	err := c.Await()
	c.inResponse = true
	return err
}

// ReadResponse reads the head of a response, which may be informational, after AwaitResponse. The body
// must not be closed.
func (c *Conn) ReadResponse(to *http.Request) (*http.Response, error) {
	c.inHead, c.headLeft = true, maxResponseHead
	res, err := http.ReadResponse(&c.in, to)
	if c.inHead = false; err == nil && res.StatusCode < http.StatusContinue {
		return nil, errors.New("the response has an invalid status")
	}
	return res, err
}
