package capacity

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// adoptWithin is how long a new leader looks for a host whose creation was interrupted.
	adoptWithin = 15 * time.Second
	// visibleWithin is how long a provider may omit an existing host from its list.
	visibleWithin = 5 * time.Minute
	// createWithin limits the wait for a throttled provider before the next rule is tried.
	createWithin = 2 * time.Minute
	// keepDestroyed is how long a destroyed host's record is kept. If the provider lists its
	// machine in that time, the machine is recognised and destroyed.
	keepDestroyed = 24 * time.Hour
	// warnBlocked is how long an alert about a failed creation lasts without another attempt.
	warnBlocked = 30 * time.Minute
)

func hostsIn(s fsm.State, e forestall.EnvironmentID) []fsm.Host {
	return slices.DeleteFunc(s.Hosts(), func(h fsm.Host) bool { return h.Environment != e })
}

func (c *Controller) manageHosts(ctx context.Context) {
	c.forget()
	var elastic []forestall.Environment
	for e := range c.State().Environments() {
		if e.Provider == nil {
			continue
		}
		elastic = append(elastic, e)
		hosts := hostsIn(c.State(), e.ID)
		c.refresh(ctx, e, hosts)
		for _, h := range hosts {
			c.advance(ctx, e, h)
		}
		c.findOrphans(ctx, e)
		ledger, _ := c.State().Ledger(e.ID)
		for _, size := range e.Provider.Sizes {
			if b := ledger.Blocked[size.Name]; c.now.Sub(b.At) < warnBlocked {
				c.warn(providerFailing, string(e.ID), "size %s is unavailable in %s: %s", size.Name, e.ID, b.Reason)
			}
		}
	}
	if len(elastic) > 0 && !c.recovering() {
		c.scale(ctx, elastic)
	}
}

func (c *Controller) recovering() bool { return len(c.State().Recovering()) > 0 }

func (c *Controller) connected(id forestall.NodeID) bool { return c.view().Nodes[id].Connected }

func (c *Controller) move(ctx context.Context, h fsm.Host, to fsm.HostState, reason string, with ...fsm.Command) bool {
	h.State, h.Reason = to, reason
	return c.commit(ctx, append(with, fsm.PutHost{Host: h})...)
}

// abandon destroys a host that did not become usable. It blocks the size for a while, which
// makes the planner try the next size or rule.
func (c *Controller) abandon(ctx context.Context, h fsm.Host, reason string) {
	l := c.ledger(h.Environment)
	b := l.Blocked[h.Size.Name]
	if !b.Active(c.now) {
		b.Failures++
	}
	b.At, b.Reason = c.now, reason
	l.Blocked[h.Size.Name] = b
	c.move(ctx, h, fsm.HostDestroying, reason, fsm.PutLedger{Ledger: l})
}

// observation combines a host's record with the provider's listing and the leader's state.
type observation struct {
	fsm.Host
	env     forestall.Environment
	site    *providerState
	memory  *hostState
	machine provider.Machine
	// listed and absent tell whether the provider lists the host. Both are false until a listing
	// has been fetched since the host's last state change.
	listed, absent bool
}

func (o observation) missingFor(d time.Duration) bool {
	return o.absent && o.site.listedAt.Sub(o.memory.missingSince) >= d
}

func (c *Controller) observe(e forestall.Environment, h fsm.Host) observation {
	o := observation{Host: h, env: e, site: c.sites[e.ID], memory: c.memory(h)}
	if !o.site.listedAt.Before(o.memory.since) {
		o.machine, o.listed = o.site.find(h)
		o.absent = !o.listed
	}
	if !o.absent {
		o.memory.missingSince = time.Time{}
	} else if o.memory.missingSince.IsZero() {
		o.memory.missingSince = o.site.listedAt
	}
	return o
}

// advance takes the next step in the lifecycle of h.
func (c *Controller) advance(ctx context.Context, e forestall.Environment, h fsm.Host) {
	o := c.observe(e, h)
	if o.memory.retry.failures >= 3 {
		c.warn(providerFailing, string(e.ID), "%s", o.memory.failure)
	}
	switch {
	case h.Released():
		c.advanceReleased(ctx, o)
	case h.Instance == "" && o.machine.Instance != "":
		h.Instance = o.machine.Instance
		c.commit(ctx, fsm.PutHost{Host: h})
	case h.Unverified:
		c.verify(ctx, o)
	case h.State == fsm.HostRequested:
		c.launch(ctx, o)
	case h.Pending():
		c.advancePending(ctx, o)
	case h.State == fsm.HostStopping, h.State == fsm.HostStopped:
		c.advanceStopped(ctx, o)
	default:
		c.advanceRunning(ctx, o)
	}
}

