package dev

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

// Times of a scenario: it is over within a minute.
const (
	baseline   = 5 * time.Second  // of load before the fault: what is normal
	shortest   = 25 * time.Second // from the fault to the failure
	longest    = 50 * time.Second
	settle     = time.Second // after the last thing that is waited for
	unmovedFor = 40 * time.Second
	recoverIn  = 15 * time.Second
	serveIn    = time.Minute // from nothing; a database is made and copied in it
	faultFor   = 30 * time.Second
	retireIn   = 20 * time.Second
)

// Tally is what a kit's load generator prints.
type Tally struct {
	Final        bool       `json:"final,omitempty"`
	Sent         int        `json:"sent"`
	OK           int        `json:"ok"`
	Failed       int        `json:"failed"`
	Slow         int        `json:"slow"`
	Wrong        int        `json:"wrong"`
	Lost         int        `json:"lost"`
	Unread       bool       `json:"unread,omitempty"` // the final verification was impossible, so Lost is an upper bound
	Doubled      int        `json:"doubled"`
	P50MS        float64    `json:"p50_ms"`
	P99MS        float64    `json:"p99_ms"`
	GapMS        float64    `json:"longest_gap_ms"`
	PauseMS      float64    `json:"pause_ms,omitempty"` // the longest gap that ended since the last line
	FirstFailure *time.Time `json:"first_failure,omitempty"`
	LastFailure  *time.Time `json:"last_failure,omitempty"`
	Error        string     `json:"error,omitempty"`
	// Stalled counts the requests among Failed that timed out because the machine stalled,
	// and StallMS is the total duration of the stalls. A load generator that reports them
	// must measure stalls without involving its target.
	Stalled int     `json:"stalled,omitempty"`
	StallMS float64 `json:"stall_ms,omitempty"`
}

// faults returns the number of failed requests that a machine stall does not explain.
func (t Tally) faults() int { return t.Failed - t.Stalled }

// Life is the result of one fault for one group.
type Life struct {
	Group      string   `json:"group"`
	Prediction string   `json:"prediction"` // on, or off: reactive only
	Load       Tally    `json:"load"`
	Moved      bool     `json:"moved"` // the active resource changed
	LeadTimeS  *float64 `json:"lead_time_seconds,omitempty"`
	FailedS    *float64 `json:"source_failed_after_seconds,omitempty"` // seconds since the fault began
	MovedS     *float64 `json:"moved_after_seconds,omitempty"`         // seconds since the fault began
	Operations []string `json:"operations"`
	PeakScore  float64  `json:"peak_score_percent"`
	PeakCause  string   `json:"peak_cause,omitempty"`
	Said       string   `json:"planner_said"`
	Identical  bool     `json:"explained_identically"` // rerunning the stored decision reproduced it
	Note       string   `json:"note,omitempty"`
	// Pauses holds the longest gap between successful responses for each manual move, in
	// milliseconds. Steps holds the durations of those moves' steps.
	Pauses []float64            `json:"pauses_ms,omitempty"`
	Steps  map[string][]float64 `json:"steps_ms,omitempty"`

	fault   string // or the scenario, where it has no name
	inject  []string
	spec    forestall.GroupSpec
	failed  time.Time // when the source did
	source  string    // address of the resource that carried the work at the fault
	sourceR string
	node    string // folder of its node
	mu      sync.Mutex
	group   *forestallpb.Group
	ops     []*forestallpb.Operation
	line    Tally
	pause   float64 // longest since it was last set to 0
	events  []string
}

// Report is the result of one scenario.
type Report struct {
	Name    string  `json:"name"`
	Says    string  `json:"says"`
	Expect  string  `json:"expect"`
	Seconds float64 `json:"seconds_to_failure,omitempty"` // planned time from fault to failure
	TookS   float64 `json:"took_seconds"`
	Passed  bool    `json:"passed"`
	Why     string  `json:"why,omitempty"` // why the scenario failed
	Leader  string  `json:"leader_killed,omitempty"`
	Lives   []*Life `json:"lives"`
}

