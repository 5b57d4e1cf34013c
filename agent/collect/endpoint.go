//go:build linux

package collect

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/net/proxyproto"
)

const maxHeaderBytes = 16 << 10

// endpoint gets one URL repeatedly over a persistent connection. It avoids http.Transport, which
// passes each request through two more goroutines. It does not follow redirects or ask for compression.
type endpoint struct {
	url   string
	proxy string // version of the PROXY protocol, or ""
	// verify is true if the certificate of an https endpoint must be valid.
	verify bool

	request *http.Request
	conn    net.Conn // nil while disconnected
	limited io.LimitedReader
	buf     *bufio.ReadWriter
}

// metricsEndpoint returns the metrics endpoint of the instance at address.
func metricsEndpoint(spec *forestall.GroupSpec, address string) endpoint {
	at := spec.MetricsAddress(address)
	e := endpoint{url: cmp.Or(spec.Metrics.Scheme, "http") + "://" + at + spec.Metrics.Path, verify: spec.Metrics.TLS == "verify"}
	if at == address { // only the serving port is behind the router
		e.proxy = spec.ProxyProtocol()
	}
	return e
}

// get passes the body of a response with status 200 to read, which must consume it or fail.
func (e *endpoint) get(ctx context.Context, read func(io.Reader) error) (err error) {
	if e.request == nil {
		if e.request, err = http.NewRequest(http.MethodGet, e.url, nil); err != nil {
			return err
		}
		e.request.Header.Set("Accept", "text/plain;version=0.0.4")
	}
	if e.conn != nil {
		if responded, err := e.exchange(ctx, read); responded || ctx.Err() != nil {
			return err
		} // the server has closed the idle connection
	}
	if err := e.connect(ctx); err != nil {
		return err
	}
	_, err = e.exchange(ctx, read)
	return err
}

func (e *endpoint) connect(ctx context.Context) error {
	u := e.request.URL
	conn, err := netallow.Dial(ctx, net.Dialer{}, "tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])))
	if err == nil {
		err = proxyproto.Send(conn, e.proxy, proxyproto.Header{})
	}
	if err != nil {
		return err
	}
	if u.Scheme == "https" {
		conn = tls.Client(conn, &tls.Config{MinVersion: tls.VersionTLS12, ServerName: u.Hostname(), InsecureSkipVerify: !e.verify})
	}
	e.conn, e.limited.R = conn, conn
	e.buf = bufio.NewReadWriter(bufio.NewReader(&e.limited), bufio.NewWriterSize(conn, 512))
	return nil
}

// exchange sends one request, and closes the connection unless it can carry another.
func (e *endpoint) exchange(ctx context.Context, read func(io.Reader) error) (responded bool, err error) {
	conn := e.conn
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	resp, err := e.send()
	responded = err == nil && resp.StatusCode != http.StatusRequestTimeout // some servers send it on an idle connection
	switch {
	case err != nil:
	case resp.StatusCode != http.StatusOK:
		err = fmt.Errorf("HTTP status %s", resp.Status)
	default:
		e.limited.N = math.MaxInt64
		err = read(resp.Body)
	}
	if !stop() || err != nil || resp.Close || e.buf.Reader.Buffered() > 0 {
		e.close()
	}
	if err != nil {
		return responded, cmp.Or(ctx.Err(), err)
	}
	return true, nil
}

// send writes the request and reads the header of the final response.
func (e *endpoint) send() (*http.Response, error) {
	if err := cmp.Or(e.request.Write(e.buf.Writer), e.buf.Flush()); err != nil {
		return nil, err
	}
	for e.limited.N = maxHeaderBytes; ; {
		resp, err := http.ReadResponse(e.buf.Reader, e.request)
		if err != nil && e.limited.N == 0 {
			return nil, fmt.Errorf("the response header exceeds %d KiB", maxHeaderBytes>>10)
		}
		if err != nil || resp.StatusCode >= http.StatusOK {
			return resp, err
		}
	}
}

func (e *endpoint) close() {
	if e.conn != nil {
		e.conn.Close()
		e.conn = nil
	}
}