// launch creates a host: it commits the intent and a join token, and then calls the provider.
// It waits until listing the provider's machines works, because the new host could not be
// found otherwise.
func (c *Controller) launch(ctx context.Context, o observation) {
	switch late := c.now.Sub(o.memory.since) > createWithin; {
	case o.site.listErr != nil && (late || o.site.list.failures >= 3 && !provider.IsThrottled(o.site.listErr)):
		c.abandon(ctx, o.Host, "cannot list hosts: "+message(o.site.listErr, ""))
		return
	case o.site.listErr != nil, o.site.listedAt.IsZero(), !c.mayCall(o.Host):
		return
	}
	secret, err := tlsx.NewToken(o.TokenID(), c.CA())
	if err != nil {
		c.abandon(ctx, o.Host, "cannot create a join token: "+err.Error())
		return
	}
	token := forestall.JoinToken{
		ID: secret.ID, Hash: secret.Hash(), Role: tlsx.RoleAgent, Environment: o.Environment,
		CreatedBy: fsm.ActorLeader, ExpiresAt: c.now.Add(createWithin + 2*o.env.Provider.JoinWithin()),
	}
	if c.move(ctx, o.Host, fsm.HostCreating, o.Reason, fsm.PutToken{Token: token}) {
		o.State = fsm.HostCreating
		c.memory(o.Host).token = secret.String()
		c.startAction(ctx, o.env, o.Host, provider.Create)
	}
}

func (c *Controller) advancePending(ctx context.Context, o observation) {
	waited := c.now.Sub(o.Since)
	switch {
	case c.connected(o.ID):
		l := c.ledger(o.Environment)
		if delete(l.Blocked, o.Size.Name); o.State == fsm.HostStarting {
			l.Start = average(l.Start, waited)
		} else {
			l.Boot = average(l.Boot, c.now.Sub(o.CreatedAt))
		}
		c.move(ctx, o.Host, fsm.HostRunning, o.Reason, fsm.PutLedger{Ledger: l})
	case o.memory.busy:
	case o.memory.failure != "" && waited > createWithin:
		c.abandon(ctx, o.Host, o.memory.failure)
	case o.memory.token != "":
		c.startAction(ctx, o.env, o.Host, provider.Create)
	case waited > o.env.Provider.JoinWithin():
		c.abandon(ctx, o.Host, fmt.Sprintf("host %s did not join within %s; check its image, provider.setup and its route to the servers", o.ID, o.env.Provider.JoinWithin()))
	case o.State == fsm.HostStarting && (o.memory.done.IsZero() || o.machine.Stopped):
		c.startAction(ctx, o.env, o.Host, provider.Start)
	case o.State != fsm.HostCreating:
	case o.listed:
		c.move(ctx, o.Host, fsm.HostBooting, o.Reason)
	case o.missingFor(adoptWithin): // a second create call could make a duplicate
		c.move(ctx, o.Host, fsm.HostDestroying, "its creation was interrupted by a leader change")
	}
}

func (c *Controller) advanceStopped(ctx context.Context, o observation) {
	switch {
	case o.memory.busy:
	case o.missingFor(visibleWithin):
		c.move(ctx, o.Host, fsm.HostDestroying, "the provider no longer lists it")
	case o.State == fsm.HostStopped:
		if o.listed && !o.machine.Stopped {
			c.move(ctx, o.Host, fsm.HostRunning, "it was started outside Forestall")
		}
	case o.machine.Stopped && !c.connected(o.ID):
		c.move(ctx, o.Host, fsm.HostStopped, o.Reason)
	case c.now.Sub(o.Since) > callTimeout:
		c.move(ctx, o.Host, fsm.HostDestroying, "it did not stop")
	default:
		c.startAction(ctx, o.env, o.Host, provider.Stop)
	}
}

func (c *Controller) advanceRunning(ctx context.Context, o observation) {
	switch exists := o.listed || c.connected(o.ID); {
	case o.State == fsm.HostLost && exists:
		c.move(ctx, o.Host, fsm.HostRunning, "it has reappeared")
	case o.State == fsm.HostLost:
		c.clearLost(ctx, o.Host)
	case !exists && o.missingFor(visibleWithin):
		c.move(ctx, o.Host, fsm.HostLost, "the provider no longer lists it")
	case o.Kept != "" && len(c.State().ResourcesOn(o.ID)) == 0:
		c.warnKept(o.Host, o.Kept)
	}
}

