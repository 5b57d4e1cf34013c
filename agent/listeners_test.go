package agent

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/netlimit"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// FuzzPeerRequests checks that no call succeeds without a certificate, and that a member
// gets a lease only for its own group and a bounded time.
func FuzzPeerRequests(f *testing.F) {
	f.Add([]byte("\x0a\x02db\x10\x07\x1a\x02\x08\x04\x20\x01"))
	f.Add([]byte("\x0a\x02db\x1a\x0a\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f\x20\x01"))
	f.Add([]byte("\x0a\x04shop\x1a\x02\x08\x04\x20\x01"))
	id := tlsx.Identity{Cluster: "prod", Role: tlsx.RoleAgent, Name: "e1"}
	ca, caErr := tlsx.NewCA(id.Cluster)
	key, request, requestErr := tlsx.NewRequest(id)
	chain, issueErr := ca.Issue(request, id, nil, nil, time.Hour)
	pair, err := tls.X509KeyPair(chain, key)
	if err := errors.Join(caErr, requestErr, issueErr, err); err != nil {
		f.Fatal(err)
	}
	member := &peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{pair.Leaf}}}}}
	a := &Agent{log: slog.New(slog.DiscardHandler), node: identity.Node{Cluster: id.Cluster}}
	a.assignments = storeOf(&assignment.Assignment{Members: map[forestall.GroupID][]lease.Member{"db": {{Node: "e1", Key: tlsx.KeyID(pair.Leaf)}}}})
	f.Fuzz(func(t *testing.T, data []byte) {
		p := &peers{a: a, guard: &word{}}
		decode := func(m any) error { return proto.Unmarshal(data, m.(proto.Message)) }
		for _, method := range forestallpb.AgentPeer_ServiceDesc.Methods {
			if _, err := method.Handler(p, t.Context(), decode, nil); err == nil {
				t.Errorf("%s succeeded without a certificate", method.MethodName)
			}
		}
		if r := new(forestallpb.PromiseRequest); decode(r) == nil {
			_, err := p.Promise(peer.NewContext(t.Context(), member), r)
			if ttl := r.GetTtl().AsDuration(); (err == nil) != (r.GetGroup() == "db" && ttl > 0 && ttl <= longestLease && r.GetRound() != 0) {
				t.Errorf("%v: %v", r, err)
			}
		}
	})
}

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
