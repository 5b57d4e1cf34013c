package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

func destinationReady(k *situation, p proposal) forestall.Guard {
	ready := k.takeover(p).Ready
	return guard("destination-ready", ready.OK, ready.Why, "ready within the last "+facts.EvidenceTTL.String(), "add or repair a standby, and wait until it is ready")
}

// destinationCapacity checks that the destination's host is reachable and not overcommitted.
func destinationCapacity(k *situation, p proposal) forestall.Guard {
	host := k.takeover(p).Host
	switch {
	case p.dest == nil:
		return withoutStandby("destination-capacity")
	case !host.OK && k.node(p.dest).shuttingDown():
		return shutdownVeto(p.dest.Node)
	}
	return guard("destination-capacity", host.OK, host.Why, "alive, connected, not overcommitted", "bring the node back, or free a slot on it")
}

func withoutStandby(name string) forestall.Guard {
	return guard(name, false, "no standby", "a standby", "add a standby")
}

// destinationHealthier requires a fresh destination score that is lower than the source's by
// policy.margin. An unknown score fails the guard.
func destinationHealthier(k *situation, p proposal) forestall.Guard {
	lifts := "add a healthier standby"
	score, known := k.destinationScore(p.dest)
	if p.dest == nil || p.source == nil || !known || p.source.Score == nil || p.dest.Health != forestall.Healthy {
		value := "no standby"
		if p.dest != nil {
			value = fmt.Sprintf("%s is %s, score not known", p.dest.ID, p.dest.Health)
			if known {
				value = fmt.Sprintf("%s is %s, score %s", p.dest.ID, p.dest.Health, pct(score))
			}
		}
		return guard("destination-healthier", false, value, "a healthy standby with a recent score", lifts)
	}
	by := p.source.Score.Permille - score
	return guard("destination-healthier", by >= k.pol.Margin*10, fmt.Sprintf("its score is %s points below that of %s", pct(max(0, by)), p.source.ID), fmt.Sprintf("at least %d points", k.pol.Margin), lifts)
}

// destinationMinimum checks the standby against its rule's minimum throughput and probe
// availability. It never blocks a failover, which only prefers a standby that meets it.
func destinationMinimum(k *situation, p proposal) forestall.Guard {
	if p.dest == nil {
		return withoutStandby("destination-minimum")
	}
	rate, slow := k.tooSlow(p.dest)
	if slow {
		return rate
	}
	want := 0.0
	for _, r := range k.in.Spec.Standbys {
		if k.matchesKind(r) && !r.Optimize && (r.Environment == p.dest.Environment || p.dest.Environment == k.in.Spec.Home) {
			want = max(want, r.Minimum.Availability)
		}
	}
	probed, passed := 0, 0
	if p.dest.Seen != nil {
		probed, passed = p.dest.Seen.Probed, p.dest.Seen.Passed
	}
	limit := fmt.Sprintf("%g %%", want)
	switch {
	case want == 0:
		return cmp.Or(rate, guard("destination-minimum", true, "not required", "", ""))
	case probed <= 0:
		return guard("destination-minimum", false, "the standby has no probe results yet", limit, "wait until its probes pass")
	}
	// Compare in millionths of a percent, so that all machines round the same way.
	ok := int64(passed)*100_000_000 >= int64(math.Round(want*1e6))*int64(probed)
	return guard("destination-minimum", ok, fmt.Sprintf("%d of %d probes of %s passed", passed, probed, p.dest.ID), limit, "wait for more probes to pass, or add a more reliable standby")
}

// destinationQuiet requires a destination that is healthy in absolute terms, not only
// healthier than the source.
func destinationQuiet(k *situation, p proposal) forestall.Guard {
	score, known := k.destinationScore(p.dest)
	ok := known && p.dest.Health == forestall.Healthy && score < 10*k.pol.Clear && (!k.scored(p.dest) || belowClear(p.dest.Score, k.pol))
	value := "no recent score"
	if known {
		value = "score " + pct(score)
	}
	return guard("destination-quiet", ok, value, fmt.Sprintf("healthy, and below the clear threshold %d for %s", k.pol.Clear, k.pol.HoldDown), "wait until the score stays low")
}

func destinationHoldDown(k *situation, p proposal) forestall.Guard {
	if p.dest == nil {
		return withoutStandby("destination-hold-down")
	}
	left := max(0, p.dest.HoldDownUntil.Sub(k.in.Now))
	return guard("destination-hold-down", left == 0, left.Round(time.Second).String()+" left", "0s", "wait; the standby was unhealthy a short time ago")
}
