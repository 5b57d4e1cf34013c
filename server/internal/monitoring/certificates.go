package monitoring

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/install/diagnose"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/forecasts"
)

const certificatesEvery = 15 * time.Second

// GetServerCertificates returns the certificates of this server's identity and configuration.
func (s *Service) GetServerCertificates(ctx context.Context, _ *forestallpb.GetServerCertificatesRequest) (*forestallpb.GetServerCertificatesResponse, error) {
	scanned := s.checking.DoChan("certificates", func() (any, error) { // a hung file system blocks only one goroutine
		all := append(s.files.Of(s.TLSFiles...), s.Identity.Expiry(expiry.Server))
		if err := s.Renewals.Mark(all, time.Now()); err != nil {
			s.Log.Warn("cannot store which certificates have been renewed", "err", err)
		}
		return forecastwire.Certificates(all), nil
	})
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case r := <-scanned:
		return &forestallpb.GetServerCertificatesResponse{Report: r.Val.(*forestallpb.CertificateReport)}, nil
	}
}

// WatchCertificates keeps the certificates of the servers and CAs in to, during a leadership. A server that does not
// respond keeps its last result.
func (s *Service) WatchCertificates(ctx context.Context, to *atomic.Pointer[[]expiry.Certificate]) {
	defer to.Store(nil)
	to.Store(new(s.authorities()))
	var last map[forestall.ServerID][]expiry.Certificate
	for ok := true; ok; ok = backoff.Sleep(ctx, certificatesEvery) {
		next := map[forestall.ServerID][]expiry.Certificate{"": s.authorities()}
		for _, server := range s.Raft.Servers() {
			next[server.ID] = last[server.ID]
			if r, err := s.certificatesOf(ctx, server); err == nil {
				next[server.ID] = forecastwire.FromCertificates(string(server.ID), r.GetReport())
			}
		}
		last = next
		to.Store(new(slices.Concat(slices.Collect(maps.Values(next))...)))
	}
}

func (s *Service) certificatesOf(ctx context.Context, server consensus.Server) (*forestallpb.GetServerCertificatesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if server.ID == s.ID {
		return s.GetServerCertificates(ctx, nil)
	}
	conn, err := s.Peers.Conn(server.Address)
	if err != nil {
		return nil, err
	}
	return forestallpb.NewServerCertificatesClient(conn).GetServerCertificates(ctx, &forestallpb.GetServerCertificatesRequest{})
}

// authorities returns the CAs of this datacenter and of the others in its federation.
func (s *Service) authorities() []expiry.Certificate {
	state, all := s.Raft.State(), []expiry.Certificate{s.Identity.CAExpiry()}
	for _, d := range state.Federation().Datacenters {
		if d.Name != state.DatacenterName() {
			all = append(all, expiry.Certificate{Validity: expiry.OfBundle(expiry.Parse([]byte(d.CA))), Series: expiry.CA + "." + d.Name, Location: "the CA of datacenter " + d.Name})
		}
	}
	return slices.DeleteFunc(all, func(c expiry.Certificate) bool { return c.NotAfter.IsZero() })
}

// checkDates checks the certificates of the forecast list, except those that the checks of the ports cover.
func (c *clusterCheck) checkDates(now time.Time) {
	for _, d := range c.Fleet().Dates(forecasts.Query{All: true}, now) {
		subject, status := d.Owner(), diagnose.Warning
		if d.Group != "" {
			subject = "group " + d.Group + " on " + d.Node
		}
		if d.Expired(now) {
			status = diagnose.Failed
		}
		switch {
		case d.Series == expiry.Node, d.Series == expiry.Server:
		case d.Plan == "":
			c.report.Pass("certificates")
		default:
			c.report.Problem(status, "certificates", subject, d.Describe(now), strings.TrimPrefix(d.Plan, "alert only: "))
		}
	}
}
