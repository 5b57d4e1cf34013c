package bubble

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server"
)

// metric sums a server's counters whose line begins with prefix.
func metric(c *Cluster, s *Server, prefix string) float64 {
	c.t.Helper()
	keeper, err := tlsx.Load(c.path("trust", "operator"), c.log.logger("operator", nil))
	c.must(err)
	host := c.Net.Host("operator")
	transport := &http.Transport{
		TLSClientConfig: keeper.ClientConfig("http/1.1"), DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, a string) (net.Conn, error) { return host.DialContext(ctx, "mem", a) },
	}
	res, err := (&http.Client{Transport: transport, Timeout: callTimeout}).Get("https://" + s.cfg.Listen + "/metrics")
	c.must(err)
	text, err := io.ReadAll(res.Body)
	c.must(errors.Join(err, res.Body.Close()))
	sum := 0.0
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); strings.HasPrefix(line, prefix) {
			v, err := strconv.ParseFloat(fields[len(fields)-1], 64)
			c.must(err)
			sum += v
		}
	}
	return sum
}

// fakeAgent is a scripted AgentLink client with a real node's certificate.
type fakeAgent struct {
	c      *Cluster
	stream forestallpb.AgentLink_ConnectClient
	seq    uint64
	off    time.Duration // the agent's clock offset
}

// connectFakeAgent stops an agent and connects to the leader with its identity. change, if not
// nil, modifies the Hello message.
func connectFakeAgent(c *Cluster, a *Agent, change func(*forestallpb.Hello)) *fakeAgent {
	c.t.Helper()
	c.must(a.Stop())
	keeper, err := tlsx.Load(a.Config.DataDir+"/tls", c.log.logger("stranger", nil))
	c.must(err)
	link, err := client.Dial(client.Config{Addresses: []string{c.Leader().cfg.Listen}, TLS: keeper.ClientConfig("h2"), Options: c.dialing(string(a.Node))})
	c.must(err)
	c.t.Cleanup(func() { _ = link.Close() })
	n, _ := c.State().Node(a.Node)
	h := &forestallpb.Hello{Node: string(a.Node), Cluster: c.cfg.Name, InstanceId: n.InstanceID}
	if change != nil {
		change(h)
	}
	s := &fakeAgent{c: c}
	s.stream, err = link.Agent.Connect(c.t.Context())
	c.must(err)
	c.must(s.stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Hello{Hello: h}}))
	return s
}

// report sends one report and waits for its acknowledgement.
func (s *fakeAgent) report(r *forestallpb.Report) {
	s.c.t.Helper()
	s.seq++
	r.Seq, r.At = s.seq, convert.Time(time.Now().Add(s.off))
	s.c.must(s.stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Report{Report: r}}))
	for {
		m, err := s.stream.Recv()
		s.c.must(err)
		if a := m.GetAck(); a.GetSeq() == s.seq {
			if a.GetTerm() != s.c.Leader().term.Load() {
				s.c.t.Errorf("acknowledged in term %d, the leader's is %d", a.GetTerm(), s.c.Leader().term.Load())
			}
			return
		}
	}
}

func TestAgentWithMismatchedIdentityIsRejected(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*forestallpb.Hello)
		want   string
	}{
		{"another cluster's", func(h *forestallpb.Hello) { h.Cluster = "other" }, `belongs to cluster "other"`},
		{"another data directory", func(h *forestallpb.Hello) { h.InstanceId = "i9" }, "another data directory"},
		{"another node's name", func(h *forestallpb.Hello) { h.Node = "west-2" }, "the certificate was issued to \"west-1\""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := Up(t, Config{})
				s := connectFakeAgent(c, c.On("west-1"), tt.change)
				_, err := s.stream.Recv()
				if !errors.Is(err, forestall.ErrPermissionDenied) || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("got %v, want a refusal with %q", err, tt.want)
				}
				if n := c.Connected(); n != 3 {
					t.Errorf("%d agents are connected, want 3", n)
				}
			})
		})
	}
}

