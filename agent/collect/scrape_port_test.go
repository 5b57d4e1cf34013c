package collect

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestScrapeUsesMetricsPortAndScheme(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "depth 3\n") }))
	defer server.Close()
	metrics := forestall.MetricsSpec{
		Path: "/metrics", Scheme: "https", Port: server.Listener.Addr().(*net.TCPAddr).Port, Limits: []forestall.MetricLimit{{Metric: "depth", Limit: 9}},
	}
	serving, _ := connect(t, "127.0.0.1", 0)
	c, pids := New(Config{Address: "127.0.0.1"}), []int{os.Getpid()}
	defer c.Close()
	sampleUntil(t, c, []Target{
		{Resource: "service", PIDs: pids, Address: serving.String(), Spec: forestall.GroupSpec{Metrics: metrics, Listen: &forestall.ListenSpec{ProxyProtocol: "v2"}}},
		{Resource: "worker", PIDs: pids, Spec: forestall.GroupSpec{Metrics: metrics, Kind: forestall.Service, Process: &forestall.ProcessSpec{}}},
	}, func(b []Batch) bool { return values(b[1])["app.depth"] == 3 && values(b[2])["app.depth"] == 3 })
}

func TestScrapeVerifiesTheCertificate(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	spec := forestall.GroupSpec{Metrics: forestall.MetricsSpec{Path: "/metrics", Scheme: "https", TLS: "verify"}}
	err := newScraper(spec, server.Listener.Addr().String()).fetch(t.Context())
	if !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("got %v", err)
	}
}
