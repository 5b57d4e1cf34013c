package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
)

const (
	// shutdownFile lists the resources that have not run since the host last shut down.
	shutdownFile = "shutdown.json"
	// leaderPatience is how long a shutdown waits without hearing from a leader. It
	// covers one election.
	leaderPatience = 8 * time.Second
	handOverPoll   = 250 * time.Millisecond
)

// Shutdown asks the agent to prepare its host for a shutdown. The agent reports it to the
// leader, waits while the leader moves the active resources away, and then stops the rest.
// It keeps routing, but takes no more work until it is restarted.
type Shutdown struct {
	// Timeout bounds the whole request. The moves get two thirds of it.
	Timeout time.Duration
	// Progress receives messages for the operator. It must be safe for concurrent use.
	Progress func(message string)
}

// shutdownState is the agent's knowledge of the current and the previous shutdown.
type shutdownState struct {
	saving sync.Mutex // guards the file

	mu        sync.Mutex // guards all below
	announced bool
	stopping  bool // the hand-over has ended
	stopped   []forestall.ResourceID
	handOvers map[forestall.GroupID]handOver
}

type handOver struct {
	*forestallpb.HandOver
	at time.Time
}

// report adds the shutdown to r.
func (s *shutdownState) report(r *forestallpb.Report) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.ShuttingDown = s.announced
	for _, id := range s.stopped {
		r.StoppedByShutdown = append(r.StoppedByShutdown, string(id))
	}
}

func (s *shutdownState) hear(all []*forestallpb.HandOver) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range all {
		if s.announced {
			s.handOvers[forestall.GroupID(h.GetGroup())] = handOver{h, time.Now()}
		}
	}
}

// order runs a task of the leader. Once the resources are being stopped, it accepts only the
// tasks that a move needs from its source to finish.
func (a *Agent) order(t forestall.Task) error {
	a.shutdown.mu.Lock()
	defer a.shutdown.mu.Unlock()
	if a.shutdown.stopping && !slices.Contains([]forestall.TaskVerb{forestall.VerbFence, forestall.VerbWithhold, forestall.VerbSettle, forestall.VerbVacate}, t.Verb) {
		return fmt.Errorf("node %s is shutting down: %w", a.cfg.Node, forestall.ErrUnavailable)
	}
	return a.runner.Submit(t)
}

// serveShutdown runs Parts.Shutdowns. The agent also works without it.
func (a *Agent) serveShutdown(ctx context.Context) {
	if a.parts.Shutdowns == nil {
		return
	}
	err := a.parts.Shutdowns(ctx, func(req Shutdown) error {
		deadline := time.Now().Add(req.Timeout)
		progress := func(format string, args ...any) {
			message := fmt.Sprintf(format, args...)
			a.log.Info("host shutdown", "reason", message)
			req.Progress(message)
		}
		a.awaitHandOver(ctx, deadline.Add(-req.Timeout/3), progress)
		return a.stopResources(ctx, deadline, progress)
	})
	if err != nil {
		a.log.Error("cannot accept shutdown requests; a reboot of this host will be handled as a crash", "err", err)
	}
}

// awaitHandOver announces the shutdown, and returns when the leader has nothing left to move,
// when it is unreachable, or at the deadline.
func (a *Agent) awaitHandOver(ctx context.Context, deadline time.Time, progress func(string, ...any)) {
	s, began := &a.shutdown, time.Now()
	s.mu.Lock()
	repeated := s.stopping
	s.announced, s.handOvers = true, map[forestall.GroupID]handOver{}
	s.mu.Unlock()
	shown := map[forestall.GroupID]string{}
	for waiting := !repeated; waiting; {
		a.outbox.Wake()
		select {
		case <-ctx.Done():
			return
		case <-time.After(handOverPoll):
		}
		s.mu.Lock()
		known := maps.Clone(s.handOvers)
		s.mu.Unlock()
		waiting = false
		for _, as := range a.assignments.Current().Own() {
			group := as.Resource.Group
			h, ok := known[group]
			if !ok {
				h = handOver{&forestallpb.HandOver{Pending: true}, began}
			}
			reason := h.GetReason()
			switch {
			case !h.GetPending():
			case time.Since(h.at) > leaderPatience:
				reason = "not handed over: no response from a leader"
			case time.Now().After(deadline):
				reason = "not handed over in time: " + reason
			default:
				waiting = true
			}
			if reason != "" && reason != shown[group] {
				shown[group] = reason
				progress("%s: %s", group, reason)
			}
		}
	}
}

