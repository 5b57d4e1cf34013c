package agent

import (
	"context"
	"errors"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
)

// containerRunner is implemented by the process driver.
type containerRunner interface {
	ResolveImage(context.Context, forestall.GroupSpec) (discovered.ImageState, error)
	FindContainers(context.Context) ([]discovered.Finding, error)
}

// resolveImage pulls the image of a spec. An error means that this node cannot run the spec.
func (a *Agent) resolveImage(ctx context.Context, spec forestall.GroupSpec) (discovered.ImageState, error) {
	d, can := a.parts.Drivers[spec.Driver].(containerRunner)
	if !can || spec.Process == nil {
		return discovered.ImageState{}, errors.New("this agent cannot run containers")
	}
	if err := a.permit(spec); err != nil {
		return discovered.ImageState{}, err
	}
	return d.ResolveImage(ctx, spec)
}

// imageObstacle returns why this node cannot run an image, or "". It does not call the engine.
func (a *Agent) imageObstacle(image string) string {
	spec := discovered.ImageQuery(image)
	if err := errors.Join(a.permit(spec), a.parts.Drivers[spec.Driver].Check(spec)); err != nil {
		return err.Error()
	}
	return ""
}

// searchContainers adds the host's containers to r.
func (a *Agent) searchContainers(ctx context.Context, r *discovered.Report) {
	d, can := a.parts.Drivers["process"].(containerRunner)
	if !can {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, containersWithin)
	defer cancel()
	found, err := d.FindContainers(ctx)
	if r.Findings = append(r.Findings, found...); err != nil {
		r.Warnings = append(r.Warnings, "containers were not searched: "+err.Error())
	}
}
