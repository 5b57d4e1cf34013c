package agent

import (
	"cmp"
	"fmt"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/certificates"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// tlsRouter is a router that terminates or originates TLS.
type tlsRouter interface {
	Certificates(*expiry.Files) []expiry.Certificate
}

func (a *Agent) newCertificates() *certificates.Inventory {
	return certificates.New(certificates.Config{
		File: a.dir.Path(expiry.RenewalsFile), Own: a.ownCertificates, Assignment: a.assignments.Current, Handshakes: a.prober.Handshakes,
		PermitFile: a.cfg.PermitFile, Log: a.log,
		DataDir: func(as assignment.Assigned) string {
			data, _ := drivers.Layout(a.dir.Resource(as.Resource.ID), as.Spec)
			return cmp.Or(a.watchers.DataDir(as.Resource.ID), data)
		},
	})
}

// ownCertificates returns the certificates of the agent's identity, configuration and routers.
func (a *Agent) ownCertificates(files *expiry.Files) []expiry.Certificate {
	all := []expiry.Certificate{a.keeper.Expiry(expiry.Node)}
	for _, c := range files.Of(expiry.Setting{Series: "certificate.workload", CertFile: tlsx.WorkloadIn(a.dir.Root()).PairFile()}) {
		c.Issued = true
		all = append(all, c)
	}
	all = append(all, files.Of(expiry.Setting{Series: "certificate.sentinel", CertFile: a.cfg.Sentinel.CertFile})...)
	for i, p := range a.cfg.Prometheus {
		all = append(all, files.Of(expiry.Setting{Series: fmt.Sprint("certificate.prometheus.", i), CertFile: p.CertFile, CAFile: p.CAFile})...)
	}
	for _, r := range a.router {
		if r, ok := r.(tlsRouter); ok {
			all = append(all, r.Certificates(files)...)
		}
	}
	return all
}
