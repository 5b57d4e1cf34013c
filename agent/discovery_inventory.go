package agent

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/listeners"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/probes"
)

// unitDescriber is implemented by the systemd driver.
type unitDescriber interface {
	DescribeUnit(ctx context.Context, name string) (discovered.UnitState, error)
}

// describeHost reports what the host offers to a new group.
func (a *Agent) describeHost(ctx context.Context, q discovered.Query) (inv discovered.Inventory, err error) {
	if q.IssuedTLS != nil {
		if obstacle := a.checkIssuedTLS(ctx, *q.IssuedTLS); obstacle != nil {
			inv.TLSObstacle = obstacle.Error()
		}
	}
	if q.Review != nil {
		inv.Reviewed, err = a.review(ctx, *q.Review)
	}
	if q.IssuedTLS != nil || q.Review != nil {
		return inv, err
	}
	if q.Pull != nil {
		inv.Image, err = a.resolveImage(ctx, *q.Pull)
		return inv, err
	}
	units, onHost := a.parts.Drivers[discovered.Unit].(unitDescriber)
	if !onHost {
		return inv, errors.New("this agent has no systemd driver")
	}
	r, err := a.searchListeners(ctx)
	if err != nil {
		return inv, err
	}
	if inv.Findings = r.Findings; q.Image != "" {
		inv.Engine = new(a.imageObstacle(q.Image))
	}
	for _, file := range discovered.CatalogFiles() {
		if _, err := os.Stat(file); err == nil {
			inv.Files = append(inv.Files, file)
		}
	}
	bound, err := procset.Listeners()
	for _, address := range bound {
		inv.Ports = append(inv.Ports, int(address.Port()))
	}
	if err != nil || q.Unit == "" {
		return inv, err
	}
	if inv.Unit, err = units.DescribeUnit(ctx, q.Unit); listeners.BelongsToHost(inv.Unit.Name) {
		inv.Unit.Unusable = q.Unit + " belongs to the host, so it cannot move to another one"
	} else if denied := a.permit(discovered.Spec("discovered", discovered.Finding{Type: discovered.Unit, Name: q.Unit, Node: a.self()})); denied != nil {
		inv.Unit = discovered.UnitState{Installed: inv.Unit.Installed, Running: inv.Unit.Running, Unusable: denied.Error()}
	} else if inv.Unit.Running {
		inv.Unit.HTTP = a.speaksHTTP(ctx, q, inv.Findings)
	}
	return inv, err
}

// tlsChecker is a driver whose servers can use the node's workload certificate.
type tlsChecker interface {
	// CheckIssuedTLS also checks the group's servers that already run on the given ports.
	CheckIssuedTLS(ctx context.Context, node forestall.NodeID, host string, spec forestall.GroupSpec, running []int) error
}

func (a *Agent) checkIssuedTLS(ctx context.Context, spec forestall.GroupSpec) error {
	driver, can := a.parts.Drivers[spec.Driver].(tlsChecker)
	if spec = spec.WithDefaults(); !can || spec.Validate() != nil || a.permit(spec) != nil {
		return nil // the group cannot run here
	}
	var running []int
	for _, as := range a.assignments.Current().Own() {
		_, text, _ := net.SplitHostPort(as.Resource.Address)
		if port, err := strconv.Atoi(text); err == nil && as.Resource.Group == spec.ID && len(probes.Select(as.Spec, as.Resource, true)) > 0 {
			running = append(running, port)
		}
	}
	return driver.CheckIssuedTLS(ctx, a.cfg.Node, a.cfg.Address, spec, running)
}

// speaksHTTP reports whether the queried unit passes discovered.HangProbe in half of a probe's timeout. A slower
// response would cause false failures.
func (a *Agent) speaksHTTP(ctx context.Context, q discovered.Query, findings []discovered.Finding) bool {
	for _, f := range findings {
		if f.Node, f.Port = a.self(), cmp.Or(q.Port, f.Port); f.Name == q.Unit && !f.Database() && slices.Contains(f.Ports, f.Port) {
			spec := discovered.HangProbe()
			spec.Timeout = forestall.Duration(500 * time.Millisecond)
			probe := a.parts.Probes[spec.Type]
			return probe != nil && probe(ctx, probes.Target{Address: f.Address(), Spec: spec}).Verdict == probes.Pass
		}
	}
	return false
}
