package proxy

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
)

const grpcStatus = "Grpc-Status"

// isGRPC reports whether a message has the content type of gRPC. gRPC-Web is ordinary HTTP.
func isGRPC(h http.Header) bool {
	rest, found := strings.CutPrefix(h.Get("Content-Type"), "application/grpc")
	return found && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// statusCode returns the status of a call that has ended. A missing status is UNKNOWN.
func statusCode(res *http.Response) codes.Code {
	code, err := strconv.ParseUint(cmp.Or(res.Trailer.Get(grpcStatus), res.Header.Get(grpcStatus)), 10, 32)
	if err != nil {
		return codes.Unknown
	}
	return codes.Code(code)
}

// isServerError reports whether code is a definite failure of the server, like an HTTP status of 500.
func isServerError(code codes.Code) bool {
	switch code {
	case codes.Unknown, codes.Unimplemented, codes.Internal, codes.Unavailable, codes.DataLoss:
		return true
	default:
		return false
	}
}

// isTimeout reports whether the server ended a call for lack of time. A handler that is interrupted at the
// deadline often wraps that in another error.
func isTimeout(code codes.Code, atDeadline bool) bool {
	return code == codes.DeadlineExceeded || atDeadline && (code == codes.Canceled || isServerError(code))
}

var timeoutUnits = map[byte]time.Duration{'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond}

// pastDeadline reports whether a call that took the given time has used up its grpc-timeout. The client's
// clock started a little earlier.
func pastDeadline(request http.Header, took time.Duration) bool {
	value := request.Get("Grpc-Timeout")
	if value == "" {
		return false
	}
	n, err := strconv.Atoi(value[:len(value)-1])
	unit, known := timeoutUnits[value[len(value)-1]]
	return err == nil && known && float64(took) >= 0.8*float64(n)*float64(unit)
}

// setStatus ends a call. The message must be printable ASCII without a percent sign.
func setStatus(h http.Header, code codes.Code, message string) {
	h.Set(grpcStatus, strconv.Itoa(int(code)))
	h.Set("Grpc-Message", message)
}

// reject sends the router's own error, to a gRPC client as a status.
func reject(rw http.ResponseWriter, r *http.Request, status int, message string) {
	if r.ProtoMajor < 2 || !isGRPC(r.Header) {
		http.Error(rw, message, status)
		return
	}
	code := codes.Unavailable
	switch status {
	case http.StatusGatewayTimeout:
		code = codes.DeadlineExceeded
	case http.StatusNotFound:
		code = codes.Unimplemented
	}
	rw.Header().Set("Content-Type", "application/grpc")
	setStatus(rw.Header(), code, message)
	rw.WriteHeader(http.StatusOK)
}