// runner plays scenarios on a cluster.
type runner struct {
	c      *Cluster
	kit    *Kit
	rand   *rand.Rand
	seed   uint64
	screen *screen
	record string         // folder; empty: none
	keeps  sync.Mutex     // held while a recording is added to it
	played map[string]int // by scenario: each time it has groups of its own
}

// play runs one scenario: fresh groups, load, baseline, fault, outcome. lasts is the
// time from the fault to the failure.
func (r *runner) play(ctx context.Context, sc Scenario, lasts time.Duration) (*Report, error) {
	began := time.Now()
	rep := &Report{Name: sc.Name, Says: sc.Says, Expect: sc.Expect}
	if len(sc.Inject) > 0 {
		rep.Seconds = round(lasts.Seconds())
	}
	r.played[sc.Name]++
	if err := r.lives(rep, sc); err != nil {
		return rep, err
	}
	r.screen.show(rep)
	g, ctx := errgroup.WithContext(ctx)
	gate := &barrier{}
	gate.wait.Add(len(rep.Lives))
	for _, l := range rep.Lives {
		g.Go(func() error {
			if err := r.live(ctx, sc, rep, l, lasts, gate); err != nil {
				return fmt.Errorf("%s: %w", l.Group, err)
			}
			return nil
		})
	}
	if sc.KillLeader {
		g.Go(func() error { return r.killLeader(ctx, rep, lasts) })
	}
	err := g.Wait()
	rep.TookS = round(time.Since(began).Seconds())
	if err == nil {
		rep.spared()
		rep.Why = judge(rep)
		rep.Passed = rep.Why == ""
	} else {
		rep.Why = err.Error()
	}
	r.screen.done(rep)
	return rep, err
}

// barrier lets all lives of a scenario begin their fault together.
type barrier struct{ wait sync.WaitGroup }

