// Package guardian stops a writer on its own host when its lease expires (safety rules
// 1, 2 and 9). It stores the highest epoch of each group on disk, and counts each
// lease from the time when it was requested. The guardian is a separate process, so it
// keeps working if the agent is killed or frozen.
//
// Group is a pure state machine for one group. Guardian adds the clock, the disk and
// the stopping of processes. Serve and Client connect it to the agent through a Unix
// socket. The guardian never selects a writer; the servers do.
package guardian

import (
	"fmt"
	"time"

	"github.com/forestall/forestall"
)

// Clock is one reading of the host's clocks. They diverge if the host is suspended
// (Boot advances, Mono does not) or paused by a hypervisor (Wall is corrected
// afterwards). Such a gap suspends the right to write until the next renewal.
type Clock struct {
	Mono time.Duration `json:"mono"` // CLOCK_MONOTONIC
	Boot time.Duration `json:"boot"` // CLOCK_BOOTTIME
	Wall time.Duration `json:"wall"` // CLOCK_REALTIME since 1970; may be stepped
}

// Clock tolerances.
const (
	// Gap is the largest tolerated divergence of two clocks between checks, and the
	// largest tolerated delay of a check. NTP slews by at most 0.5 ms per second.
	Gap = 500 * time.Millisecond
	// Tick is the interval at which a held lease is checked.
	Tick = 100 * time.Millisecond
	// What is kept of a lease at its end for stopping, because what must have ended
	// by then is not begun then: one part in stopShare, at least stopLeast. On two
	// cores that eight nodes keep busy a stop took up to 115 ms, finding the process
	// set included (TestNothingIsWrittenAfterTheLeaseWhoeverIsKilledOrStopped).
	stopShare = 10
	stopLeast = 250 * time.Millisecond
)

// ErrRevoked is returned for an epoch that can never be granted again, because it was
// revoked or its lease expired. It wraps forestall.ErrRefused.
var ErrRevoked = fmt.Errorf("permanently revoked: %w", forestall.ErrRefused)

// Group is the guardian's state for one group. Only the exported fields are stored on
// disk. After they are loaded, the lease of Holder therefore counts as expired, and
// earlier tickets are invalid (see Born).
type Group struct {
	Epoch    uint64               `json:"epoch"`              // highest epoch ever admitted or granted
	Burned   uint64               `json:"burned,omitempty"`   // epochs up to this one are permanently revoked
	Holder   forestall.ResourceID `json:"holder,omitempty"`   // the writer of Epoch; empty if there is none on this node
	Stopping forestall.ResourceID `json:"stopping,omitempty"` // a former writer that is not yet confirmed to have stopped
	Blind    bool                 `json:"blind,omitempty"`    // the guard file was unreadable, so Epoch may be too low
	Promised PeerGrant            `json:"promised,omitzero"`  // the outstanding peer grant to a writer on another node
	Withheld uint64               `json:"withheld,omitempty"` // epochs up to this one get no more peer grants
	// Glass is the break-glass promotion on this node, if any. Its resource writes without
	// a lease and is not the Holder.
	Glass forestall.BreakGlassPromotion `json:"glass,omitzero"`

	age    time.Duration // time passed since the guardian began, by whichever clock saw most of it
	slow   time.Duration // the same, by whichever saw least
	bound  time.Duration // slow at which the last promise is over
	forgot bool          // there may have been one that nobody here knows of
	until  time.Duration // age at which its holder is stopped
	end    time.Duration // age at which the lease ends: by then it has been
	ttl    time.Duration // of the last grant
	stored bool          // Epoch and Holder are on disk: what the grant allows has begun
	void   bool          // authority is void until a renewal that was sent later
	gaps   uint64        // rises with each clock gap, from a random number: tickets from before are worthless
	last   Clock         // of the last look
	floor  uint64        // blind only: highest epoch ever issued, as a server said
	later  string        // JSON of what a later release wrote of it in the guard file
}

// Init initializes g in a new guardian process, which the random number n identifies.
// A stored peer grant restarts at its full duration, because its start time is
// unknown.
func (g Group) Init(n uint64) Group {
	g.gaps, g.bound, g.forgot = n, g.slow+g.Promised.For, g.Blind
	return g
}

// Ticket records when a lease was requested. It is passed to Grant with the response,
// so that the lease counts from the request (safety rule 2).
type Ticket struct {
	Sent time.Duration `json:"sent"` // time since the guardian started
	Gaps uint64        `json:"gaps"`
}