func (c *Controller) warnKept(h fsm.Host, why string) {
	c.warn(hostOrphaned, string(h.ID), "host %s costs %s per hour and may hold data: %s; if it is not needed, run forestall host destroy %[1]s --accept-data-loss", h.ID, h.HourlyCost(), why)
}

// clearLost releases a lost host if it held only standbys of groups that are healthy elsewhere.
func (c *Controller) clearLost(ctx context.Context, h fsm.Host) {
	s := c.State()
	resources := s.ResourcesOn(h.ID)
	needed := slices.ContainsFunc(resources, func(r forestall.Resource) bool {
		healthy := slices.ContainsFunc(s.ResourcesOf(r.Group), func(m forestall.Resource) bool { return m.IsActive() && m.Health == forestall.Healthy })
		return !fsm.Reserve(r) || r.Claim != "" || !healthy
	})
	if needed || h.Kept != "" || len(resources) == 0 && s.HostUsers()[h.ID] != "" {
		c.warn(hostLost, string(h.ID), "the provider no longer lists host %s, which was in use; if it is gone, run forestall node remove %[1]s and forestall host destroy %[1]s --accept-data-loss", h.ID)
		return
	}
	if len(resources) > 0 && !c.commit(ctx, fsm.DeleteNode{ID: h.ID, Gone: true}) {
		return
	}
	h, _ = c.State().Host(h.ID)
	h.Kept = ""
	c.move(ctx, h, fsm.HostDestroying, h.Reason)
}

func (c *Controller) advanceReleased(ctx context.Context, o observation) {
	switch {
	case o.memory.busy:
	case o.State == fsm.HostDestroying && o.absent && !o.memory.done.IsZero() && o.site.listedAt.After(o.memory.done):
		c.move(ctx, o.Host, fsm.HostDestroyed, o.Reason)
	case o.State == fsm.HostDestroying:
		if c.startAction(ctx, o.env, o.Host, provider.Destroy); c.now.Sub(o.Since) > callTimeout {
			c.warn(providerFailing, string(o.Environment), "host %s still exists %s after it was released", o.ID, callTimeout)
		}
	case o.listed:
		c.move(ctx, o.Host, fsm.HostDestroying, "it appeared after it had been released")
	case o.absent && c.now.Sub(o.Since) > keepDestroyed:
		c.commit(ctx, fsm.PutHost{Host: o.Host, Forget: true})
	}
}

const missedRecovery = "it did not report its resources when the cluster state was recovered"

// verify resumes managing a provider host after a cluster recovery, once the host's agent has
// reconnected.
func (c *Controller) verify(ctx context.Context, o observation) {
	h := o.Host
	node, joined := c.State().Node(h.ID)
	switch {
	case c.recovering(), node.Recovery == forestall.NodeAwaited:
	case h.Kept == "" && (!joined || node.Recovery == forestall.NodeExcluded):
		h.Kept = missedRecovery
		c.commit(ctx, fsm.PutHost{Host: h})
	case c.connected(h.ID):
		h.Unverified = false
		c.move(ctx, h, fsm.HostRunning, h.Reason)
	default:
		c.warnKept(h, cmp.Or(h.Kept, "its agent is not connected"))
	}
}

// findOrphans handles tagged machines without a record. Every host is recorded before it is
// created, so these come from a lost state or were created outside this cluster. They are
// never destroyed.
func (c *Controller) findOrphans(ctx context.Context, e forestall.Environment) {
	for _, m := range c.sites[e.ID].machines {
		h, recorded := c.State().Host(m.Host)
		node, _ := c.State().Node(m.Host)
		size, sized := e.Provider.Size(m.Size)
		switch {
		case recorded && isMachineOf(h, m):
		case !recorded && sized && node.Environment == e.ID:
			h = fsm.Host{ID: m.Host, Environment: e.ID, Size: size, Instance: m.Instance, Unverified: true}
			if !c.recovering() {
				h.Kept = "the cluster has no record of its creation"
			}
			c.move(ctx, h, fsm.HostRunning, "found at the provider")
		default:
			name := cmp.Or(m.Instance, string(m.Host))
			c.warn(hostOrphaned, name, "machine %s in %s is tagged as host %s of this cluster, which has no record of creating it; delete it or its tags at the provider", name, e.ID, m.Host)
		}
	}
}