func (b *barrier) arrive(ctx context.Context) error {
	b.wait.Done()
	all := make(chan struct{})
	go func() { b.wait.Wait(); close(all) }()
	select {
	case <-all:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// lives makes a group for each fault, and a reactive twin where something is
// expected to happen to it.
func (r *runner) lives(rep *Report, sc Scenario) error {
	faults := sc.Inject
	if len(faults) == 0 {
		faults = [][]string{nil}
	}
	for i, f := range faults {
		name, fault := r.kit.Binary+"-"+sc.Name, sc.Name
		if len(faults) > 1 {
			fault = fmt.Sprintf("%s-%d", sc.Name, i+1)
			if len(sc.Faults) == len(faults) {
				fault = sc.Faults[i]
			}
			name = r.kit.Binary + "-" + fault
		}
		if n := r.played[sc.Name]; n > 1 {
			name = fmt.Sprintf("%s-again-%d", name, n)
		}
		if err := r.add(rep, sc, name, fault, f, "on"); err != nil {
			return err
		}
		if len(faults) == 1 && !sc.Alone {
			if err := r.add(rep, sc, name+"-reactive", fault, f, "off"); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *runner) add(rep *Report, sc Scenario, id, fault string, inject []string, prediction string) error {
	ports, err := local.Ports(1)
	if err != nil {
		return err
	}
	spec, err := r.kit.Spec(sc, Words{"id": id, "listen": ports[0], "secret": r.c.Secret})
	if err != nil {
		return err
	}
	spec.Policy.Prediction = prediction
	// The router of another node than the one that may fail, in the same place.
	spec.Listen.Nodes = []forestall.NodeID{forestall.NodeID(r.kit.Environments.Source + "-2")}
	rep.Lives = append(rep.Lives, &Life{Group: id, Prediction: prediction, fault: fault, inject: inject, spec: spec})
	return nil
}

// live takes one group from nothing to the outcome of its fault.
func (r *runner) live(ctx context.Context, sc Scenario, rep *Report, l *Life, lasts time.Duration, gate *barrier) error {
	if err := r.apply(ctx, l); err != nil {
		return err
	}
	defer r.retire(l)
	follow, stopFollowing := context.WithCancel(ctx)
	defer stopFollowing()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stopFollowing()
	wg.Go(func() { r.follow(follow, l) })

	load, err := r.load(sc, l, r.kit.Rate)
	if err != nil {
		return err
	}
	defer load.kill()
	keep := func() error { return nil }
	if r.recorded(sc, l) {
		keep = r.measure(follow, l, lasts)
	}
	if err := sleep(ctx, r.normal()); err != nil {
		return err
	}
	if err := gate.arrive(ctx); err != nil {
		return err
	}
	fault := time.Now()
	injected := &local.Process{Name: "fault of " + l.Group, Log: filepath.Join(r.c.Dir, "fault-"+l.Group+".log")}
	if l.inject != nil {
		injected.Args = r.kit.command(l.inject, sc, Words{"address": l.source, "node": l.node, "seconds": fmt.Sprintf("%.1f", lasts.Seconds())})
		if err := injected.Start(); err != nil {
			return err
		}
		defer injected.Stop(settle)
	}
	var surge *generator
	if sc.Surge > 1 {
		if surge, err = r.load(sc, l, r.kit.Rate*(sc.Surge-1)); err != nil {
			return err
		}
		defer surge.kill()
	}
	switch sc.Expect {
	case movedEarly:
		err = r.untilFailed(ctx, sc, l, fault, lasts)
	case recovered:
		if err = r.untilRecovered(ctx, l, fault); l.Prediction == "off" {
			l.recovery(err)
			err = nil
		}
		if injected.Running() { // what was stopped goes on under the same load
			_, late := injected.Wait(faultFor)
			err = errors.Join(err, late)
		}
	case unmoved:
		err = sleep(ctx, max(unmovedFor, lasts))
	case moved:
		err = r.moves(ctx, l, sc.Moves)
	}
	if l.inject != nil && !injected.Running() {
		if code, _ := injected.Wait(0); code != 0 {
			err = errors.Join(fmt.Errorf("inject: exit code %d: %s", code, injected.Said()), err)
		}
	}
	if err = errors.Join(err, keep()); err != nil {
		return err
	}
	if err := sleep(ctx, settle); err != nil {
		return err
	}
	if surge != nil {
		_, _ = surge.finish()
	}
	if l.Load, err = load.finish(); err != nil {
		return err
	}
	return r.sum(ctx, l, fault)
}

// normal is how long a group is well before its fault.
func (r *runner) normal() time.Duration {
	if r.record != "" {
		return recordedBaseline
	}
	return baseline
}

// apply declares the group and waits until it serves, with the standby that it
// keeps at all times, if it does.
func (r *runner) apply(ctx context.Context, l *Life) error {
	spec, err := convert.Message(l.spec, &forestallpb.GroupSpec{})
	if err != nil {
		return err
	}
	if _, err := r.c.API.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: spec, RequestId: "dev-" + l.Group}); err != nil {
		return err
	}
	if err := r.settled(ctx, serveIn, l); err != nil {
		return err
	}
	return local.Until(ctx, 5*time.Second, "router for "+l.Group, func(ctx context.Context) (bool, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", l.spec.Listen.Address)
		if err != nil {
			return false, err
		}
		return true, conn.Close()
	})
}

// settled waits until one carries the group's work, with nothing under way, and a
// standby is ready where the group keeps one at all times, and is waited for where
// commits wait; it notes who carries the work.
func (r *runner) settled(ctx context.Context, limit time.Duration, l *Life) error {
	floor := slices.ContainsFunc(l.spec.Standbys, func(s forestall.StandbyRule) bool { return s.When.Always })
	return local.Until(ctx, limit, "serving "+l.Group, func(ctx context.Context) (bool, error) {
		g, err := r.c.API.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: l.Group})
		if err != nil {
			return false, err
		}
		l.keep(g)
		var active, standby *forestallpb.Resource
		for _, res := range g.Group.Resources {
			switch {
			case res.State == string(forestall.Active):
				active = res
			case res.State == string(forestall.Standby) && res.ReadyAt != nil:
				standby = res
			}
		}
		waited := l.spec.Postgres == nil || l.spec.Postgres.Sync == 0 || g.Group.GetSync().GetHeld().GetK() > 0
		if active != nil && (standby != nil || !floor) && waited && len(g.Group.Route.GetEndpoints()) > 0 && g.Group.Operation == "" {
			l.source, l.sourceR, l.node = active.Address, active.Id, r.c.folder(active.Node)
			return true, nil
		}
		return false, errors.New(g.GetDecision().GetReason())
	})
}

