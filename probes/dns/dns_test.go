package dns

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/probes"
)

// serve starts a DNS server with the given handler, on one port for UDP and TCP.
func serve(t *testing.T, answer dns.HandlerFunc) string {
	t.Helper()
	addresses, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", addresses[0])
	if err != nil {
		t.Fatal(err)
	}
	p, err := net.ListenPacket("udp", addresses[0])
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []*dns.Server{{Listener: l, Handler: answer}, {PacketConn: p, Handler: answer}} {
		began, done := make(chan struct{}), make(chan struct{})
		s.NotifyStartedFunc = func() { close(began) }
		go func() { defer close(done); s.ActivateAndServe() }()
		<-began
		t.Cleanup(func() { s.Shutdown(); <-done })
	}
	return l.Addr().String()
}

func record(t *testing.T, text string) dns.RR {
	t.Helper()
	r, err := dns.NewRR(text)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestProbeChecksReturnedRecords(t *testing.T) {
	first := record(t, "shop.test. 30 IN A 192.0.2.2")
	second := record(t, "shop.test. 5 IN A 192.0.2.1")
	many := []dns.RR{}
	for i := range 200 {
		many = append(many, record(t, fmt.Sprintf("many.test. 30 IN A 192.0.2.%d", i)))
	}
	var lost atomic.Int32
	address := serve(t, func(w dns.ResponseWriter, q *dns.Msg) {
		r := new(dns.Msg).SetReply(q)
		switch q.Question[0].Name {
		case "shop.test.":
			if q.Question[0].Qtype == dns.TypeA {
				r.Answer = []dns.RR{first, second}
			}
		case "many.test.":
			r.Answer = many
			if w.LocalAddr().Network() == "udp" {
				r.Truncate(512)
			}
		case "lost.test.":
			if lost.Add(1) == 1 {
				return
			}
			r.Answer = []dns.RR{record(t, "lost.test. 30 IN A 192.0.2.1")}
		case "silent.test.":
			return
		case "other.test.":
			r.Question[0].Name = "another.test."
			r.Answer = []dns.RR{record(t, "other.test. 30 IN A 192.0.2.1")}
		default:
			r.Rcode = dns.RcodeNameError
		}
		w.WriteMsg(r)
	})
	for _, c := range []struct {
		name, kind, expect string
		timeout            time.Duration
		verdict            probes.Verdict
		reason             string
	}{
		{"shop.test", "", "answer == 192.0.2.1, 192.0.2.2", time.Minute, probes.Pass, "192.0.2.1, 192.0.2.2"},
		{"shop.test", "A", "answer == 192.0.2.1", time.Minute, probes.Fail, `answer is ⟦192.0.2.1, 192.0.2.2⟧`},
		{"shop.test", "A", "ttl <= 5", time.Minute, probes.Pass, ""},
		{"shop.test", "A", "ttl < 5", time.Minute, probes.Fail, `ttl is ⟦5⟧`},
		{"shop.test", "AAAA", "", time.Minute, probes.Fail, "no such record"},
		{"none.test", "A", "", time.Minute, probes.Fail, "NXDOMAIN"},
		{"many.test", "A", "answer contains 192.0.2.199", time.Minute, probes.Pass, ""},
		{"lost.test", "A", "", 1500 * time.Millisecond, probes.Pass, ""},
		{"silent.test", "A", "", 60 * time.Millisecond, probes.Fail, "no result within 60ms"},
		{"other.test", "A", "", time.Minute, probes.Fail, "does not match"},
	} {
		options := map[string]string{"name": c.name}
		if c.kind != "" {
			options["type"] = c.kind
		}
		spec := forestall.ProbeSpec{Options: options, Timeout: forestall.Duration(c.timeout)}
		if c.expect != "" {
			spec.Expect = []string{c.expect}
		}
		r := Probe(t.Context(), probes.Target{Address: address, Spec: spec})
		if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) {
			t.Errorf("%s %s, %s: %+v, want %s because %s", c.name, c.kind, c.expect, r, c.verdict, c.reason)
		}
	}
}

func FuzzReadRecords(f *testing.F) {
	for _, text := range []string{"a.test. 1 IN A 192.0.2.1", "a.test. 1 IN TXT \"x\" \"y\"", "a.test. 1 IN MX 10 b.test."} {
		r, err := dns.NewRR(text)
		if err != nil {
			f.Fatal(err)
		}
		b, err := (&dns.Msg{Answer: []dns.RR{r}}).Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := new(dns.Msg)
		if m.Unpack(b) != nil {
			return
		}
		for _, kind := range []uint16{dns.TypeA, dns.TypeTXT, dns.TypeMX, dns.TypeSOA} {
			if found, _ := read(m, kind); len(found) > len(m.Answer) {
				t.Fatalf("%d of %d records", len(found), len(m.Answer))
			}
		}
	})
}
