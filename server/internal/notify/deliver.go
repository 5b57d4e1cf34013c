package notify

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/internal/receiver"
)

const (
	pollEvery = 500 * time.Millisecond
	// suspectAfter is the number of attempts after which an internal error may be due to the message.
	suspectAfter = 3
	// recordEvery limits how often the same failure is written to the log.
	recordEvery = time.Minute
)

var retries = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// Run queues and delivers messages until ctx, the leadership, ends. Each receiver has its own
// goroutine, so that one that is down delays no other.
func (s *Service) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	var served sync.Map
	c := &collector{Service: s, since: time.Now()}
	for failed, identified := false, false; ctx.Err() == nil; backoff.Sleep(ctx, pollEvery) {
		identified = identified || s.identifyAll(ctx)
		err := c.pass(ctx)
		if err != nil && !failed && ctx.Err() == nil {
			s.Log.Warn("failed to queue notices and alerts; retrying", "err", err)
		}
		failed = err != nil
		for _, name := range receiverNames(s.Raft.State()) {
			if _, taken := served.LoadOrStore(name, true); !taken {
				running.Go(func() {
					defer served.Delete(name)
					s.serve(ctx, name)
				})
			}
		}
	}
}

// serve delivers a receiver's pending entries in order, and returns when there are none.
func (s *Service) serve(ctx context.Context, name string) {
	var last *receiver.Failure
	for failures := 0; ctx.Err() == nil; {
		state := s.Raft.State()
		q, p := s.queue.of(state), progressOf(state, name)
		if !hasReceiver(state, name) || !p.Started || p.Cursor >= q.Last {
			return
		}
		r, err := s.open(state, name)
		pending := q.pending(name, r.Target, p)
		if len(pending) == 0 { // the rest is for other receivers
			s.record(ctx, name, func(p *progress) { p.Cursor = max(p.Cursor, q.Last) })
			return
		}
		e := pending[0]
		if failures >= suspectAfter && failures%2 == 1 && last.Internal && p.Ahead < e.Number { // test whether the receiver fails only on e
			if i := slices.IndexFunc(pending, func(other entry) bool { return other.Subject() != e.Subject() }); i > 0 {
				e = pending[i]
			}
		}
		if s.Raft.Confirm(ctx) != nil { // another leader may be sending the same entry
			return
		}
		if err != nil {
			last = &receiver.Failure{Reason: err.Error()}
		} else {
			last = s.send(ctx, name, r, e.Message)
		}
		if last != nil && ctx.Err() != nil {
			return
		}
		if s.noteResult(ctx, name, p, e, e.Number == pending[0].Number, last) {
			failures = 0
			backoff.Sleep(ctx, r.Interval())
			continue
		}
		s.awaitRetry(ctx, name, max(last.RetryAfter, retries.Delay(failures)), last.RetryAfter)
		failures++
	}
}

// noteResult records an attempt to deliver e, and reports whether e is done.
func (s *Service) noteResult(ctx context.Context, name string, before progress, e entry, inOrder bool, f *receiver.Failure) (done bool) {
	done = f == nil || inOrder && (f.Rejected || f.Internal && before.Ahead > e.Number)
	if f != nil && (done || f.Reason != before.Error) {
		s.Log.Warn("delivery to a receiver failed", "receiver", name, "retrying", !done, "reason", f.Reason)
	}
	if !done && f.Reason == before.Error && time.Since(before.At) < recordEvery {
		return false
	}
	s.record(ctx, name, func(p *progress) {
		switch p.noteAttempt(s.ID, f); {
		case done && inOrder:
			p.Cursor = max(p.Cursor, e.Number)
		case done:
			p.Ahead = e.Number
		}
	})
	return done
}

// record commits a change of progress. It retries until the leadership ends, because a delivery that is not
// recorded is repeated.
func (s *Service) record(ctx context.Context, name string, change func(*progress)) {
	for s.updateProgress(ctx, name, change) != nil && backoff.Sleep(ctx, pollEvery) {
	}
}

// awaitRetry waits for delay. Once the time that the receiver has demanded is over, a successful test or a
// change of the receiver ends the wait.
func (s *Service) awaitRetry(ctx context.Context, name string, delay, demanded time.Duration) {
	for waited := time.Duration(0); waited < delay && backoff.Sleep(ctx, min(pollEvery, delay-waited)); {
		if waited += pollEvery; waited >= demanded && progressOf(s.Raft.State(), name).Error == "" {
			return
		}
	}
}
