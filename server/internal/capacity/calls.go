package capacity

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/server/fsm"
)

const (
	maxCalls    = 8 // concurrent host actions per environment
	listBusy    = 3 * time.Second
	listQuiet   = 30 * time.Second
	listTimeout = time.Minute
	callTimeout = 10 * time.Minute
	// repeatAfter is the delay before repeating a provider call that succeeded but did not
	// change the host's state.
	repeatAfter = 30 * time.Second
	maxMessage  = 400 // characters of a provider's error
)

// retry is the back-off state of a provider call. The delay grows from 1 to 32 seconds.
type retry struct {
	failures int
	until    time.Time
}

func (r *retry) failed(now time.Time) {
	r.until = now.Add(time.Second << min(r.failures, 5))
	r.failures++
}

// providerState is the leader's in-memory state of one environment's provider.
type providerState struct {
	revision uint64 // revision of the environment
	machines []provider.Machine
	listedAt time.Time // start of the last complete listing
	listing  bool
	listErr  error
	list     retry
	throttle retry
	calls    int
}

// hostState is the leader's in-memory state of one host. It is reset when the host's
// replicated state changes.
type hostState struct {
	state        fsm.HostState
	since        time.Time // when this leader first saw the state
	busy         bool
	retry        retry
	failure      string
	done         time.Time // when the state's action first succeeded
	token        string    // set while it is certain that the host has not been created
	missingSince time.Time
	idleSince    time.Time
}

func (c *Controller) memory(h fsm.Host) *hostState {
	m := entry(c.hosts, h.ID)
	if m.state != h.State {
		*m = hostState{state: h.State, since: c.now, busy: m.busy}
	}
	return m
}

// isMachineOf reports whether m is the machine of h, and not a copy with the same tags.
func isMachineOf(h fsm.Host, m provider.Machine) bool {
	return m.Host == h.ID && (h.Instance == "" || m.Instance == "" || m.Instance == h.Instance)
}

func (s *providerState) find(h fsm.Host) (provider.Machine, bool) {
	if i := slices.IndexFunc(s.machines, func(m provider.Machine) bool { return isMachineOf(h, m) }); i >= 0 {
		return s.machines[i], true
	}
	return provider.Machine{}, false
}

// background runs call in a new goroutine. The function that call returns then runs on the
// controller's goroutine.
func (c *Controller) background(ctx context.Context, timeout time.Duration, call func(context.Context) func()) {
	c.calls.Go(func() {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		select {
		case c.results <- call(limited):
		case <-ctx.Done():
		}
	})
}

// refresh lists the environment's machines when that is due.
func (c *Controller) refresh(ctx context.Context, e forestall.Environment, hosts []fsm.Host) {
	site, every := entry(c.sites, e.ID), listQuiet
	if site.revision != e.Index { // the provider's settings may have changed
		if l := c.ledger(e.ID); site.revision != 0 && len(l.Blocked) > 0 {
			l.Blocked = nil
			c.commit(ctx, fsm.PutLedger{Ledger: l})
		}
		site = &providerState{revision: e.Index}
		c.sites[e.ID] = site
	}
	if slices.ContainsFunc(hosts, func(h fsm.Host) bool {
		return h.Pending() || h.State == fsm.HostStopping || h.State == fsm.HostDestroying
	}) {
		every = listBusy
	}
	if site.list.failures >= 3 {
		c.warn(providerFailing, string(e.ID), "cannot list the hosts of %s: %s", e.ID, message(site.listErr, ""))
	}
	if site.listing || c.now.Sub(site.listedAt).Abs() < every || c.now.Before(site.list.until) {
		return
	}
	site.listing = true
	began, request := c.now, provider.Request{Cluster: c.State().ClusterID(), Environment: e.ID}
	c.background(ctx, listTimeout, func(ctx context.Context) func() {
		machines, err := c.Provider.ListAll(ctx, e.Provider, request)
		return func() {
			if site.listing, site.listErr = false, err; err != nil {
				site.list.failed(c.now)
				return
			}
			site.machines, site.listedAt, site.list = machines, began, retry{}
		}
	})
}

func (c *Controller) mayCall(h fsm.Host) bool {
	site, m := c.sites[h.Environment], c.memory(h)
	return !m.busy && site.calls < maxCalls && !c.now.Before(m.retry.until) && !c.now.Before(site.throttle.until)
}

// startAction starts the action that h's committed state calls for, unless it must wait.
func (c *Controller) startAction(ctx context.Context, e forestall.Environment, h fsm.Host, action string) {
	if !c.mayCall(h) {
		return
	}
	site, m, timeout := c.sites[e.ID], c.memory(h), callTimeout
	r := provider.Request{Action: action, Cluster: c.State().ClusterID(), Environment: e.ID, Host: h.ID, Instance: h.Instance, Size: h.Size}
	token := m.token
	if action == provider.Create {
		servers := e.Provider.Servers
		if len(servers) == 0 {
			servers = c.Servers()
		}
		r.UserData, timeout = provider.UserData(h.ID, h.Size, servers, token, e.Provider.Setup), e.Provider.JoinWithin()
	}
	m.busy, m.token = true, ""
	site.calls++
	c.background(ctx, timeout, func(limited context.Context) func() {
		response, err := c.Provider(limited, e.Provider, r)
		return func() {
			m.busy = false
			site.calls--
			if !provider.IsThrottled(err) {
				site.throttle.failures = 0
			} else if !c.now.Before(site.throttle.until) {
				site.throttle.failed(c.now)
			}
			if current, _ := c.State().Host(h.ID); current.State == h.State && ctx.Err() == nil {
				c.handleResult(ctx, current, r.Action, token, response, err)
			}
		}
	})
}

func (c *Controller) handleResult(ctx context.Context, h fsm.Host, action, token string, response provider.Response, err error) {
	m := c.memory(h)
	if err == nil {
		if m.failure, m.retry = "", (retry{until: c.now.Add(repeatAfter)}); m.done.IsZero() {
			m.done = c.now
		}
		if action == provider.Create {
			h.Instance = response.Instance
			c.move(ctx, h, fsm.HostBooting, h.Reason)
		}
		return
	}
	m.failure = "cannot " + action + " host " + string(h.ID) + ": " + message(err, token)
	m.retry.failed(c.now)
	c.Log.Warn("provider call failed", "node", h.ID, "reason", m.failure)
	switch {
	case provider.IsThrottled(err):
		m.token = token
	case action == provider.Create, action == provider.Start:
		c.abandon(ctx, h, m.failure)
	}
}

// message returns the start and end of err's text on one line, without the join token.
func message(err error, token string) string {
	text := strings.Join(strings.Fields(err.Error()), " ")
	if token != "" {
		text = strings.ReplaceAll(text, token, "[token]")
	}
	runes := []rune(text) // replaces invalid UTF-8
	if len(runes) > maxMessage {
		return string(runes[:maxMessage/4]) + " ... " + string(runes[len(runes)-maxMessage*3/4:])
	}
	return string(runes)
}

// forget drops the in-memory state of hosts and providers that no longer exist.
func (c *Controller) forget() {
	s := c.State()
	maps.DeleteFunc(c.hosts, func(id forestall.NodeID, _ *hostState) bool { _, ok := s.Host(id); return !ok })
	maps.DeleteFunc(c.sites, func(id forestall.EnvironmentID, _ *providerState) bool {
		e, _ := s.Environment(id)
		return e.Provider == nil
	})
}
