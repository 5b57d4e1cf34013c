package main

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	controlEvery = 5 * time.Millisecond
	// jitter is the lateness of a timer that is normal on a responsive machine.
	jitter = 5 * time.Millisecond
)

type span struct{ from, to time.Time }

// overlap returns how long s and other coincide.
func (s span) overlap(other span) time.Duration {
	if other.from.After(s.from) {
		s.from = other.from
	}
	if other.to.Before(s.to) {
		s.to = other.to
	}
	return max(0, s.to.Sub(s.from))
}

// stallMeter records when this process had to wait for the machine. It repeats a control
// operation that does not involve the target: a short sleep and a write to a file.
type stallMeter struct {
	mu     sync.Mutex
	due    time.Time // when the running control operation should finish
	recent []span    // stalls of the last minute
	total  time.Duration
}

func startStallMeter(ctx context.Context, file io.Writer) *stallMeter {
	m := &stallMeter{due: time.Now().Add(controlEvery)}
	go func() {
		for ctx.Err() == nil {
			time.Sleep(controlEvery)
			_, _ = file.Write([]byte{0}) // only the duration matters
			m.record(time.Now())
		}
	}()
	return m
}

func (m *stallMeter) record(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if late := now.Sub(m.due); late > jitter {
		m.recent = slices.DeleteFunc(m.recent, func(s span) bool { return m.due.Sub(s.to) > time.Minute })
		m.recent = append(m.recent, span{m.due, now})
		m.total += late
	}
	m.due = now.Add(controlEvery)
}

// during returns how long the machine was stalled within s, including a stall that has not ended.
func (m *stallMeter) during(s span) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	var sum time.Duration
	for _, stall := range m.recent {
		sum += stall.overlap(s)
	}
	if now := time.Now(); now.Sub(m.due) > jitter {
		sum += span{m.due, now}.overlap(s)
	}
	return sum
}

func (m *stallMeter) sum() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.total
}
