package agent

import (
	"context"
	"errors"
	"io/fs"
	"net"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/listeners"
	"github.com/forestall/forestall/internal/spec/discovered"
)

// unitChecker is implemented by the systemd driver.
type unitChecker interface {
	CheckUnit(ctx context.Context, name string) error
}

// searchHost finds the workloads of every type.
func (a *Agent) searchHost(ctx context.Context) (discovered.Report, error) {
	r, err := a.searchListeners(ctx)
	if err != nil {
		return r, err
	}
	a.searchContainers(ctx, &r)
	domains, err := a.searchDriver(ctx, discovered.DomainQuery())
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // most hosts have no libvirt socket
		r.Warnings = append(r.Warnings, "libvirt domains were not searched: "+err.Error())
	}
	for _, w := range domains {
		r.Findings = append(r.Findings, discovered.FromDomain(w))
	}
	return r, nil
}

// searchListeners finds the databases and units, and marks those that the allow lists exclude.
func (a *Agent) searchListeners(ctx context.Context) (discovered.Report, error) {
	units, onHost := a.parts.Drivers[discovered.Unit].(unitChecker)
	if !onHost { // a simulated agent must not report the machine's processes
		return discovered.Report{}, errors.New("this agent has no systemd driver")
	}
	self, lookupErr := net.DefaultResolver.LookupNetIP(ctx, "ip", a.cfg.Address)
	for i, ip := range self {
		self[i] = ip.Unmap()
	}
	r, err := listeners.Find(self)
	if err != nil {
		return r, err
	}
	if lookupErr != nil {
		r.Warnings = append(r.Warnings, "cannot resolve the node's address: "+lookupErr.Error())
	}
	for i := range r.Findings {
		f := &r.Findings[i]
		f.Node = a.self()
		if err := a.permit(discovered.Spec("discovered", *f)); err != nil {
			f.Skipped = err.Error()
		} else if f.Type == discovered.Unit {
			if err := units.CheckUnit(ctx, f.Name); err != nil {
				f.Unusable = err.Error()
			}
		}
	}
	return r, nil
}

func (a *Agent) self() forestall.Node { return forestall.Node{ID: a.cfg.Node, Address: a.cfg.Address} }
