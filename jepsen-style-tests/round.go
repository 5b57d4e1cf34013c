package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/jepsen-style-tests/register"
	"github.com/forestall/forestall/test/history"
)

// How a round is laid out.
const (
	warmUp = time.Second             // of all clients, before the harm
	quiet  = 1500 * time.Millisecond // in which all must go well, for it to be over
	limit  = time.Minute             // within which it must be, once undone
	// Callers give up after these.
	apiTimeout      = 2 * time.Second
	databaseTimeout = 3 * time.Second
	beat            = 100 * time.Millisecond // between two writes that show when servers commit
	records         = 3
	// Writes to each database per second: by way of the router, on connections that are
	// kept and on new ones, and past it, to each of its servers. A login costs as much as
	// some 20 writes, and one machine carries all hosts.
	keptRate, freshRate, directRate = 10, 1, 1
)

// round is one harm and what came of it.
type round struct {
	Number  int       `json:"number"`
	Nemesis string    `json:"nemesis"`
	Target  string    `json:"target"` // the database that the fault and the operator aim at
	Whom    string    `json:"whom"`
	Manual  string    `json:"manual,omitempty"` // the operation ordered during the fault
	Began   time.Time `json:"began"`
	Struck  time.Time `json:"struck"`
	Undone  time.Time `json:"undone"`
	Ended   time.Time `json:"ended"`
	// The longest times without a commit that the harm caused, of the control plane
	// and of the target.
	Pause         time.Duration    `json:"pause_ns"`
	DatabasePause time.Duration    `json:"database_pause_ns"`
	Records       register.Verdict `json:"records"`
	Databases     []outcome        `json:"databases"`
	Violations    []string         `json:"violations,omitempty"`

	beats, writes []history.Write // for the picture; times since Began
}

func (r *round) broke(format string, args ...any) {
	r.Violations = append(r.Violations, fmt.Sprintf(format, args...))
}

// load is all clients of a round.
type load struct {
	name      string
	ops       *register.Recorder
	pulse     *pulse
	databases []workload
	stop      func() // returns when each operation has its outcome; may be called again
}

// begin starts them.
func (s *suite) begin(ctx context.Context, r *round) (load, error) {
	l := load{name: fmt.Sprintf("round-%d", r.Number), ops: register.NewRecorder(), pulse: &pulse{began: r.Began}}
	ctx, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	l.stop = func() { cancel(); clients.Wait() }
	for _, db := range s.world.databases {
		started, err := s.world.startWorkload(ctx, db, l.name, &clients)
		if err != nil {
			l.stop()
			return l, err
		}
		l.databases = append(l.databases, started)
	}
	for i, api := range s.apis {
		c := register.Client{
			ID: i, API: api.Client, Server: api.server, Timeout: apiTimeout, Every: 150 * time.Millisecond,
			Read: "linearizable", Dice: rand.New(rand.NewPCG(s.seed, uint64(r.Number)<<8+uint64(i))), To: l.ops,
		}
		for i := range records {
			c.Records = append(c.Records, fmt.Sprintf("%s-%d", l.name, i))
		}
		if r.Nemesis == control {
			// A client that writes can spend the whole fault waiting for the isolated server.
			reader := c
			reader.ID, reader.Read, reader.OnlyReads = len(s.apis)+i, "stale", true
			reader.Dice = rand.New(rand.NewPCG(s.seed, c.Dice.Uint64()))
			clients.Go(func() { reader.Run(ctx) })
		}
		clients.Go(func() { c.Run(ctx) })
	}
	clients.Go(func() { l.pulse.run(ctx, s.apis[0].Client, l.name) })
	return l, nil
}

// fight does one round: load, harm, recovery, judgement. An error is one of the
// suite, or a cluster that cannot go on.
func (s *suite) fight(ctx context.Context, n nemesis, number int) (r round, err error) {
	dice := rand.New(rand.NewPCG(s.seed, uint64(number)))
	if err := s.world.healthy(ctx, 2*limit); err != nil {
		return r, fmt.Errorf("before %s: %w", n.name, err)
	}
	db := n.target(s.world.databases, dice)
	r = round{Number: number, Nemesis: n.name, Target: db.id, Began: time.Now()}
	l, err := s.begin(ctx, &r)
	if err != nil {
		return r, err
	}
	defer l.stop()
	if err := sleep(ctx, warmUp); err != nil {
		return r, err
	}
	if err := s.harm(ctx, n, db, &r, l, dice); err != nil {
		return r, fmt.Errorf("%s of %s: %w", n.name, r.Whom, err)
	}
	if err := local.Until(ctx, limit, "recovery", func(context.Context) (bool, error) {
		err := s.world.supervise()
		since := time.Since(r.Began) - quiet
		for _, db := range l.databases {
			if !steady(db.routed(), db.rows.Now()-quiet) {
				return false, errors.Join(err, fmt.Errorf("writes to %s fail", db.id))
			}
		}
		return since > r.Undone.Sub(r.Began) && steady(l.pulse.all(), since), err
	}); err != nil {
		if ctx.Err() != nil {
			return r, ctx.Err()
		}
		r.broke("liveness: %v after the fault was removed", err)
	}
	l.stop()
	r.Ended = time.Now()
	err = s.judge(ctx, &r, l)
	if n.planned {
		r.checkSwitchovers()
	}
	return r, err
}