// over takes the writer role away for good.
func (g Group) over() Group {
	if g.Holder != "" {
		g.Stopping, g.Holder = g.Holder, ""
		g.Burned = max(g.Burned, g.Epoch)
	}
	return g
}

// differs reports whether a and b differ on disk.
func differs(a, b Group) bool {
	return a.Epoch != b.Epoch || a.Burned != b.Burned || a.Holder != b.Holder || a.Stopping != b.Stopping || a.Blind != b.Blind ||
		a.Promised != b.Promised || a.Withheld != b.Withheld || a.Glass.ID != b.Glass.ID
}

// Advance advances g to now, detects clock gaps, and ends an expired lease. The lease
// ages by the largest advance of any clock, so that short pauses cannot accumulate
// unnoticed. Setting the wall clock forward therefore shortens the lease, which is
// safe.
func (g Group) Advance(now Clock) Group {
	if g.last != (Clock{}) {
		mono, boot, wall := now.Mono-g.last.Mono, now.Boot-g.last.Boot, now.Wall-g.last.Wall
		if boot-mono > Gap || (wall-boot).Abs() > Gap || g.Holder != "" && boot > Tick+Gap {
			g.void, g.gaps = true, g.gaps+1
		}
		g.age += max(mono, boot, wall, 0)
		g.slow += max(min(mono, boot, wall), 0)
	}
	g.last = now
	if g.PeerGrantLeft() == 0 {
		g.Promised = PeerGrant{}
	}
	if g.Holder != "" && g.age >= g.until {
		g = g.over()
	}
	return g
}

// Admit checks and records the epoch of a task. A higher epoch ends the current lease.
// A lower one is rejected with forestall.ErrStaleEpoch.
//
// Admit returns forestall.ErrRefused if the guard file was unreadable and epoch does
// not exceed every epoch ever issued. It also does so after a break-glass promotion,
// unless glass is the ID of that promotion.
func (g Group) Admit(epoch uint64, glass string) (Group, error) {
	if g.broken(epoch, glass) {
		return g, nil
	}
	if err := g.sees(epoch); err != nil {
		return g, err
	}
	if g.Glass.ID != "" && g.Glass.ID != glass {
		return g, fmt.Errorf("%s: %w", g.Glass, forestall.ErrRefused)
	}
	if epoch > g.Epoch {
		g = g.over()
	}
	g.Epoch, g.Blind = epoch, false
	return g, nil
}

// Floor sets the highest epoch ever issued, for a group whose guard file was
// unreadable. The value must come from a server request that was sent after the
// guardian started.
func (g Group) Floor(issued uint64) Group {
	g.floor = max(g.floor, issued, 1)
	return g
}

func (g Group) sees(epoch uint64) error {
	switch {
	case g.Blind && g.floor == 0:
		return fmt.Errorf("epoch %d: the guard file is unreadable and the highest issued epoch is unknown: %w", epoch, forestall.ErrRefused)
	case g.Blind && epoch <= g.floor:
		return fmt.Errorf("epoch %d: the guard file is unreadable, so an epoch above %d is needed: %w", epoch, g.floor, forestall.ErrRefused)
	case epoch < g.Epoch:
		return fmt.Errorf("epoch %d is below the stored %d: %w", epoch, g.Epoch, forestall.ErrStaleEpoch)
	}
	return nil
}

// Ticket returns the ticket for a request that is about to be sent. The caller must
// call Look first.
func (g Group) Ticket() Ticket { return Ticket{Sent: g.age, Gaps: g.gaps} }

// Grant lets holder write in epoch for ttl from t.Sent, minus a reserve for stopping
// it. A new grant takes effect when Stored is called. The caller must call Look first.
// After a refusal other than ErrBurned, a new request may succeed.
func (g Group) Grant(t Ticket, holder forestall.ResourceID, epoch uint64, ttl time.Duration) (Group, error) {
	no := func(format string, args ...any) (Group, error) {
		return g, fmt.Errorf("grant of epoch %d to %s: %s: %w", epoch, holder, fmt.Sprintf(format, args...), forestall.ErrRefused)
	}
	if err := g.sees(epoch); err != nil {
		return g, err
	}
	end := t.Sent + ttl
	until := end - max(ttl/stopShare, stopLeast)
	switch {
	case epoch <= g.Burned:
		return g, fmt.Errorf("grant of epoch %d to %s: epochs up to %d are %w", epoch, holder, g.Burned, ErrRevoked)
	case t.Gaps != g.gaps:
		return no("the host was paused or its clock jumped after the request was sent")
	case g.age >= until:
		return no("the lease expired %v ago", g.age-until)
	case g.Stopping != "":
		return no("%s is still being stopped", g.Stopping)
	case g.Holder != "" && g.Holder != holder:
		return no("%s holds epoch %d", g.Holder, g.Epoch)
	case g.Glass.ID != "" && (epoch < g.Glass.Epoch || holder != g.Glass.Resource):
		return no("%s", g.Glass)
	case g.PeerGrantLeft() > 0:
		return no("the writer of epoch %d holds a peer lease grant from this node for another %v", g.Promised.Epoch, g.PeerGrantLeft())
	case g.forgot && g.slow < forestall.LeaseExpiryWait(ttl):
		return no("the guard file was unreadable, so another writer may hold a peer lease grant from this node for %v", forestall.LeaseExpiryWait(ttl)-g.slow)
	}
	if epoch > g.Epoch || g.Holder == "" {
		g.stored, g.until, g.end = false, 0, 0 // nothing of a lease before it counts
	}
	if g.void {
		g.until, g.end = 0, 0
	}
	g.Epoch, g.Holder, g.until, g.end, g.ttl, g.void, g.Blind = epoch, holder, max(g.until, until), max(g.end, end), ttl, false, false
	return g.mend(), nil
}

