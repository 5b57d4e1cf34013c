package redis

import (
	"time"

	"github.com/forestall/forestall/internal/host/procset"
)

// stalledAfter is how long a server must be blocked in the kernel before its storage counts
// as hung. A slow disk can delay a single write for several seconds.
const stalledAfter = 15 * time.Second

const suspended = "the server is suspended"

// stall tracks how long an unresponsive server has been in uninterruptible sleep. This
// distinguishes hung storage from a slow command, which uses CPU time.
type stall struct {
	first procset.Proc
	since time.Time
}

// next returns the state after a further sample of the server's main thread. Background
// threads may use a tenth of a second of CPU time without ending a stall.
func (s stall) next(server procset.Proc, now time.Time) stall {
	switch {
	case server.State != 'D':
		return stall{}
	case server.PID != s.first.PID || server.CPU > s.first.CPU+10:
		return stall{first: server, since: now}
	}
	return s
}

func (s stall) hung(now time.Time) bool { return !s.since.IsZero() && now.Sub(s.since) >= stalledAfter }

// halted returns the reason if the unresponsive server in p is suspended or blocked on I/O. It
// returns "" if the server may just be running a slow command.
func (d *Driver) halted(p resourceDir) string {
	server, ok := p.server()
	if ok && server.Stopped() {
		return suspended
	}
	stored, _ := d.stalls.Load(p.String())
	s, _ := stored.(stall)
	now := time.Now()
	s = s.next(server, now)
	d.stalls.Store(p.String(), s)
	if s.hung(now) {
		return "the server has been blocked on I/O for " + now.Sub(s.since).Round(time.Second).String() + "; check its disk"
	}
	return ""
}
