package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/claims"
	"github.com/forestall/forestall/internal/testkit/history"
	"github.com/forestall/forestall/jepsen-style-tests/register"
)

// Timing and load of a round.
const (
	warmUp = time.Second             // client load before the fault
	quiet  = 1500 * time.Millisecond // how long all writes must succeed for recovery
	limit  = time.Minute             // maximum time to recover after the fault is removed
	// Client timeouts.
	apiTimeout      = 2 * time.Second
	databaseTimeout = 3 * time.Second
	beat            = 100 * time.Millisecond // interval of the writes that measure control plane availability
	records         = 3
	// Writes per second to each database: through the router on persistent and on new
	// connections, and directly to each copy. A login costs as much as about 20 writes, and one
	// machine runs all hosts.
	keptRate, freshRate, directRate = 10, 1, 1
)

// round is one fault and its results.
type round struct {
	Number  int       `json:"number"`
	Nemesis string    `json:"nemesis"`
	Target  string    `json:"target"` // the database that the fault and the manual operation target
	Whom    string    `json:"whom"`
	Manual  string    `json:"manual,omitempty"` // the manual operation started during the fault
	DBA     *dbaWork  `json:"dba,omitempty"`
	Began   time.Time `json:"began"`
	Struck  time.Time `json:"struck"`
	Undone  time.Time `json:"undone"`
	Ended   time.Time `json:"ended"`
	// The longest times without a commit during the fault, for the control plane and for the
	// target database, and without a response of the shop.
	Pause         time.Duration    `json:"pause_ns"`
	DatabasePause time.Duration    `json:"database_pause_ns"`
	ShopPause     time.Duration    `json:"shop_pause_ns"`
	Records       register.Verdict `json:"records"`
	Databases     []outcome        `json:"databases"`
	Violations    []string         `json:"violations,omitempty"`

	beats, writes []history.Write // for the report's chart; times are since Began
}

func (r *round) addViolation(format string, args ...any) {
	r.Violations = append(r.Violations, fmt.Sprintf(format, args...))
}

// load is the set of clients in a round.
type load struct {
	name      string
	ops       *register.Recorder
	pulse     *pulse
	shop      *shopClients
	databases []workload
	stop      func() // waits for outstanding operations; may be called more than once
}

// startLoad starts the clients of a round.
func (s *suite) startLoad(ctx context.Context, n nemesis, r *round) (load, error) {
	l := load{name: fmt.Sprintf("round-%d", r.Number), ops: register.NewRecorder(), pulse: &pulse{began: r.Began}, shop: &shopClients{began: r.Began}}
	ctx, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	l.stop = func() { cancel(); clients.Wait() }
	for _, db := range s.world.databases {
		started, err := s.world.startWorkload(ctx, db, l.name, n, db.id == r.Target, &clients) // pools on every database would overload two cores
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
			// Add a read-only client, because a client that also writes can spend the whole fault
			// waiting for the isolated server.
			reader := c
			reader.ID, reader.Read, reader.OnlyReads = len(s.apis)+i, "stale", true
			reader.Dice = rand.New(rand.NewPCG(s.seed, c.Dice.Uint64()))
			clients.Go(func() { reader.Run(ctx) })
		}
		clients.Go(func() { c.Run(ctx) })
	}
	clients.Go(func() { l.pulse.run(ctx, s.apis[0].Client, l.name) })
	l.shop.start(ctx, s.world, &clients)
	return l, nil
}

