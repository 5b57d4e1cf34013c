// Package lan implements an Ethernet switch in user space, with TAP devices as ports.
// It can delay, drop, duplicate, reorder, corrupt or throttle frames for each pair of
// ports and each direction, driven by a seed. It needs only the tun kernel module.
package lan

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Link describes the faults applied to frames from one port to another. The zero value
// forwards them immediately.
type Link struct {
	Cut    bool
	Delay  time.Duration
	Jitter time.Duration // maximum random extra delay; it does not reorder frames
	// The following fields are probabilities per frame, in [0, 1].
	Loss      float64
	Duplicate float64
	Reorder   float64 // the frame skips the delay
	Corrupt   float64 // one bit is flipped
	Rate      int     // bytes per second; 0: no limit
	MTU       int     // larger packets are dropped; 0: no limit
}

// backlog is the queue length of a rate-limited link, in time. Further frames are dropped, as
// by a router with a full queue.
const backlog = 500 * time.Millisecond

// lane is one direction between two ports.
type lane struct {
	mu     sync.Mutex // guards all below
	link   Link
	random *rand.Rand
	free   time.Time // when the rate limiter will have sent all queued frames
	last   time.Time // arrival time of the latest frame that was not reordered
}

// arrival is a frame with its delivery time.
type arrival struct {
	at    time.Time
	frame []byte
}

func (l *lane) set(link Link) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.link = link
}

// pass returns zero, one or two deliveries for a frame that is sent now. It may retain the
// frame, but does not modify it.
func (l *lane) pass(now time.Time, frame []byte) []arrival {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.link.Cut || l.link.MTU > 0 && len(frame)-header > l.link.MTU || l.random.Float64() < l.link.Loss {
		return nil
	}
	at := now
	if l.link.Rate > 0 {
		if l.free.Sub(now) > backlog {
			return nil
		}
		if l.free.Before(now) {
			l.free = now
		}
		l.free = l.free.Add(time.Duration(len(frame)) * time.Second / time.Duration(l.link.Rate))
		at = l.free
	}
	if l.random.Float64() >= l.link.Reorder {
		at = at.Add(l.link.Delay)
		if l.link.Jitter > 0 {
			at = at.Add(time.Duration(l.random.Int64N(int64(l.link.Jitter))))
		}
		if at.Before(l.last) {
			at = l.last
		}
		l.last = at
	}
	if l.random.Float64() < l.link.Corrupt {
		frame = slices.Clone(frame)
		bit := l.random.IntN(8 * (len(frame) - header))
		frame[header+bit/8] ^= 1 << (bit % 8)
	}
	out := []arrival{{at, frame}}
	if l.random.Float64() < l.link.Duplicate {
		out = append(out, out[0])
	}
	return out
}
