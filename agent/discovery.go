package agent

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/net/netallow"
)

const (
	// maxDiscoveries limits the concurrent discoveries, which can block on a hung file system.
	maxDiscoveries = 4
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

func (a *Agent) findWorkloads(t forestall.Task) ([]byte, error) {
	var base forestall.GroupSpec
	if err := json.Unmarshal(t.Spec, &base); err != nil {
		return nil, err
	}
	d, can := a.parts.Drivers[base.Driver].(drivers.Discoverer)
	if !can {
		return nil, fmt.Errorf("this agent cannot discover workloads of driver %q; upgrade it", base.Driver)
	}
	permit := func(spec forestall.GroupSpec) error {
		_, err := a.cfg.allowPolicy().Restrict(spec.WithDefaults())
		return err
	}
	if err := permit(base); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(netallow.With(context.Background(), a.cfg.Addresses()), t.Timeout.D())
	defer cancel()
	found, err := d.Discover(ctx, a.cfg.Node, base, permit)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(found)
	if len(text) > maxDiscoveredBytes {
		return nil, fmt.Errorf("%d workloads are too many to report; write their specs manually", len(found))
	}
	return text, err
}
