package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall/api/forestall"
)

// readsUnlessStuck never reads the body of a request for /stuck, and sends an endless one for /endless.
func readsUnlessStuck(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/stuck":
		<-r.Context().Done()
	case "/endless":
		for err := error(nil); err == nil; {
			_, err = w.Write(make([]byte, 1<<16))
		}
	default:
		_, _ = io.Copy(io.Discard, r.Body)
	}
}

func post(ctx context.Context, c *http.Client, path string, body []byte) error {
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://router"+path, io.MultiReader(bytes.NewReader(body)))
	res, err := c.Do(req)
	if err == nil && (res.Body.Close() != nil || res.StatusCode != http.StatusOK) {
		return errors.New(res.Status)
	}
	return err
}

func TestStalledUploadsBlockNoOtherRequest(t *testing.T) {
	large := make([]byte, 2<<20)
	for _, stalled := range []int{1, 40} {
		synctest.Test(t, func(t *testing.T) {
			_, client := routeInMemory(t, Config{}, forestall.ProtocolHTTP2, readsUnlessStuck)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			noError(t, post(ctx, client, "/", large[:10]))
			for range stalled {
				go func() { _ = post(ctx, client, "/stuck", large) }()
				time.Sleep(100 * time.Millisecond)
			}
			if err := post(ctx, client, "/", large[:10_000]); err != nil {
				t.Errorf("beside %d stalled uploads: %v", stalled, err)
			}
		})
	}
}

func TestStalledStreamsOfAGroupAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, client := routeInMemory(t, Config{}, forestall.ProtocolHTTP2, readsUnlessStuck)
		p.stalled.Size = 5
		ctx, cancel := context.WithCancel(t.Context())
		for range 4 {
			go func() { _ = post(ctx, client, "/stuck", make([]byte, 2<<20)) }()
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://router/endless", nil)
			res, err := client.Do(req)
			noError(t, err)
			context.AfterFunc(ctx, func() { _ = res.Body.Close() })
			time.Sleep(5 * time.Second)
		}
		if e := counts(t, p, "a"); e.Open != 4 || e.Failed != 0 || statusOf(client, "/") != http.StatusOK {
			t.Errorf("%+v", e)
		}
		cancel()
		if time.Sleep(time.Second); p.stalled.Used() != 0 {
			t.Errorf("%d streams are still charged", p.stalled.Used())
		}
	})
}

func TestOneGroupCannotTakeAllConnections(t *testing.T) {
	for _, shared := range []bool{false, true} {
		p, addresses := run(t, Config{MaxConns: 10, DialTimeout: time.Minute}), map[string]string{}
		for _, name := range []string{"feed", "shop"} {
			r := routeOf(1, 0, end("a", at(newSite(t, name)), 100))
			if r.Group, r.Listen.Protocol = forestall.GroupID(name), forestall.ProtocolHTTP; shared {
				r.Listen.Hosts = []string{name}
			}
			addresses[name] = apply(t, p, r)
		}
		for range 9 {
			c, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addresses["feed"])
			if err == nil { // the reset can arrive early
				t.Cleanup(func() { _ = c.Close() })
				_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: feed\r\n\r\n")
				_, _ = c.Read(make([]byte, 1))
			}
		}
		if got, feed := sendAlone(t, addresses["shop"], "GET /"), p.Status()[0]; !strings.HasPrefix(got, "200") || feed.Limited != 1 {
			t.Errorf("shared %t: the other group got %q; %+v", shared, got, feed)
		}
	}
}

func TestResetOfACallIsNotReportedAsUnavailable(t *testing.T) {
	for _, early := range []bool{false, true} {
		backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if w.Header().Set("Content-Type", "application/grpc"); !early {
				w.(http.Flusher).Flush()
			}
			panic(http.ErrAbortHandler)
		}))
		backend.Config.Protocols = onlyHTTP(2)
		backend.Start()
		t.Cleanup(backend.Close)
		if _, err := invoke(t.Context(), channel(t, httpRouter(t, backend.Listener.Addr().String(), nil)), ""); status.Code(err) != codes.Internal {
			t.Errorf("early %t: %v", early, err)
		}
	}
}

func TestUnknownMethodIsTheFaultOfTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, client := routeInMemory(t, Config{}, forestall.ProtocolGRPC, slowCall{status: "12"}.serve)
		if callForASecond(t, client); counts(t, p, "a").Errors != 0 || counts(t, p, "a").Rejected != 1 {
			t.Errorf("%+v", counts(t, p, "a"))
		}
	})
}
