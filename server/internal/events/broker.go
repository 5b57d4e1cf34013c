// Package events keeps the latest events of a Raft log and streams them to watchers.
package events

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
)

// keptEvents is how much history a watch can resume from, at least; older
// revisions get a resync and read the state anew.
const keptEvents = 8192

// catchUp is how long a watch from a revision that this server has not reached
// waits for it: the caller may come from a server that is ahead. After that the
// revision is not of this history, and the caller reads the state anew.
const catchUp = 2 * time.Second

// Broker keeps the newest events and wakes those who follow. Events come in
// Raft order from the one goroutine that applies entries.
type Broker struct {
	mu     sync.Mutex // guards all below
	events []forestall.Event
	floor  uint64 // highest index that is no longer kept
	index  uint64 // highest index published
	more   chan struct{}
}

func NewBroker() *Broker { return &Broker{more: make(chan struct{})} }

// Publish takes what one applied entry changed, or that the state was restored:
// then there are no events, and what happened on the way is not known here.
func (b *Broker) Publish(index uint64, events []forestall.Event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	restored := len(events) == 0 && index > b.index+1
	if b.index == 0 || restored {
		b.events, b.floor = nil, index
		if len(events) > 0 {
			b.floor = index - 1
		}
	}
	b.index = max(b.index, index)
	if len(events) == 0 && !restored {
		return
	}
	b.events = append(b.events, events...)
	// Watchers may still read the old slice, so events are dropped by copying, in batches.
	if extra := len(b.events) - keptEvents; extra > keptEvents/8 {
		b.floor = b.events[extra-1].Index
		// An index is kept whole or not at all.
		for extra < len(b.events) && b.events[extra].Index == b.floor {
			extra++
		}
		b.events = append([]forestall.Event(nil), b.events[extra:]...)
	}
	close(b.more)
	b.more = make(chan struct{})
}

// since returns the events after a revision, the revision they reach, whether
// that history is complete, and a channel that closes when there is more.
func (b *Broker) since(after uint64) (events []forestall.Event, complete bool, more <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if after < b.floor {
		return nil, false, b.more
	}
	lo, hi := 0, len(b.events)
	for lo < hi {
		if mid := (lo + hi) / 2; b.events[mid].Index <= after {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return b.events[lo:len(b.events):len(b.events)], true, b.more
}

// Revision is the newest published index.
func (b *Broker) Revision() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.index
}

// reaches waits, at most catchUp, until a revision is published here.
func (b *Broker) reaches(ctx context.Context, revision uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUp)
	defer cancel()
	for {
		_, _, more := b.since(revision)
		if b.Revision() >= revision {
			return true
		}
		select {
		case <-more:
		case <-ctx.Done():
			return b.Revision() >= revision // entries without events wake nobody
		}
	}
}

// Follow sends every event after the revision, in order and each once, until
// ctx or send ends it. Where history is gone, or never was, it calls resync with
// the revision to go on from. ErrUnavailable: this server knows of nothing yet.
func (b *Broker) Follow(ctx context.Context, after uint64, send func(forestall.Event) error, resync func(uint64) error) error {
	known := b.reaches(ctx, after)
	if !known && b.Revision() == 0 {
		return fmt.Errorf("watch after %d: this server has not applied any log entries yet: %w", after, forestall.ErrUnavailable)
	}
	for {
		events, complete, more := b.since(after)
		if !complete || !known {
			known = true
			after = b.Revision()
			if err := resync(after); err != nil {
				return err
			}
			continue
		}
		for _, e := range events {
			if err := send(e); err != nil {
				return err
			}
			after = e.Index
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-more:
		}
	}
}

// List returns about limit events after a revision, and the revision to continue from.
// An empty group selects all groups.
func (b *Broker) List(after uint64, group forestall.GroupID, limit int) ([]forestall.Event, uint64) {
	index := b.Revision() // before: what comes meanwhile is not skipped
	events, complete, _ := b.since(after)
	if !complete {
		b.mu.Lock()
		floor := b.floor
		b.mu.Unlock()
		events, _, _ = b.since(floor)
	}
	if group != "" {
		events = slices.DeleteFunc(slices.Clone(events), func(e forestall.Event) bool { return e.Group != group })
	}
	if after == 0 && len(events) > limit { // without a revision to go on from, the newest are meant
		return events[len(events)-limit:], index
	}
	var out []forestall.Event
	for _, e := range events {
		// An index is given whole: the client goes on after it.
		if len(out) >= limit && e.Index != out[len(out)-1].Index {
			return out, out[len(out)-1].Index
		}
		out = append(out, e)
	}
	return out, index
}
