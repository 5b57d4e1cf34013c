package http1

import (
	"net/http"
	"slices"
	"strconv"

	"golang.org/x/net/http/httpguts"
)

// Lengths of a body, other than a number of bytes.
const (
	Chunked  = -1
	Unframed = -2 // there is no body, or it ends with the connection
)

// AppendRequestLine appends the first line and the Host header.
func AppendRequestLine(b []byte, method, target, host string) []byte {
	b = append(append(append(append(b, method...), ' '), target...), " HTTP/1.1\r\n"...)
	return AppendField(b, "Host", host)
}

// AppendStatusLine appends the first line of a response.
func AppendStatusLine(b []byte, status int) []byte {
	b = append(strconv.AppendInt(append(b, "HTTP/1.1 "...), int64(status), 10), ' ')
	return append(append(b, http.StatusText(status)...), "\r\n"...)
}

// AppendField appends one header.
func AppendField(b []byte, name, value string) []byte {
	return append(append(append(append(b, name...), ": "...), value...), "\r\n"...)
}

// AppendFields ends a head or a trailer with the valid fields of h. The framing follows from length alone,
// so the recipient finds the end of the message where the router puts it.
func AppendFields(b []byte, h http.Header, length int64) []byte {
	names := make([]string, 0, 32)
	for name := range h {
		if name != "Content-Length" && name != "Transfer-Encoding" && httpguts.ValidHeaderFieldName(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		for _, value := range h[name] {
			b = AppendField(b, name, value)
		}
	}
	if length == Chunked {
		b = AppendField(b, "Transfer-Encoding", "chunked")
	} else if length >= 0 {
		b = append(strconv.AppendInt(append(b, "Content-Length: "...), length, 10), "\r\n"...)
	}
	return append(b, "\r\n"...)
}

// AppendData appends a part of a body of the given length.
func AppendData(b, data []byte, length int64) []byte {
	if length != Chunked || len(data) == 0 {
		return append(b, data...)
	}
	b = append(strconv.AppendInt(b, int64(len(data)), 16), "\r\n"...)
	return append(append(b, data...), "\r\n"...)
}

// AppendEnd ends a body of the given length. Only a chunked one has a trailer.
func AppendEnd(b []byte, trailer http.Header, length int64) []byte {
	if length != Chunked {
		return b
	}
	return AppendFields(append(b, "0\r\n"...), trailer, Unframed)
}