// moves asks for planned moves, one when the last is over and a standby ready
// again, and keeps the pause of each.
func (r *runner) moves(ctx context.Context, l *Life, n int) error {
	l.Steps = map[string][]float64{}
	for i := range n {
		if err := r.settled(ctx, serveIn, l); err != nil {
			return err
		}
		l.mu.Lock()
		l.pause = 0
		l.mu.Unlock()
		var began *forestallpb.StartOperationResponse
		if err := local.Until(ctx, serveIn, fmt.Sprintf("start of move %d", i+1), func(ctx context.Context) (_ bool, err error) { // another may be quicker
			began, err = r.c.API.StartOperation(ctx, &forestallpb.StartOperationRequest{
				Group: l.Group, Kind: string(forestall.Switchover), Reason: "manual switchover in a demo", RequestId: fmt.Sprintf("dev-%s-%d", l.Group, i),
			})
			return err == nil, err
		}); err != nil {
			return err
		}
		var op *forestallpb.Operation
		if err := local.Until(ctx, serveIn, "switchover of "+l.Group, func(ctx context.Context) (bool, error) {
			got, err := r.c.API.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: began.GetOperation().GetId()})
			op = got.GetOperation()
			return op.GetEndedAt() != nil, err
		}); err != nil {
			return err
		}
		if op.GetState() != string(forestall.Succeeded) {
			return fmt.Errorf("move %d %s: %s", i+1, op.GetState(), op.GetError())
		}
		for _, s := range op.GetSteps() {
			l.Steps[s.GetName()] = append(l.Steps[s.GetName()], milliseconds(s.GetEnded().AsTime().Sub(s.GetBegan().AsTime())))
		}
		if err := sleep(ctx, 2*settle); err != nil { // the load's next line
			return err
		}
		l.mu.Lock()
		l.Pauses = append(l.Pauses, round(l.pause))
		l.mu.Unlock()
	}
	return nil
}

// retire deletes the group, and ends what runs for it.
func (r *runner) retire(l *Life) {
	ctx, cancel := context.WithTimeout(context.Background(), retireIn)
	defer cancel()
	if err := local.Until(ctx, retireIn, "end of "+l.Group, func(ctx context.Context) (bool, error) {
		local.SweepWorkloads(r.c.Dir, l.Group) // what is under way for it ends then, which a deletion waits for
		_, err := r.c.API.DeleteGroup(ctx, &forestallpb.DeleteGroupRequest{Id: l.Group, Disposition: forestallpb.Disposition_DISPOSITION_RELEASE})
		return err == nil, err
	}); err != nil {
		fmt.Fprintln(r.c.log, err)
	}
	local.SweepWorkloads(r.c.Dir, l.Group)
}

// follow keeps what the screen and the report show.
func (r *runner) follow(ctx context.Context, l *Life) {
	tick := time.NewTicker(300 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if g, err := r.c.API.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: l.Group}); err == nil {
				l.keep(g)
			}
		}
	}
}

// keep takes a newer picture of the group.
func (l *Life) keep(g *forestallpb.GetGroupResponse) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.group, l.ops = g.Group, g.Operations
	if g.Decision != nil && (len(l.events) == 0 || l.events[len(l.events)-1] != g.Decision.Reason) {
		l.events = append(l.events, g.Decision.Reason)
	}
	for _, s := range g.Group.Scores {
		if s.Resource == l.sourceR && s.Percent > l.PeakScore {
			l.PeakScore, l.PeakCause = round(s.Percent), s.Cause
		}
	}
}

