package evidence

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

// runOnGrants lets the primary write without a leader or a standby. west-1 grants its lease, and north-1 probes it.
func (p *asyncPair) runOnGrants(seconds int, faults pairFault) *asyncPair {
	first := p.written + 100
	for range seconds {
		p.granted = forestall.StandbyPositions{
			Required: forestall.Position{Timeline: 1, Offset: max(first, p.written-900)}, Primary: forestall.Position{Timeline: 1, Offset: p.written + 100},
		}
		p.run(1, faults|primarySilent|standbyStalled)
	}
	return p
}

func TestPositionsFromPeerGrants(t *testing.T) {
	const untilLimit = 3 + 15 - 11 // the tolerance of this group and 15 s, less the time until it fails
	fail := func(p *asyncPair) *asyncPair {
		p.resources[0].Health, p.resources[0].HealthSince = forestall.HealthFailed, at(p.second)
		return p
	}
	for name, c := range map[string]struct {
		play   func(*asyncPair)
		behind bool
	}{
		"cut off, then fenced without probes": {func(p *asyncPair) { fail(p.runOnGrants(11, probesFail)).runOnGrants(untilLimit, 0) }, false},
		"fenced too late":                     {func(p *asyncPair) { fail(p.runOnGrants(11, probesFail)).runOnGrants(untilLimit+2, 0) }, true},
		"failed, but it keeps its grants":     {func(p *asyncPair) { fail(p.runOnGrants(11, probesFail)).runOnGrants(60, probesFail) }, true},
		"failed, and its grants have ended":   {func(p *asyncPair) { fail(p.runOnGrants(11, probesFail)).run(60, primaryLost|probesFail) }, false},
		"failed, and its agent reports":       {func(p *asyncPair) { fail(p.run(11, primaryCutOff)).run(60, primaryCutOff) }, true},
		"cut off, but its pool is served":     {func(p *asyncPair) { p.run(14, primaryCutOff|sessionsWork) }, true},
		"small packets pass, within 15 s":     {func(p *asyncPair) { p.run(14, primaryCutOff|probesFail|probesConnect) }, false},
		"small packets pass for longer":       {func(p *asyncPair) { p.run(15, primaryCutOff|probesFail|probesConnect) }, true},
		"no packet passes for as long":        {func(p *asyncPair) { p.run(13, primaryCutOff|probesFail) }, false},
		"above max_lag after the cut":         {func(p *asyncPair) { p.maxLag = 500; p.runOnGrants(11, probesFail) }, true},
		"only the leader is cut off":          {func(p *asyncPair) { p.runOnGrants(15, 0) }, true},
		"cut off after long":                  {func(p *asyncPair) { p.runOnGrants(40, 0).runOnGrants(11, probesFail) }, true},
		"cut off, but not marked failed":      {func(p *asyncPair) { p.runOnGrants(30, probesFail) }, true},
		"new leader": {func(p *asyncPair) {
			p.runOnGrants(40, standbySilent).elect().run(1, primaryLost|standbySilent|probesFail).run(5, primaryLost|probesFail)
		}, true},
		"the standby reports after the failure": {func(p *asyncPair) {
			fail(p.runOnGrants(40, standbySilent).run(12, primaryLost|standbySilent|probesFail)).run(3, primaryLost|probesFail)
		}, true},
	} {
		p := newAsyncPair(t)
		if c.play(p); p.leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind != c.behind {
			t.Errorf("%s: behind is %t", name, !c.behind)
		}
	}
}