// Stored records that saved, an earlier value of g, has been written to disk.
func (g Group) Stored(saved Group) Group {
	g.stored = g.stored || g.Epoch == saved.Epoch && g.Holder == saved.Holder
	return g
}

// Revoke permanently revokes all epochs up to epoch, held or not, so that a late grant
// cannot restore them. Once the holder has stopped, it counts as fenced (safety rule
// 1).
func (g Group) Revoke(epoch uint64) Group {
	if g.Glass.ID != "" && g.Glass.Epoch <= epoch {
		g.Stopping = g.Glass.Resource
		if epoch == g.Glass.Epoch { // of which no server knows
			epoch = g.Epoch
		}
		return g.mend().Revoke(epoch)
	}
	if g.Epoch <= epoch {
		g = g.over()
	}
	g.Burned, g.Epoch = max(g.Burned, epoch), max(g.Epoch, epoch)
	return g
}

// Release stops guarding holder and leaves it running, because its group is no longer
// managed. It also revokes the epoch, so that a late grant cannot start a new lease.
func (g Group) Release(holder forestall.ResourceID, epoch uint64) Group {
	switch {
	case g.Holder == holder && g.Epoch == epoch:
		g.Holder, g.Burned = "", max(g.Burned, epoch)
	case g.Glass.ID != "" && g.Glass.Resource == holder && g.Glass.Epoch == epoch:
		g = g.mend()
	}
	return g
}

// Stopped records that all processes of r have exited.
func (g Group) Stopped(r forestall.ResourceID) Group {
	if g.Stopping == r {
		g.Stopping = ""
	}
	return g
}

// Held describes a lease that the guardian holds.
type Held struct {
	Resource forestall.ResourceID `json:"resource"`
	Epoch    uint64               `json:"epoch"`
	TTL      time.Duration        `json:"ttl"`  // duration of the last grant
	Left     time.Duration        `json:"left"` // time until the writer is stopped; 0 after a clock gap
}

// held is the lease of the holder at now.
func (g Group) held(now Clock) Held {
	h := Held{Resource: g.Holder, Epoch: g.Epoch, TTL: g.ttl}
	if g = g.Advance(now); !g.void {
		h.Left = g.Left()
	}
	return h
}

// Left returns the time until the holder must be stopped, or 0 if there is no holder.
func (g Group) Left() time.Duration {
	if g.Holder == "" {
		return 0
	}
	return max(0, g.until-g.age)
}

// Overdue returns the resource that the guardian has failed to stop within half of the
// time reserved for that. late is true if the lease itself has expired. If no resource
// is overdue, wait is the time until one can be.
func (g Group) Overdue(now Clock) (r forestall.ResourceID, late bool, wait time.Duration) {
	r = g.Stopping
	if g.Holder != "" {
		r = g.Holder
	}
	age := g.Advance(now).age
	if wait = g.until + (g.end-g.until)/2 - age; r == "" || wait > 0 {
		return "", false, max(wait, 0)
	}
	return r, age >= g.end, 0
}

// MayWrite reports whether holder may start writing in epoch at now. It also detects a
// clock gap since the last call to Look.
func (g Group) MayWrite(now Clock, holder forestall.ResourceID, epoch uint64) bool {
	if g.Glass.ID != "" {
		return g.Glass.Resource == holder && g.Glass.Epoch == epoch
	}
	g = g.Advance(now)
	return g.Holder == holder && g.Epoch == epoch && g.stored && !g.void && !g.Blind
}