// untilFailed waits until the source has failed: watched directly from the
// moment when nobody is routed to it, or seen by its callers before that.
func (r *runner) untilFailed(ctx context.Context, sc Scenario, l *Life, fault time.Time, lasts time.Duration) error {
	ctx, cancel := context.WithDeadline(ctx, fault.Add(lasts+recoverIn))
	defer cancel()
	args := r.kit.command(r.kit.Watch, sc, Words{"address": l.source, "node": l.node})
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	out, err := cmd.Output()
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("watch: %w", err)
	}
	var seen struct {
		Failed bool      `json:"failed"`
		At     time.Time `json:"at"`
	}
	if err := json.Unmarshal(out, &seen); err == nil && !seen.Failed && l.Prediction != "off" && !sc.Alone {
		return nil // it may do well without its callers: when it would have failed, its twin tells
	} else if err != nil || !seen.Failed {
		return fmt.Errorf("the source did not fail within %s of the fault", (lasts + recoverIn).Round(time.Second))
	}
	s := round(seen.At.Sub(fault).Seconds())
	l.FailedS, l.failed = &s, seen.At
	if l.Prediction == "off" {
		l.recovery(r.untilServing(ctx, l))
	}
	return nil
}

// recovery notes that a reactive twin did not come back in time: that is a
// result, not a fault of the run.
func (l *Life) recovery(err error) {
	if err != nil {
		l.Note = fmt.Sprintf("not recovered %s after the failure", recoverIn)
	}
}

// untilServing waits until somebody carries the group's work again.
func (r *runner) untilServing(ctx context.Context, l *Life) error {
	return local.Until(ctx, recoverIn, "recovery of "+l.Group, func(context.Context) (bool, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, res := range l.group.GetResources() {
			if res.State == string(forestall.Active) {
				return l.group.Operation == "", nil
			}
		}
		return false, nil
	})
}

// untilRecovered waits for the end of the reactive operation.
func (r *runner) untilRecovered(ctx context.Context, l *Life, fault time.Time) error {
	if err := local.Until(ctx, recoverIn, "reaction", func(context.Context) (bool, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, op := range l.ops {
			if op.CreatedAt.AsTime().After(fault) && op.EndedAt != nil {
				return true, nil
			}
		}
		return false, nil
	}); err != nil {
		return err
	}
	return r.untilServing(ctx, l)
}

// killLeader kills the leading server in the middle of a switchover, and
// starts it again a little later.
func (r *runner) killLeader(ctx context.Context, rep *Report, lasts time.Duration) error {
	l := rep.Lives[0]
	if err := local.Until(ctx, r.normal()+lasts+recoverIn, "switchover in progress", func(context.Context) (bool, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, op := range l.ops {
			if op.Kind == string(forestall.Switchover) && op.EndedAt == nil && op.Weight > 0 {
				return true, nil
			}
		}
		return false, nil
	}); err != nil {
		return err
	}
	p, err := r.c.Leader(ctx)
	if err != nil {
		return err
	}
	p.Kill()
	rep.Leader = p.Name
	r.screen.say("killed the leader %s during the switchover", p.Name)
	if err := sleep(ctx, 5*time.Second); err != nil {
		return err
	}
	return p.Start()
}

// sum reads what is left to tell: where the work is, when it moved, and why.
func (r *runner) sum(ctx context.Context, l *Life, fault time.Time) error {
	g, err := r.c.API.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: l.Group})
	if err != nil {
		return err
	}
	l.keep(g)
	did := map[string]int{}
	for _, op := range g.Operations {
		if !op.CreatedAt.AsTime().After(fault.Add(-baseline / 2)) {
			continue // the placement
		}
		what := op.Kind + " " + op.State
		if did[what]++; did[what] == 1 {
			l.Operations = append(l.Operations, what)
		}
		moving := op.Kind == string(forestall.Switchover) || op.Kind == string(forestall.Failover)
		if !moving || op.State != string(forestall.Succeeded) {
			continue
		}
		l.Moved = true
		after := round(op.EndedAt.AsTime().Sub(fault).Seconds())
		l.MovedS = &after
		if l.FailedS != nil {
			lead := round(*l.FailedS - after)
			l.LeadTimeS = &lead
		}
		l.explain(ctx, r.c.API, op.Decision)
	}
	for i, what := range l.Operations {
		if did[what] > 1 {
			l.Operations[i] += fmt.Sprintf(" (%d)", did[what])
		}
	}
	if l.Said == "" {
		l.explain(ctx, r.c.API, l.Group)
	}
	return nil
}

func (l *Life) explain(ctx context.Context, api forestallpb.ControlPlaneClient, subject string) {
	e, err := api.Explain(ctx, &forestallpb.ExplainRequest{Subject: subject})
	if err != nil {
		l.Said = err.Error()
		return
	}
	l.Said, l.Identical = e.Decision.GetReason(), e.Identical
}

