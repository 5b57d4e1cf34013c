package bubble

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/server/port"
)

func TestApprovedCommandRenewsCertificateOfCrossSiteGroup(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		var commands atomic.Int32
		began := time.Now()
		s.east.cfg.AgentParts = func(_ *Agent, p *agent.Parts) {
			p.Remedy = func(context.Context, []string) (string, error) { commands.Add(1); return "", nil }
			probe := p.Probes["tcp"]
			p.Probes["tcp"] = func(ctx context.Context, target probes.Target) probes.Result {
				served := &x509.Certificate{NotBefore: began, NotAfter: began.AddDate(int(commands.Load()), 0, 2)}
				expiry.ObserverOf(ctx).Record(expiry.Handshake{Chain: []*x509.Certificate{served}})
				return probe(ctx, target)
			}
		}
		for _, a := range s.east.Agents {
			s.east.must(a.Stop())
			a.Start()
		}
		s.federate(true)
		spec := crossSite(0, "west.main")
		spec.Remedies = []forestall.RemedySpec{{Signal: "certificate", Command: []string{"renew"}}}
		spec.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Remedy: forestall.Approve}
		s.east.Apply(spec)
		var op forestall.Operation
		s.until(time.Minute, "the proposal", func() bool {
			g, _ := s.state().Group("db")
			op, _ = s.state().Operation(g.Operation)
			return op.Kind == forestall.Remedy
		})
		time.Sleep(20 * time.Second)
		if rows := forecastRows(s.east, s.east.API, &pb.ListForecastsRequest{Source: expiry.Source}); len(rows) != 1 || commands.Load() != 0 {
			t.Errorf("before the approval, %d commands ran, and the list has %q", commands.Load(), rows)
		}
		Call(s.east, s.east.API.ApproveOperation, &pb.ApproveOperationRequest{Id: string(op.ID), Reason: "test"})
		s.until(time.Minute, "the result", func() bool {
			g, _ := s.state().Group("db")
			return len(g.Remedies) == 1 && g.Remedies[0].Result == forestall.RemedyCured
		})
	})
}

// A database's user can read its node's workload key.
func TestWorkloadKeyIsNoAgentAndNoServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{OneServer: true})
		file := tlsx.WorkloadIn(c.path("east-1")).PairFile()
		var pair tls.Certificate
		c.Until(time.Minute, "the workload certificate", func() (ok bool) {
			var err error
			pair, err = tls.LoadX509KeyPair(file, file)
			return err == nil
		})
		for _, protocol := range []string{"h2", tlsx.GRPCProtocol, port.RaftProtocol} {
			raw, err := c.Net.Host("database").Dial(c.Servers[0].cfg.Listen, time.Second)
			c.must(err)
			conn := tls.Client(raw, &tls.Config{
				InsecureSkipVerify: true, NextProtos: []string{protocol},
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
			})
			c.must(conn.SetDeadline(time.Now().Add(time.Second)))
			if _, err := conn.Read(make([]byte, 1)); !strings.Contains(fmt.Sprint(err), "remote error: tls") {
				t.Errorf("%s: the server accepts the certificate: %v", protocol, err)
			}
			_ = conn.Close()
		}

		operator, err := tlsx.Load(c.path("trust", "operator"), c.log.logger("operator", nil))
		c.must(err)
		for role, config := range map[string]*tls.Config{"server": operator.ClientConfig("h2"), "agent": operator.AgentConfig("east-1", tlsx.KeyID(pair.Leaf), "h2")} {
			near, far := net.Pipe()
			go func() {
				_ = tls.Server(far, &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}}).Handshake()
				_ = far.Close()
			}()
			c.must(near.SetDeadline(time.Now().Add(time.Second)))
			if err := tls.Client(near, config).Handshake(); err == nil {
				t.Errorf("a client takes the database for the %s", role)
			}
			_ = near.Close()
		}
	})
}