// stopResources stops the node's resources gracefully, each after those that depend on it.
func (a *Agent) stopResources(ctx context.Context, deadline time.Time, progress func(string, ...any)) error {
	if ctx.Err() != nil {
		return errors.New("the agent was stopped during the hand-over")
	}
	own := a.assignments.Current().Own()
	s := &a.shutdown
	s.mu.Lock()
	s.stopping = true
	for _, as := range own { // a resource that has already failed is left to the failure policy
		if as.Resource.IsActive() && as.Resource.Health != forestall.HealthFailed && !slices.Contains(s.stopped, as.Resource.ID) {
			s.stopped = append(s.stopped, as.Resource.ID)
		}
	}
	s.mu.Unlock()

	errs, done := make([]error, len(own)+1), make([]chan struct{}, len(own))
	for i := range own {
		done[i] = make(chan struct{})
	}
	dependents, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()
	var all sync.WaitGroup
	all.Go(func() { errs[len(own)] = a.saveStopped() })
	for i, as := range own {
		all.Go(func() {
			defer close(done[i])
			for j, other := range own {
				if slices.Contains(other.Spec.DependsOn, as.Resource.Group) {
					select {
					case <-done[j]:
					case <-dependents.Done():
					}
				}
			}
			errs[i] = a.stopResource(ctx, as, deadline, progress)
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (a *Agent) stopResource(ctx context.Context, as assignment.Assigned, deadline time.Time, progress func(string, ...any)) error {
	r, driver := as.Resource, a.parts.Drivers[as.Spec.Driver]
	if driver == nil || as.Spec.Capabilities().FixedMembers { // the host's init system stops these
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if seen, err := driver.Monitor(ctx, a.usable(as).Ref(a.home, a.cfg.Address)); err == nil && seen.Running == "no" && !a.runner.Effect(r.ID).Busy {
		return nil
	}
	spec, err := json.Marshal(as.Spec)
	if err != nil {
		return err
	}
	t := forestall.Task{
		ID: forestall.TaskID(fmt.Sprintf("shutdown-%s-%d", r.ID, time.Now().UnixNano())), Node: a.cfg.Node, Group: r.Group, Resource: r.ID,
		Epoch: max(r.Epoch, a.epochs.ReadAll(ctx)[r.Group]), Role: r.Role, Tier: r.Tier, Spec: spec, Timeout: forestall.Duration(max(time.Until(deadline), time.Millisecond)),
	}
	if glass := a.epochs.BreakGlass(ctx, r.Group, r.ID); glass != nil {
		t.Role, t.Glass = forestall.RoleWriter, glass.ID
	}
	res, err := a.runner.Halt(ctx, t)
	if err == nil && !res.OK {
		err = errors.New(res.Message)
	}
	if err != nil {
		return fmt.Errorf("stop %s: %w", r.ID, err)
	}
	progress("%s: stopped %s", r.Group, r.ID)
	return nil
}

// loadStopped reads the resources that the previous shutdown stopped.
func (a *Agent) loadStopped() {
	data, err := os.ReadFile(a.home.Path(shutdownFile))
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &a.shutdown.stopped)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.log.Warn("cannot read which resources the last shutdown stopped; treating them as crashed", "err", err)
	}
}

func (a *Agent) saveStopped() error {
	a.shutdown.saving.Lock()
	defer a.shutdown.saving.Unlock()
	a.shutdown.mu.Lock()
	data, err := json.Marshal(a.shutdown.stopped)
	a.shutdown.mu.Unlock()
	if err == nil {
		err = durable.WriteFile(a.home.Path(shutdownFile), durable.Seal(data), 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the stopped resources: %w", err)
	}
	return nil
}

// forgetStopped ends the effect of the previous shutdown on a resource that is running again
// or was removed. Its next exit is a crash.
func (a *Agent) forgetStopped(id forestall.ResourceID) {
	s := &a.shutdown
	s.mu.Lock()
	listed := !s.stopping && slices.Contains(s.stopped, id)
	if listed {
		s.stopped = slices.DeleteFunc(s.stopped, func(other forestall.ResourceID) bool { return other == id })
	}
	s.mu.Unlock()
	if !listed {
		return
	}
	if err := a.saveStopped(); err != nil {
		a.log.Warn("cannot update "+shutdownFile, "err", err)
	}
}