// runRound starts the load, injects a fault, waits for recovery and checks the histories. An
// error means that the suite failed or the cluster cannot continue.
func (s *suite) runRound(ctx context.Context, n nemesis, number int) (r round, err error) {
	random := rand.New(rand.NewPCG(s.seed, uint64(number)))
	if err := s.world.healthy(ctx, 2*limit); err != nil {
		return r, fmt.Errorf("before %s: %w", n.name, err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var temporary temporaryGroup
	if n.setUp != nil {
		if temporary, err = n.setUp(ctx, s.world, number); err != nil {
			return r, fmt.Errorf("set up %s: %w", n.name, err)
		}
		n.inject = temporary.injector
	}
	db := n.target(s.world.databases, random)
	work, err := s.engine.administer(ctx, s.world, db, s.seed, number)
	if err != nil {
		return r, fmt.Errorf("DBA work before %s: %w", n.name, err)
	}
	r = round{Number: number, Nemesis: n.name, Target: db.id, Began: time.Now()}
	r.addDBAWork(work)
	l, err := s.startLoad(ctx, n, &r)
	if err != nil {
		return r, err
	}
	defer l.stop()
	if err := sleep(ctx, warmUp); err != nil {
		return r, err
	}
	r.awaitNoCause(ctx, s.world) // the previous round's cause would count as wrong in this round
	said, err := s.world.record(ctx)
	if err != nil {
		return r, err
	}
	defer said.Stop()
	if err := s.injectFault(ctx, n, db, &r, l, random); err != nil {
		return r, fmt.Errorf("%s of %s: %w", n.name, r.Whom, err)
	}
	if err := local.Until(ctx, limit, "recovery", func(context.Context) (bool, error) {
		err := s.world.supervise()
		since := time.Since(r.Began) - quiet
		for _, db := range l.databases {
			if !steady(db.routed(), db.rows.Now()-quiet) {
				return false, errors.Join(err, fmt.Errorf("writes to %s fail", db.id))
			}
			if !db.poolsSteady(db.rows.Now() - quiet) {
				return false, errors.Join(err, fmt.Errorf("writes of a connection pool to %s fail", db.id))
			}
		}
		if !steady(l.shop.all(), since) {
			return false, errors.Join(err, fmt.Errorf("requests to %s fail", shop))
		}
		return since > r.Undone.Sub(r.Began) && steady(l.pulse.all(), since), err
	}); err != nil {
		if ctx.Err() != nil {
			return r, ctx.Err()
		}
		r.addViolation("liveness: %v after the fault was removed", err)
	}
	if n.class()&claims.Load != 0 {
		r.awaitNoCause(ctx, s.world)
	}
	r.checkStatements(ctx, n, l, said)
	l.stop()
	r.Ended = time.Now()
	err = s.checkRound(ctx, n, &r, l)
	if err == nil && n.setUp != nil {
		err = temporary.finish(ctx, s.world, &r)
	}
	if n.switchovers > 0 {
		r.checkSwitchovers(n.switchovers)
	}
	if n.tolerated {
		r.checkTolerated()
	}
	return r, err
}

// injectFault injects a fault, checks availability while it persists, and always removes it.
func (s *suite) injectFault(ctx context.Context, n nemesis, db database, r *round, l load, random *rand.Rand) (err error) {
	lasts := n.lasts
	if lasts == 0 {
		lasts = 4*time.Second + time.Duration(random.Int64N(int64(4*time.Second)))
	}
	striking, cancel := context.WithTimeout(ctx, 3*limit)
	defer cancel()
	r.Struck = time.Now()
	target, undo, err := n.inject(striking, s.world, db, random)
	r.Whom = target
	injected := time.Now() // some faults take a while to prepare
	if n.tolerated {
		injected = r.Struck // a stall must not last longer than planned
	}
	if err == nil {
		err = s.interfere(ctx, n, r, random)
	}
	if err == nil {
		err = sleep(ctx, lasts-time.Since(injected))
	}
	if err == nil && !n.disruptsAll && !n.tolerated {
		err = s.awaitGroups(ctx, n, r, l, injected)
	}
	r.Undone = time.Now()
	if undo != nil {
		err = errors.Join(err, undo())
	}
	if err == nil && n.tolerated {
		err = sleep(ctx, aftermath)
	}
	return err
}

// checkRound reads the databases back, checks all histories and records the results in r.
func (s *suite) checkRound(ctx context.Context, n nemesis, r *round, l load) error {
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
	r.ShopPause = pauseOf(l.shop.all(), r.Struck.Sub(r.Began), r.Undone.Sub(r.Began))
	r.Records = register.Check(l.ops.History(), 20*time.Second)
	for _, name := range r.Records.Illegal {
		if r.Nemesis != control && !n.losesCommits {
			r.addViolation("linearizability: the history of %s is not linearizable", name)
		}
	}
	if r.Records.Picture != nil {
		if err := errors.Join(r.Records.Picture(filepath.Join(s.out, l.name+".html")), s.write(l.name+".jsonl", lines(l.ops.History()))); err != nil {
			return err
		}
	}
	if err := s.checkReplicasEqual(ctx, l); err != nil {
		r.addViolation("replication: %v", err)
	}
	return s.deleteRecords(ctx, n, r, l)
}

// pauseOf returns the longest time without an acknowledgement during a fault. A pause that has
// not ended counts up to the end of the fault.
func pauseOf(writes []history.Write, from, to time.Duration) time.Duration {
	return history.History{Writes: writes}.Gap(from, to, history.Every).Length()
}

// steady reports whether there were writes after since, and all of them succeeded.
func steady(writes []history.Write, since time.Duration) bool {
	n := len(writes)
	for ; n > 0 && writes[n-1].Ended > since; n-- {
		if writes[n-1].Outcome != history.OK {
			return false
		}
	}
	return n < len(writes)
}

// checkReplicasEqual waits until stale reads from all servers return the same records.
func (s *suite) checkReplicasEqual(ctx context.Context, l load) error {
	return local.Until(ctx, 20*time.Second, "identical state on all servers", func(ctx context.Context) (bool, error) {
		var first *forestallpb.ListEnvironmentsResponse
		for _, api := range s.apis[1:] {
			r, err := api.ListEnvironments(ctx, &forestallpb.ListEnvironmentsRequest{Consistency: "stale"})
			if err != nil {
				return false, err
			}
			r.Index = 0 // the index of the last applied entry, which may be unrelated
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

// deleteRecords deletes the records of a round. In a round that mostly lacks a leader, a record
// may never have been written.
func (s *suite) deleteRecords(ctx context.Context, n nemesis, r *round, l load) error {
	for i := range records {
		id := fmt.Sprintf("%s-%d", l.name, i)
		existed := slices.ContainsFunc(l.ops.History(), func(o register.Operation) bool {
			return o.Record == id && o.Outcome == register.OK && (o.Kind != register.Get || o.Revision > 0)
		})
		_, err := s.world.DeleteEnvironment(ctx, &forestallpb.DeleteEnvironmentRequest{Id: id, RequestId: id + "-gone"})
		switch missing := errors.Is(err, forestall.ErrUnknown); {
		case missing && existed && !n.losesCommits:
			r.addViolation("durability: record %s was written, but no longer exists", id)
		case !missing && err != nil:
			return err
		}
	}
	return nil
}

// pulses is the number of records that the pulse writes in turn. A Raft entry holds only one
// write per record, so writes to the same record would wait for each other.
const pulses = int(apiTimeout / beat)

// pulse writes to the control plane at a fixed rate without waiting for responses, to measure
// when it commits.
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
			w.Ended = time.Since(p.began) // set under the lock, so that writes is sorted by time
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