// harm injects a fault, checks availability while it persists, and always removes it.
func (s *suite) harm(ctx context.Context, n nemesis, db database, r *round, l load, dice *rand.Rand) (err error) {
	lasts := n.lasts
	if lasts == 0 {
		lasts = 4*time.Second + time.Duration(dice.Int64N(int64(4*time.Second)))
	}
	striking, cancel := context.WithTimeout(ctx, 3*limit)
	defer cancel()
	r.Struck = time.Now()
	whom, undo, err := n.strike(striking, s.world, db, dice)
	r.Whom = whom
	injected := time.Now() // some faults take a while to prepare
	if err == nil {
		err = s.interfere(ctx, n, r, dice)
	}
	if err == nil {
		err = sleep(ctx, lasts-time.Since(injected))
	}
	if err == nil && !n.disruptsAll {
		err = s.awaitPrimaries(ctx, n, r, l, injected)
	}
	r.Undone = time.Now()
	if undo != nil {
		err = errors.Join(err, undo())
	}
	return err
}

// judge reads back, compares, and fills in what the histories prove.
func (s *suite) judge(ctx context.Context, r *round, l load) error {
	for _, db := range l.databases {
		final, err := s.world.readBack(ctx, db)
		if err != nil {
			return err
		}
		h, err := db.rows.Finish(final)
		if err != nil {
			return err
		}
		r.checkDatabase(db, h)
	}
	r.beats = l.pulse.all()
	r.Pause = pauseOf(r.beats, r.Struck.Sub(r.Began), r.Undone.Sub(r.Began))
	r.Records = register.Check(l.ops.History(), 20*time.Second)
	for _, name := range r.Records.Illegal {
		if r.Nemesis != control {
			r.broke("linearizability: the history of %s is not linearizable", name)
		}
	}
	if r.Records.Picture != nil {
		if err := errors.Join(r.Records.Picture(filepath.Join(s.out, l.name+".html")), s.write(l.name+".jsonl", lines(l.ops.History()))); err != nil {
			return err
		}
	}
	if err := s.same(ctx, l); err != nil {
		r.broke("replication: %v", err)
	}
	return s.forget(ctx, l.name)
}

// pauseOf is the longest time without an acknowledgement that a harm caused; where
// it did not end, as long as it lasted.
func pauseOf(writes []history.Write, from, to time.Duration) time.Duration {
	return history.History{Writes: writes}.Gap(from, to, history.Every).Length()
}

// steady reports whether there were writes since then, and all went well.
func steady(writes []history.Write, since time.Duration) bool {
	n := len(writes)
	for ; n > 0 && writes[n-1].Ended > since; n-- {
		if writes[n-1].Outcome != history.OK {
			return false
		}
	}
	return n < len(writes)
}

// same waits until all servers hold the same of what a round wrote, each by itself.
func (s *suite) same(ctx context.Context, l load) error {
	return local.Until(ctx, 20*time.Second, "identical state on all servers", func(ctx context.Context) (bool, error) {
		var first *forestallpb.ListEnvironmentsResponse
		for _, api := range s.apis[1:] {
			r, err := api.ListEnvironments(ctx, &forestallpb.ListEnvironmentsRequest{Consistency: "stale"})
			if err != nil {
				return false, err
			}
			r.Index = 0 // of the last entry, which may be of anything
			if first == nil {
				first = r
			}
			if !proto.Equal(first, r) {
				return false, fmt.Errorf("%s holds %v, %s holds %v", s.apis[1].server, first, api.server, r)
			}
		}
		return true, nil
	})
}

// forget deletes the records of a round.
func (s *suite) forget(ctx context.Context, name string) error {
	for i := range records {
		if _, err := s.world.DeleteEnvironment(ctx, &forestallpb.DeleteEnvironmentRequest{Id: fmt.Sprintf("%s-%d", name, i), RequestId: fmt.Sprintf("%s-%d-gone", name, i)}); err != nil {
			return err
		}
	}
	return nil
}

// pulses is how many records the pulse writes in turn: one entry of the log has one
// write of each, and none is to wait for another.
const pulses = int(apiTimeout / beat)

// pulse writes to the control plane at a steady rate, whatever becomes of its
// writes, which shows when it commits.
type pulse struct {
	began time.Time

	mu     sync.Mutex // guards writes
	writes []history.Write
}

func (p *pulse) all() []history.Write {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writes[:len(p.writes):len(p.writes)]
}

func (p *pulse) run(ctx context.Context, api *client.Client, name string) {
	var beats sync.WaitGroup
	defer beats.Wait()
	tick := time.NewTicker(beat)
	defer tick.Stop()
	for seq := 1; ; seq++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		beats.Go(func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), apiTimeout)
			defer cancel()
			w := history.Write{ID: history.ID{Seq: int64(seq)}, Invoked: time.Since(p.began), Outcome: history.OK}
			if _, err := api.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{
				Environment: &forestallpb.Environment{Id: fmt.Sprintf("pulse-%d", seq%pulses), FailureDomain: []string{"lan", "pulse"}, HourlyCost: float64(seq)}, RequestId: fmt.Sprintf("%s-pulse-%d", name, seq),
			}); err != nil {
				w.Outcome, w.Kind = history.Unknown, err.Error()
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			w.Ended = time.Since(p.began) // under the lock: in order
			p.writes = append(p.writes, w)
		})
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
