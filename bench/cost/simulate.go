package main

import (
	"slices"
	"time"

	"github.com/forestall/forestall/scoring/cost"
)

// alarmHours is how long an extra host is paid for after a predicted failure: the sum of the
// default horizon, min_keep and idle_timeout.
const alarmHours = 50.0 / 60

// strategy returns the plan for an hour. past holds the incidents of the hour before.
type strategy func(hour int, past []incident) cost.Plan

type result struct {
	cost     float64
	downtime []time.Duration // by group
}

// pool tracks the spare slots that are in use. Each entry is the time at which one of them
// will have been replaced.
type pool []time.Duration

func (p *pool) take(size, n int, e incident) bool {
	*p = slices.DeleteFunc(*p, func(until time.Duration) bool { return until <= e.at })
	if len(*p)+n > size {
		return false
	}
	*p = append(*p, slices.Repeat([]time.Duration{e.at + e.delay + bootTime}, n)...)
	return true
}

// simulate replays the incidents against a strategy's hourly plans, without using the
// optimiser's risk model. predictable is negative for a strategy that ignores predictions.
func simulate(w world, next strategy, predictable float64) result {
	out := result{downtime: make([]time.Duration, len(w.groups))}
	var running, stopped pool
	var past []incident
	future := w.incidents
	for hour := range w.hours {
		plan := next(hour, past)
		out.cost += float64(plan.Hourly)
		for past = nil; len(future) > 0 && future[0].at < time.Duration(hour+1)*time.Hour; future = future[1:] {
			e := future[0]
			past = append(past, e)
			g, standbys := w.groups[e.group], plan.Groups[e.group].Count
			alarm := e.kind == falseAlarm && predictable >= 0 || e.kind == hostFailure && e.visibility < predictable
			if alarm && standbys == 0 {
				out.cost += alarmHours * float64(hostSize.HourlyCost)
			}
			needed := g.needed(hour)
			if e.kind == hostFailure {
				needed -= g.instances - 1
			}
			if e.kind == falseAlarm || needed <= 0 {
				continue
			}
			for _, fails := range e.standbyFail[:standbys] {
				if !fails {
					needed--
				}
			}
			var took, delay time.Duration
			switch spare := plan.Pools[0]; { // spares go to whichever group asks first
			case needed <= 0:
			case g.database:
				delay = e.repair + e.lead
			case running.take(spare.RunningSlots, needed, e):
				took = provisionTime
			case stopped.take(spare.StoppedHosts*hostSize.Slots, needed, e):
				took, delay = startTime+provisionTime, e.delay
			default:
				took, delay = bootTime+provisionTime, e.delay
			}
			if alarm {
				delay -= e.lead
			}
			out.downtime[e.group] += min(max(0, delay+time.Duration(float64(took+activateTime)*e.slowdown)), e.repair)
		}
	}
	return out
}
