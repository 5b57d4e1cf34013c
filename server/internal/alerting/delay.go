package alerting

import (
	"cmp"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
)

// minDuration returns how long an alert's condition must hold without interruption before it
// fires. This covers, for example, the gap between two operations of a group.
func minDuration(name string) time.Duration {
	switch name {
	case GroupDown:
		return 3 * time.Second
	case noStandbyReady, writesWait:
		return evidence.TTL
	case failureNotAverted:
		return 15 * time.Second // a pool that fills looks like a leak until it levels off
	case nodeAtRisk, seriesMissing, instanceUnhealthy, repairFailing:
		return 30 * time.Second
	case probeInconclusive, "DatacenterUnreachable", "FederationLeaderLost":
		return 10 * time.Second
	case "ServerAbsent":
		return time.Minute // longer than a restart, or than a new server needs to get its vote
	case unitApart:
		return 15 * time.Minute // the groups that move earlier need time to soak
	}
	return 0
}

// downDelay returns the delay of GroupDown. The probes show a stall for up to 1.5 s after its end, so minDuration alone
// would page for a stall of 5 s, which is half the default tolerance of a database.
func downDelay(spec forestall.GroupSpec) time.Duration {
	if spec.Tolerance() >= 10*time.Second {
		return 4 * time.Second
	}
	return minDuration(GroupDown)
}

// sustained returns the current alerts whose conditions have held long enough, and the start
// time of each condition by key. wait returns the delays that depend on more than an alert's
// name.
func sustained(current []forestall.Alert, since map[string]time.Time, now time.Time, wait func(forestall.Alert) time.Duration) ([]forestall.Alert, map[string]time.Time) {
	var out []forestall.Alert
	still := map[string]time.Time{}
	for _, a := range current {
		from, known := since[a.Key()]
		if !known {
			from = now
		}
		if a.Name == GroupDown && !a.Since.IsZero() {
			from = a.Since
		}
		if now.Sub(from) >= max(minDuration(a.Name), wait(a)) {
			out, from = append(out, a), time.Time{} // a longer wait must not end an alert that is firing
		}
		still[a.Key()] = from
	}
	return out, still
}

// The alert of an outage ends once its condition has been absent for as long as the alert had fired, within these
// limits. A relapse, as on a flapping link or after a move that did not help, belongs to the same incident. While an
// instance still has a fault, a relapse is likely, so the upper limit applies.
const resolveAtLeast, resolveAtMost = 10 * time.Second, 30 * time.Second

// outages holds those alerts, by key.
type outages map[string]outage

type outage struct {
	alert           forestall.Alert
	firedAt, heldAt time.Time
}

// extend adds to firing the alerts whose conditions have only just ended. held has the keys of the current conditions.
func (o outages) extend(firing []forestall.Alert, held map[string]time.Time, now time.Time) []forestall.Alert {
	for _, a := range firing {
		if a.Name == GroupDown || a.Name == writesWait {
			o[a.Key()] = outage{a, cmp.Or(o[a.Key()].firedAt, now), now}
		}
	}
	for key, last := range o {
		_, faulty := held[forestall.Alert{Name: instanceUnhealthy, Group: last.alert.Group}.Key()]
		switch _, holds := held[key]; {
		case last.heldAt.Equal(now):
		case holds:
			o[key], firing = outage{last.alert, last.firedAt, now}, append(firing, last.alert)
		case now.Sub(last.heldAt) < min(max(last.heldAt.Sub(last.firedAt), resolveAtLeast), resolveAtMost), faulty && now.Sub(last.heldAt) < resolveAtMost:
			firing = append(firing, last.alert)
		default:
			delete(o, key)
		}
	}
	return firing
}

// continueFiring marks the alerts that an earlier leader raised as having lasted long enough.
func continueFiring(since map[string]time.Time, kept []forestall.Alert) map[string]time.Time {
	if since == nil {
		since = map[string]time.Time{}
	}
	for _, a := range kept {
		if a.Ended.IsZero() {
			since[a.Key()] = time.Time{}
		}
	}
	return since
}