// spared gives the one that moved, and whose source then lived on, the lead over the
// failure of its twin.
func (rep *Report) spared() {
	for _, l := range rep.Lives {
		if l.FailedS != nil || l.MovedS == nil {
			continue
		}
		for _, twin := range rep.Lives {
			if twin.Prediction == "off" && twin.FailedS != nil {
				lead := round(*twin.FailedS - *l.MovedS)
				l.LeadTimeS = &lead
				l.Note = "the source survived without traffic; lead time is measured against the control group's failure"
			}
		}
	}
}

// judge says why a report does not pass; empty: it does.
func judge(rep *Report) string {
	for _, l := range rep.Lives {
		if l.Load.Wrong > 0 || l.Load.Doubled > 0 {
			return fmt.Sprintf("%s: %d incorrect and %d duplicate responses", l.Group, l.Load.Wrong, l.Load.Doubled)
		}
		if l.Prediction == "off" {
			continue // it is here to compare with
		}
		switch rep.Expect {
		case movedEarly:
			switch {
			case !l.Moved:
				return l.Group + " did not move: " + l.Said
			case l.LeadTimeS == nil || *l.LeadTimeS <= 0:
				return l.Group + " moved too late"
			case l.Load.faults() > 0:
				return fmt.Sprintf("%s: %d requests failed: %s", l.Group, l.Load.faults(), l.Load.Error)
			case l.Load.Lost > 0:
				return fmt.Sprintf("%s: %d acknowledged items lost", l.Group, l.Load.Lost)
			}
		case recovered:
			if l.Load.OK == 0 || l.Load.Lost > 0 {
				return fmt.Sprintf("%s: %d answered, %d acknowledged items lost", l.Group, l.Load.OK, l.Load.Lost)
			}
		case moved:
			if l.Load.OK == 0 || l.Load.faults() > 0 || l.Load.Lost > 0 {
				return fmt.Sprintf("%s: %d answered, %d failed, %d acknowledged items lost: %s", l.Group, l.Load.OK, l.Load.faults(), l.Load.Lost, l.Load.Error)
			}
		case unmoved:
			if l.Moved {
				return l.Group + " moved: " + l.Said
			}
		}
	}
	return ""
}

// generator is a running load.
type generator struct {
	p     *exec.Cmd
	lines sync.WaitGroup
	mu    sync.Mutex
	last  Tally
	ended bool
}

// load starts the kit's load against the group's router.
func (r *runner) load(sc Scenario, l *Life, rate int) (*generator, error) {
	args := r.kit.command(r.kit.Load, sc, Words{"target": l.spec.Listen.Address, "rate": fmt.Sprint(rate), "seed": fmt.Sprint(r.seed)})
	g := &generator{p: exec.Command(args[0], args[1:]...)}
	g.p.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	g.p.Stderr = os.Stderr
	out, err := g.p.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := g.p.Start(); err != nil {
		return nil, err
	}
	g.lines.Go(func() {
		for sc := bufio.NewScanner(out); sc.Scan(); {
			var t Tally
			if json.Unmarshal(sc.Bytes(), &t) == nil {
				g.mu.Lock()
				g.last = t
				g.mu.Unlock()
				if rate == r.kit.Rate {
					l.mu.Lock()
					l.line, l.pause = t, max(l.pause, t.PauseMS)
					l.mu.Unlock()
				}
			}
		}
	})
	return g, nil
}

// finish lets the load verify what it was told, and returns its last word.
func (g *generator) finish() (Tally, error) {
	g.ended = true
	_ = g.p.Process.Signal(syscall.SIGTERM)
	g.lines.Wait()
	err := g.p.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	if err == nil && !g.last.Final {
		err = errors.New("the load generator exited without a final report")
	}
	return g.last, err
}

func (g *generator) kill() {
	if !g.ended {
		_ = g.p.Process.Kill()
		_, _ = g.finish()
	}
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

func milliseconds(d time.Duration) float64 { return round(d.Seconds() * 1000) }

func round(s float64) float64 { return float64(int64(s*100+0.5)) / 100 }
