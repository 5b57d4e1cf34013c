package proxy

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/listeners"
)

func onlyHTTP(major int) *http.Protocols {
	var p http.Protocols
	p.SetHTTP1(major == 1)
	p.SetUnencryptedHTTP2(major == 2)
	return &p
}

func TestClientsAndBackendsMayUseDifferentVersions(t *testing.T) {
	for major, protocol := range map[int]string{1: forestall.ProtocolHTTP, 2: forestall.ProtocolHTTP2} {
		backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			w.Header().Set("Trailer", "Sum")
			_, _ = fmt.Fprint(w, r.RequestURI, string(body), r.Trailer.Get("Sum"))
			w.Header().Set("Sum", " out")
		}))
		backend.Config.Protocols = onlyHTTP(major)
		backend.Start()
		t.Cleanup(backend.Close)
		r := routeOf(1, time.Minute, end("a", backend.Listener.Addr().String(), 100))
		r.Listen.Protocol = protocol
		address := apply(t, run(t, Config{}), r)
		for _, client := range []int{1, 2} {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+"//a%2Fb?c;d", io.MultiReader(strings.NewReader(" body ")))
			noError(t, err)
			req.Trailer = http.Header{"Sum": {"in"}}
			res, err := (&http.Transport{Protocols: onlyHTTP(client)}).RoundTrip(req)
			noError(t, err)
			body, err := io.ReadAll(res.Body)
			if got := string(body) + strings.TrimSpace(res.Trailer.Get("Sum")); got != "//a%2Fb?c;d body inout" || res.Body.Close() != nil {
				t.Errorf("HTTP/%d to HTTP/%d: %q, %v", client, major, got, err)
			}
		}
	}
}

// awaitFrame reads frames until one has type F.
func awaitFrame[F http2.Frame](f *http2.Framer) (found F, err error) {
	for ok := false; !ok && err == nil; {
		var frame http2.Frame
		frame, err = f.ReadFrame()
		found, ok = frame.(F)
	}
	return found, err
}

func TestCallIsSentAgainOnlyIfTheBackendDidNotProcessIt(t *testing.T) {
	for name, c := range map[string]struct {
		reject func(f *http2.Framer) error
		want   string
	}{
		"GOAWAY":         {func(f *http2.Framer) error { return f.WriteGoAway(0, http2.ErrCodeNo, nil) }, "bx"},
		"REFUSED_STREAM": {func(f *http2.Framer) error { return f.WriteRSTStream(1, http2.ErrCodeRefusedStream) }, "bx"},
		"INTERNAL_ERROR": {func(f *http2.Framer) error { return f.WriteRSTStream(1, http2.ErrCodeInternal) }, ""},
	} {
		first := serve(t, "a", func(conn *net.TCPConn) {
			f := http2.NewFramer(conn, conn)
			if _, err := io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface))); err != nil || f.WriteSettings() != nil {
				return
			}
			if _, err := awaitFrame[*http2.DataFrame](f); err == nil && c.reject(f) == nil {
				_, _ = io.Copy(io.Discard, conn)
			}
		})
		r := rpcRoute(forestall.ProtocolGRPC, &rpcBackend{Endpoint: end("a", first.address(), 100)}, serveRPC(t, "b"))
		if got, err := invoke(t.Context(), channel(t, apply(t, run(t, Config{DialTimeout: time.Minute}), r)), "x"); got != c.want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

// publicListener hides that it listens on loopback.
type publicListener struct{ net.Listener }

func (l publicListener) Addr() net.Addr { return &net.UnixAddr{Name: l.Listener.Addr().String()} }

func TestQuiesceSendsGoAwayAndLetsStreamsFinish(t *testing.T) {
	p := run(t, Config{Listen: func(address string) (net.Listener, error) {
		l, err := listeners.TCP(address)
		return publicListener{l}, err
	}})
	address := apply(t, p, rpcRoute(forestall.ProtocolHTTP, serveRPC(t, "a")))
	stream := openStream(t, channel(t, address))
	idle, _ := dialRouter(t, address)
	_, err := io.WriteString(idle, http2.ClientPreface)
	noError(t, err)
	f := http2.NewFramer(idle, idle)
	noError(t, f.WriteSettings())
	_, err = awaitFrame[*http2.SettingsFrame](f)
	noError(t, err)
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if left := p.Quiesce(over); left != 1 {
		t.Errorf("%d streams are left", left)
	}
	_, err = awaitFrame[*http2.GoAwayFrame](f)
	noError(t, err)
	noError(t, converse(stream, "more"))
}
