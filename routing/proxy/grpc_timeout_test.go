package proxy

import (
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// callForASecond makes a gRPC call with a deadline, and ignores the result.
func callForASecond(t *testing.T, c *http.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://router/stock.Stock/Get", nil)
	noError(t, err)
	req.Header = http.Header{"Content-Type": {"application/grpc"}, "Grpc-Timeout": {"1S"}}
	if res, err := c.Do(req); err == nil {
		_, _ = io.Copy(io.Discard, res.Body)
		_ = res.Body.Close()
	}
}

// slowCall sends its headers and message at once, and its status later.
type slowCall struct {
	headers bool
	message string
	after   time.Duration
	status  string
}

func (c slowCall) serve(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	key := grpcStatus
	if c.headers {
		key = http.TrailerPrefix + key
		_, _ = io.WriteString(w, c.message)
		w.(http.Flusher).Flush()
	}
	select {
	case <-time.After(c.after):
		w.Header().Set(key, c.status)
	case <-r.Context().Done():
	}
}

func TestTimeoutOfACallIsNoServerError(t *testing.T) {
	type outcome struct{ served, failed, errors uint64 }
	const deadline = 999 * time.Millisecond // as the backend sees it
	for name, c := range map[string]struct {
		backend slowCall
		want    outcome
	}{
		"no response":                       {slowCall{after: time.Hour}, outcome{failed: 1}},
		"only headers":                      {slowCall{headers: true, after: time.Hour}, outcome{failed: 1}},
		"DEADLINE_EXCEEDED":                 {slowCall{after: deadline, status: "4"}, outcome{failed: 1}},
		"early DEADLINE_EXCEEDED":           {slowCall{status: "4"}, outcome{failed: 1}},
		"CANCELLED at the deadline":         {slowCall{after: deadline, status: "1"}, outcome{failed: 1}},
		"UNKNOWN at the deadline":           {slowCall{after: deadline, status: "2"}, outcome{failed: 1}},
		"early UNKNOWN":                     {slowCall{status: "2"}, outcome{errors: 1}},
		"OK at the deadline":                {slowCall{after: deadline, status: "0"}, outcome{served: 1}},
		"stream that times out early":       {slowCall{headers: true, message: "x", status: "4"}, outcome{failed: 1}},
		"stream that the client times out":  {slowCall{headers: true, message: "x", after: time.Hour}, outcome{served: 1}},
		"stream that the backend times out": {slowCall{headers: true, message: "x", after: deadline, status: "4"}, outcome{served: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, client := routeInMemory(t, Config{}, forestall.ProtocolGRPC, c.backend.serve)
				callForASecond(t, client)
				synctest.Wait()
				if e := counts(t, p, "a"); (outcome{e.Served, e.Failed, e.Errors}) != c.want {
					t.Errorf("got %+v, want %+v", outcome{e.Served, e.Failed, e.Errors}, c.want)
				}
			})
		})
	}
}

func TestEndpointWhoseCallsTimeOutLosesItsWeight(t *testing.T) {
	for _, bad := range []slowCall{{after: time.Hour}, {status: "4"}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := Config{Advise: func(forestall.Route) routing.Advice { return routing.Advice{Adapts: true} }}
			p, client := routeInMemory(t, cfg, forestall.ProtocolGRPC, slowCall{status: "0"}.serve, bad.serve)
			for range 200 {
				go callForASecond(t, client)
				time.Sleep(10 * time.Millisecond)
			}
			time.Sleep(time.Second)
			if e := counts(t, p, "b"); e.Lost < 90 {
				t.Errorf("%+v: %+v", bad, e)
			}
		})
	}
}
