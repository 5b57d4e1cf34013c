package power

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall"
)

const (
	checkEvery = 5 * time.Minute
	// recheckEvery is the check interval for a fence device whose last use failed. Until the
	// device works again, it cannot be used for a failover.
	recheckEvery = 15 * time.Second
	retryAfter   = 5 * time.Second
	// validFor is how long a power-off confirmation stays valid, because the host can be powered
	// on again.
	validFor = 30 * time.Second
	// inFlight is how long after a power-off a delayed report from the host may still arrive.
	// reportWithin is the time in which a running agent sends at least one report.
	inFlight     = 500 * time.Millisecond
	reportWithin = 1500 * time.Millisecond
	maxChecks    = 4 // concurrent status checks
)

var errWrongHost = errors.New("the device reports that the host is off, but its agent is running; correct the device's options")

// Config configures a Controller for one leadership.
type Config struct {
	// Devices lists each node's devices. A host is off only if all of them confirm it.
	Devices map[forestall.NodeID][]Device
	// Confirm returns nil if this server is still the leader.
	Confirm func(context.Context) error
	// LastReport returns when the node's agent last reported.
	LastReport func(forestall.NodeID) time.Time
	// Checked receives the result of each use of a node's devices.
	Checked func(forestall.NodeID, error)
	Log     *slog.Logger
}

// Controller runs fence agents in the background. It is safe for concurrent use.
type Controller struct {
	cfg      Config
	requests chan forestall.NodeID // at most one per node

	mu        sync.Mutex
	attempts  map[forestall.NodeID]attempt
	confirmed map[forestall.NodeID]confirmation
	failing   map[forestall.NodeID]bool // the last use of the devices failed
	wrongHost map[forestall.NodeID]bool // the devices were seen to control another host
}

type attempt struct {
	ended time.Time // zero while it is under way
	err   error
}

// confirmation is the latest proof that a host is off.
type confirmation struct {
	at     time.Time // when the fence devices reported the host as off
	silent time.Time // a report after this time means that the host is back
}

// New returns a Controller, which does nothing until Run is called.
func New(cfg Config) *Controller {
	return &Controller{
		cfg: cfg, requests: make(chan forestall.NodeID, len(cfg.Devices)),
		attempts: map[forestall.NodeID]attempt{}, confirmed: map[forestall.NodeID]confirmation{},
		failing: map[forestall.NodeID]bool{}, wrongHost: map[forestall.NodeID]bool{},
	}
}

// Off reports whether the node was confirmed to be off after the given time, and has not
// come back since. Otherwise it makes sure that an attempt is under way. It does not block,
// and status describes the progress.
func (c *Controller) Off(node forestall.NodeID, after time.Time) (off bool, status string) {
	devices := c.cfg.Devices[node]
	if len(devices) == 0 {
		return false, "no fence device is configured for " + string(node)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	a, tried := c.attempts[node]
	proof, stillOff := c.lastConfirmation(node)
	switch {
	case c.wrongHost[node]:
		return false, fmt.Sprintf("cannot power off %s: %v", node, errWrongHost)
	case stillOff && proof.at.After(after) && time.Since(proof.at) < validFor:
		return true, fmt.Sprintf("%s confirmed that %s is powered off", devices[0].Agent, node)
	case tried && a.ended.IsZero():
	case a.err != nil && time.Since(a.ended) < retryAfter:
		return false, fmt.Sprintf("cannot power off %s: %v", node, a.err)
	default:
		c.attempts[node] = attempt{}
		c.requests <- node
	}
	return false, fmt.Sprintf("powering off %s with %s", node, devices[0].Agent)
}

// lastConfirmation returns the latest confirmation that node is powered off. It returns false
// if there is none, or if the node's agent has reported since. The caller must hold c.mu.
func (c *Controller) lastConfirmation(node forestall.NodeID) (confirmation, bool) {
	proof, ok := c.confirmed[node]
	return proof, ok && !c.cfg.LastReport(node).After(proof.silent)
}

// Run serves Off and checks every device periodically, until ctx ends.
func (c *Controller) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { c.monitor(ctx) })
	for {
		select {
		case <-ctx.Done():
			return
		case node := <-c.requests:
			running.Go(func() {
				proof, err := c.ensureOff(ctx, node)
				c.record(ctx, node, err)
				c.mu.Lock()
				defer c.mu.Unlock()
				if c.attempts[node] = (attempt{ended: time.Now(), err: err}); err == nil {
					c.confirmed[node] = proof
				}
			})
		}
	}
}

