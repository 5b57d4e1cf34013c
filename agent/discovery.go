package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/spec/discovered"
)

const (
	// maxDiscoveries limits the concurrent discoveries, which can block on a hung file system.
	maxDiscoveries = 4
	// containersWithin leaves time to report the other workloads of a host whose engine hangs.
	containersWithin = 4 * time.Second
	// maxDiscoveredBytes keeps a result below the servers' message size limit.
	maxDiscoveredBytes = 900 << 10
)

// discover answers a task with forestall.VerbDiscover. It changes nothing, so it bypasses the task
// queues and the journal.
func (a *Agent) discover(t forestall.Task) {
	res := forestall.TaskResult{ID: t.ID, Done: true}
	defer a.discoveries.Add(-1)
	if a.discoveries.Add(1) > maxDiscoveries {
		res.Message = "earlier discoveries are still running; retry, and look for hung storage"
	} else if found, err := a.findWorkloads(t); err != nil {
		res.Message = err.Error()
	} else {
		res.OK, res.Workloads = true, string(found)
	}
	a.outbox.AddTask(res)
}

// findWorkloads searches with the driver of the task's spec, or the whole host if it has no spec.
func (a *Agent) findWorkloads(t forestall.Task) (text []byte, err error) {
	ctx, cancel := context.WithTimeout(netallow.With(context.Background(), a.cfg.Addresses()), t.Timeout.D())
	defer cancel()
	var found any
	var base forestall.GroupSpec
	var query discovered.Query
	if len(t.Spec) == 0 {
		found, err = a.searchHost(ctx)
	} else if json.Unmarshal(t.Spec, &query) == nil && query.Driver == discovered.InventoryDriver {
		found, err = a.describeHost(ctx, query)
	} else if err = json.Unmarshal(t.Spec, &base); err == nil {
		found, err = a.searchDriver(ctx, base)
	}
	if err != nil {
		return nil, err
	}
	if text, err = json.Marshal(found); len(text) > maxDiscoveredBytes {
		return nil, errors.New("the host has too many workloads to report; write their specs manually")
	}
	return text, err
}

func (a *Agent) searchDriver(ctx context.Context, base forestall.GroupSpec) ([]forestall.Workload, error) {
	d, can := a.parts.Drivers[base.Driver].(drivers.Discoverer)
	if !can {
		return nil, fmt.Errorf("this agent cannot discover workloads of driver %q; upgrade it", base.Driver)
	}
	if err := a.permit(base); err != nil {
		return nil, err
	}
	return d.Discover(ctx, a.cfg.Node, base, a.permit)
}

// permit checks a spec against the node's allow lists.
func (a *Agent) permit(spec forestall.GroupSpec) error {
	_, err := a.cfg.allowPolicy().Restrict(spec.WithDefaults())
	return err
}
