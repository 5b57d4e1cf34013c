package proxy

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/forestall/forestall/api/forestall"
)

func scrape(t *testing.T, from prometheus.Gatherer) string {
	families, err := from.Gather()
	noError(t, err)
	var text strings.Builder
	for _, family := range families {
		_, err := expfmt.MetricFamilyToText(&text, family)
		noError(t, err)
	}
	return text.String()
}

func TestMetricsCountResponsesByResultAndLatency(t *testing.T) {
	for _, protocol := range []string{forestall.ProtocolHTTP, forestall.ProtocolHTTP2} {
		synctest.Test(t, func(t *testing.T) {
			registry := prometheus.NewPedanticRegistry()
			_, client := routeInMemory(t, Config{Metrics: registry}, protocol, func(w http.ResponseWriter, r *http.Request) {
				switch time.Sleep(3 * time.Millisecond); r.URL.Path {
				case "/slow":
					time.Sleep(time.Hour)
				case "/missing":
					w.WriteHeader(http.StatusNotFound)
				case "/error":
					w.WriteHeader(http.StatusInternalServerError)
				case "/crash":
					panic(http.ErrAbortHandler)
				}
			})
			if got := scrape(t, registry); strings.Contains(got, "forestall_router_response") {
				t.Errorf("an unused route has series:\n%s", got)
			}
			for _, path := range []string{"/", "/", "/slow", "/missing", "/error", "/crash"} {
				statusOf(client, path)
			}
			got := scrape(t, registry)
			for _, want := range []string{
				`responses_total{group="shop",resource="a",result="ok"} 4`,
				`responses_total{group="shop",resource="a",result="error"} 3`, // the crash is retried
				`response_seconds_bucket{group="shop",resource="a",le="0.002"} 0`,
				`response_seconds_bucket{group="shop",resource="a",le="0.004"} 4`,
				`response_seconds_bucket{group="shop",resource="a",le="1.024"} 4`,
				`response_seconds_bucket{group="shop",resource="a",le="+Inf"} 5`,
				`response_seconds_sum{group="shop",resource="a"} 3600.015`,
			} {
				if !strings.Contains(got, "forestall_router_"+want+"\n") {
					t.Fatalf("%s: no %s in:\n%s", protocol, want, got)
				}
			}
		})
	}
}