// ensureOff powers the node off. If it has already done so, and the devices still report the
// host as off, it only renews the confirmation.
func (c *Controller) ensureOff(ctx context.Context, node forestall.NodeID) (confirmation, error) {
	c.mu.Lock()
	proof, stillOff := c.lastConfirmation(node)
	c.mu.Unlock()
	if stillOff {
		if off, _ := c.allOff(ctx, node); off { // powerOff reports an error
			proof.at = time.Now()
			return proof, nil
		}
	}
	c.mu.Lock()
	delete(c.confirmed, node)
	c.mu.Unlock()
	if err := c.powerOff(ctx, node); err != nil {
		return confirmation{}, err
	}
	at := time.Now()
	err := c.verifySilent(ctx, node)
	return confirmation{at: at, silent: time.Now()}, err
}

func (c *Controller) powerOff(ctx context.Context, node forestall.NodeID) error {
	for _, d := range c.cfg.Devices[node] {
		if _, err := d.isOff(ctx); err != nil { // never switch a device whose options are wrong
			return err
		}
		if err := c.cfg.Confirm(ctx); err != nil {
			return err
		}
		c.cfg.Log.Warn("powering off a node", "node", node, "agent", d.Agent)
		if err := d.powerOff(ctx); err != nil {
			return err
		}
	}
	return nil
}

// verifySilent returns an error if the agent of a supposedly powered-off node reports.
func (c *Controller) verifySilent(ctx context.Context, node forestall.NodeID) error {
	from := time.Now().Add(inFlight)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(inFlight + reportWithin):
	}
	if c.cfg.LastReport(node).After(from) {
		return errWrongHost
	}
	return nil
}

func (c *Controller) monitor(ctx context.Context) {
	for round := 0; ctx.Err() == nil; round++ {
		var checks errgroup.Group
		checks.SetLimit(maxChecks)
		for node := range c.cfg.Devices {
			if round%int(checkEvery/recheckEvery) == 0 || c.isFailing(node) {
				checks.Go(func() error {
					c.record(ctx, node, c.check(ctx, node))
					return nil
				})
			}
		}
		_ = checks.Wait() // record has published the errors
		select {
		case <-ctx.Done():
		case <-time.After(recheckEvery):
		}
	}
}

func (c *Controller) isFailing(node forestall.NodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failing[node] && !c.wrongHost[node]
}

// check queries the node's devices without changing anything.
func (c *Controller) check(ctx context.Context, node forestall.NodeID) error {
	if off, err := c.allOff(ctx, node); !off {
		return err
	}
	return c.verifySilent(ctx, node)
}

// allOff reports whether every device of the node reports the host as off.
func (c *Controller) allOff(ctx context.Context, node forestall.NodeID) (bool, error) {
	all := true
	for _, d := range c.cfg.Devices[node] {
		off, err := d.isOff(ctx)
		if err != nil {
			return false, err
		}
		all = all && off
	}
	return all, nil
}

// record publishes the result of using a node's fence device. A device that controls the wrong
// host stays unusable, because the configuration changes only when the server restarts.
func (c *Controller) record(ctx context.Context, node forestall.NodeID, err error) {
	if ctx.Err() != nil {
		return
	}
	c.mu.Lock()
	if c.wrongHost[node] || errors.Is(err, errWrongHost) {
		c.wrongHost[node], err = true, errWrongHost
	}
	c.failing[node] = err != nil
	c.mu.Unlock()
	c.cfg.Checked(node, err)
}
