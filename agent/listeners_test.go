package agent

import (
	"bufio"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/internal/net/netlimit"
)

func FuzzMetricsRequests(f *testing.F) {
	f.Add("GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text;version=;q=x\r\nAccept-Encoding: gzip;q=9\r\n\r\n")
	f.Add("POST /healthz/../%00 HTTP/1.0\r\n\r\n")
	a := &Agent{parts: Parts{Metrics: prometheus.NewRegistry()}}
	a.assignments = storeOf(&assignment.Assignment{})
	f.Fuzz(func(t *testing.T, text string) {
		r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(text)))
		if err != nil {
			return
		}
		a.sampled.Store(time.Now().Add(time.Hour).UnixNano())
		w := httptest.NewRecorder()
		if netlimit.Server(a.status()).Handler.ServeHTTP(w, r); w.Code >= 500 {
			t.Errorf("status %d: %s", w.Code, w.Body)
		}
	})
}
