package prober

import (
	"context"
	"slices"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/probes"
)

// Handshake is the latest TLS handshake of one probe with one resource.
type Handshake struct {
	expiry.Handshake
	Resource forestall.ResourceID
	// Probe has no name if it only fetches the certificate that routers get from the resource.
	Probe forestall.ProbeSpec
}

// Handshakes returns the latest handshake of each probe that uses TLS.
func (pr *Prober) Handshakes() (all []Handshake) {
	for observer, value := range pr.observed.Range {
		if last := observer.(*expiry.Observer).Last(); last != nil {
			h := value.(Handshake)
			h.Handshake = *last
			all = append(all, h)
		}
	}
	return all
}

// FailOnExpiry sets the resources whose probes fail if their certificate has expired. The leader lists
// those that a restart or a move may help. The other probes continue, so that they detect other faults.
func (pr *Prober) FailOnExpiry(resources []string) { pr.failOnExpiry.Store(&resources) }

// observe returns a context under which the handshakes of j are recorded.
func (pr *Prober) observe(ctx context.Context, j job) (context.Context, *expiry.Observer) {
	resource := string(j.Resource)
	o := &expiry.Observer{Changed: pr.cfg.CertificateChanged, Tolerate: func() bool {
		failing := pr.failOnExpiry.Load()
		return failing == nil || !slices.Contains(*failing, resource)
	}}
	pr.observed.Store(o, Handshake{Resource: j.Resource, Probe: j.Probe})
	return expiry.Observe(ctx, o), o
}

// noteExpiry exports the expiry of a verified chain, and adds a tolerated one to the result's reason.
func (pr *Prober) noteExpiry(j job, last *expiry.Handshake, result *probes.Result) {
	ends := result.Ends
	if last != nil && ends.IsZero() {
		ends = last.Verified.NotAfter
	}
	if ends.IsZero() {
		return
	}
	pr.certExpiry.WithLabelValues(string(j.Group), string(j.Resource), j.Probe.Name).Set(float64(ends.Unix()))
	if result.Verdict == probes.Pass && time.Now().After(ends) {
		result.Reason += ", but the certificate has expired"
	}
}

// backendProbe returns a probe that fetches the certificate of a local instance to which routers connect
// with TLS, unless another probe does. A database's own probe always does.
func backendProbe(as assignment.Assigned) (_ forestall.ProbeSpec, needed bool) {
	l := as.Spec.Listen
	if !as.Own || l == nil || as.Spec.RoutesToRedisTLS() || l.BackendTLS == "" || l.BackendTLS == forestall.BackendTLSDisable || l.Protocol == forestall.ProtocolPostgres {
		return forestall.ProbeSpec{}, false
	}
	others := slices.Concat(probes.Select(as.Spec, as.Resource, true), probes.Select(as.Spec, as.Resource, false))
	covered := slices.ContainsFunc(others, func(p forestall.ProbeSpec) bool {
		return (p.Type == "tls" || p.Options["tls"] != "") && p.Options["port"] == ""
	})
	return forestall.ProbeSpec{
		Type: "tls", Options: map[string]string{"tls": "any"}, Interval: forestall.Duration(10 * time.Second), Timeout: forestall.Duration(2 * time.Second),
	}, len(others) > 0 && !covered
}