func TestAgentRejectsForeignDataDirectoryAndToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		thief := c.Agent("west-9", "")
		c.must(c.On("west-1").Stop())
		thief.Config.DataDir = c.On("west-1").Config.DataDir
		thief.Start()
		if err := thief.Wait(); err == nil || !strings.Contains(err.Error(), "belongs to node west-1") {
			t.Errorf("started on another node's directory: %v", err)
		}

		dir := t.TempDir() + "/trust"
		c.must(server.InitTrust(dir, "other", []string{"x1"}))
		ca, err := tlsx.LoadCA(dir + "/x1")
		c.must(err)
		foreign, err := tlsx.NewToken("abc", ca.CertificatePEM())
		c.must(err)
		lost := c.Agent("west-8", foreign.String())
		lost.Start()
		time.Sleep(20 * time.Second)
		if _, ok := c.State().Node("west-8"); ok {
			t.Error("it joined with a token of another cluster")
		}
		if log := c.log.String(); !strings.Contains(log, "the token is from another cluster") {
			t.Error("its log does not name the problem")
		}
		if err := lost.Stop(); err == nil {
			t.Error("an agent that never joined ended without an error")
		}
	})
}

func TestInvalidAndUnauthorizedEvidenceIsIgnored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		first := placed(c, spec("shop"))
		r, _ := c.State().Resource(first)
		owner := c.On(r.Node)
		other := c.On("west-1")
		own, foreign := connectFakeAgent(c, owner, nil), connectFakeAgent(c, other, nil)
		leader := c.Leader()
		refused := metric(c, leader, "forestall_evidence_refused_total")
		before := len(c.State().OperationsOf("shop"))

		say := func(signal string, value float64, at time.Time, hard bool) *forestallpb.Evidence {
			return convert.Evidence(forestall.Evidence{
				Resource: first, Signal: signal, Value: value, Hard: hard, Cause: forestall.CauseHost, At: at, TTL: forestall.Duration(5 * time.Second),
				ToLimit: &forestall.Forecast{Median: 1, Lower: 1, Upper: 1, Horizon: 60, Probability: min(1, math.Abs(value))},
			})
		}
		seen := func(running string, at time.Time) *forestallpb.Observed {
			return convert.Observed(forestall.Observed{Resource: first, Running: running, Ready: running == "yes", Address: r.Address, At: at})
		}
		const rounds = 20
		for range rounds {
			now := time.Now().UTC()
			well := say("probe.work", 0, now, false)
			well.ToLimit = nil
			own.report(&forestallpb.Report{
				Evidence: []*forestallpb.Evidence{
					well,
					say("memory.forecast", math.NaN(), now, false),
					say("memory.forecast", math.Inf(1), now, false),
					say("disk.forecast", 7, now, false),
					say("errors.rate", 1, now.Add(time.Hour), false), // in the future, even by the agent's own clock
					say("latency.forecast", 1, now.Add(-time.Hour), false),
				},
				Observed: []*forestallpb.Observed{seen("yes", now), seen("no", now.Add(time.Hour)), seen("perhaps", now)},
			})
			foreign.report(&forestallpb.Report{
				Evidence: []*forestallpb.Evidence{say("memory.forecast", 1, now, false), say("probe.work", 1, now, true), say("process.gone", 1, now, true)},
				Observed: []*forestallpb.Observed{seen("no", now)},
			})
			time.Sleep(time.Second)
		}
		if now, _ := c.State().Resource(first); now.Health != forestall.Healthy {
			t.Errorf("its health became %s: %s", now.Health, now.Reason)
		}
		if n := len(c.State().OperationsOf("shop")); n != before {
			t.Errorf("%d operations were started:%s", n-before, c.describe())
		}
		// In each round the leader rejects six invalid items from the resource's own node, and all
		// four items from the other node. The evidence that is merely old is accepted and has no
		// effect.
		if got, want := metric(c, leader, "forestall_evidence_refused_total")-refused, float64(rounds*(6+4)); got != want {
			t.Errorf("%v refusals are counted, want %v", got, want)
		}
		if got := Call(c, c.API.GetResource, &forestallpb.GetResourceRequest{Id: string(first)}); got.GetScore().GetPercent() > 1 {
			t.Errorf("its score is %v: %v", got.GetScore().GetPercent(), got.GetScore().GetWhy())
		}
		if fmt.Sprint(c.Leader().ID) != fmt.Sprint(leader.ID) {
			t.Error("the leader changed meanwhile, so the counts are invalid")
		}
	})
}
