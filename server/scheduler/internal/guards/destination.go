package guards

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func DestinationReady(k *situation.Group, p situation.Proposal) forestall.Guard {
	ready := k.Takeover(p).Ready
	return situation.NewGuard("destination-ready", ready.OK, ready.Why, "ready within the last "+facts.EvidenceTTL.String(), "add or repair a standby, and wait until it is ready")
}

// DestinationCapacity checks that the destination's host is reachable and not overcommitted.
func DestinationCapacity(k *situation.Group, p situation.Proposal) forestall.Guard {
	host := k.Takeover(p).Host
	switch {
	case p.Destination == nil:
		return withoutStandby("destination-capacity")
	case !host.OK && k.Node(p.Destination).ShuttingDown():
		return shutdownVeto(p.Destination.Node)
	}
	return situation.NewGuard("destination-capacity", host.OK, host.Why, "alive, connected, not overcommitted", "bring the node back, or free a slot on it")
}

func withoutStandby(name string) forestall.Guard {
	return situation.NewGuard(name, false, "no standby", "a standby", "add a standby")
}

// DestinationHealthier requires a fresh destination score that is lower than the source's by
// policy.margin. An unknown score fails the guard.
func DestinationHealthier(k *situation.Group, p situation.Proposal) forestall.Guard {
	lifts := "add a healthier standby"
	score, known := k.DestinationScore(p.Destination)
	if p.Destination == nil || p.Source == nil || !known || p.Source.Score == nil || p.Destination.Health != forestall.Healthy {
		value := "no standby"
		if p.Destination != nil {
			value = fmt.Sprintf("%s is %s, score not known", p.Destination.ID, p.Destination.Health)
			if known {
				value = fmt.Sprintf("%s is %s, score %s", p.Destination.ID, p.Destination.Health, situation.Percent(score))
			}
		}
		return situation.NewGuard("destination-healthier", false, value, "a healthy standby with a recent score", lifts)
	}
	by := p.Source.Score.Permille - score
	return situation.NewGuard("destination-healthier", by >= k.Policy.Margin*10, fmt.Sprintf("its score is %s points below that of %s", situation.Percent(max(0, by)), p.Source.ID), fmt.Sprintf("at least %d points", k.Policy.Margin), lifts)
}

// DestinationMinimum checks the standby against its rule's minimum throughput and probe
// availability. It never blocks a failover, which only prefers a standby that meets it.
func DestinationMinimum(k *situation.Group, p situation.Proposal) forestall.Guard {
	if p.Destination == nil {
		return withoutStandby("destination-minimum")
	}
	rate, slow := placement.TooSlow(k, p.Destination)
	if slow {
		return rate
	}
	want := 0.0
	for _, r := range k.In.Spec.Standbys {
		if k.MatchesKind(r) && !r.Optimize && (r.Environment == p.Destination.Environment || p.Destination.Environment == k.In.Spec.Home) {
			want = max(want, r.Minimum.Availability)
		}
	}
	probed, passed := 0, 0
	if p.Destination.Seen != nil {
		probed, passed = p.Destination.Seen.Probed, p.Destination.Seen.Passed
	}
	limit := fmt.Sprintf("%g %%", want)
	switch {
	case want == 0:
		return cmp.Or(rate, situation.NewGuard("destination-minimum", true, "not required", "", ""))
	case probed <= 0:
		return situation.NewGuard("destination-minimum", false, "the standby has no probe results yet", limit, "wait until its probes pass")
	}
	// Compare in millionths of a percent, so that all machines round the same way.
	ok := int64(passed)*100_000_000 >= int64(math.Round(want*1e6))*int64(probed)
	return situation.NewGuard("destination-minimum", ok, fmt.Sprintf("%d of %d probes of %s passed", passed, probed, p.Destination.ID), limit, "wait for more probes to pass, or add a more reliable standby")
}

// DestinationQuiet requires a destination that is healthy in absolute terms, not only
// healthier than the source.
func DestinationQuiet(k *situation.Group, p situation.Proposal) forestall.Guard {
	score, known := k.DestinationScore(p.Destination)
	ok := known && p.Destination.Health == forestall.Healthy && score < 10*k.Policy.Clear && (!k.Scored(p.Destination) || situation.BelowClear(p.Destination.Score, k.Policy))
	value := "no recent score"
	if known {
		value = "score " + situation.Percent(score)
	}
	return situation.NewGuard("destination-quiet", ok, value, fmt.Sprintf("healthy, and below the clear threshold %d for %s", k.Policy.Clear, k.Policy.HoldDown), "wait until the score stays low")
}

func DestinationHoldDown(k *situation.Group, p situation.Proposal) forestall.Guard {
	if p.Destination == nil {
		return withoutStandby("destination-hold-down")
	}
	left := max(0, p.Destination.HoldDownUntil.Sub(k.In.Now))
	return situation.NewGuard("destination-hold-down", left == 0, left.Round(time.Second).String()+" left", "0s", "wait; the standby was unhealthy a short time ago")
}
