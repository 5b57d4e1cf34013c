package alerting

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// bulletin is what a human should know at one moment.
type bulletin struct {
	alerts []forestall.Alert
	mayEnd bool // the leader has heard enough to know that one is over
	at     time.Time
}

// agree commits what changed among the alerts, then tells of it, until ctx ends.
func (l *Monitor) agree(ctx context.Context) error {
	untold := 0
	for {
		var k bulletin
		select {
		case <-ctx.Done():
			return nil
		case k = <-l.alerts:
		}
		for more := true; more && len(l.alerts) == 0; { // a newer bulletin replaces this one
			kept := l.cfg.State().Alerts()
			commands, left := fitting(kept, changes(kept, k.alerts, k.mayEnd), k.at)
			if l.cfg.Metrics.untold.Set(float64(left)); left > 0 && untold == 0 {
				l.cfg.Log.Warn("alert limit reached; further alerts are not sent", "reason", fmt.Sprintf("%d stored, %d dropped", fsm.MaxAlerts, left))
			}
			untold = left
			var err error
			if len(commands) > 0 {
				if err = l.cfg.Planner.Commit(ctx, commands...); err != nil && ctx.Err() == nil {
					l.cfg.Log.Warn("failed to commit alerts", "reason", fmt.Sprintf("%d changes", len(commands)), "err", err)
				}
			}
			l.notify.update(k.at, l.cfg.State().Alerts())
			more = err == nil && len(commands) == maxChanges
		}
	}
}

// changes is what to commit so that the alerts kept are those
// that are true now; mayEnd is false while a leader is too new to know that one is over.
func changes(kept, current []forestall.Alert, mayEnd bool) []fsm.Command {
	var out []fsm.Command
	fires := map[string]bool{}
	for _, a := range kept {
		fires[a.Key()] = a.Ended.IsZero()
	}
	now := map[string]bool{}
	for _, a := range current {
		if now[a.Key()] = true; !fires[a.Key()] {
			out = append(out, fsm.RaiseAlert{Alert: a})
		}
	}
	for _, a := range kept {
		if mayEnd && a.Ended.IsZero() && !now[a.Key()] {
			out = append(out, fsm.EndAlert{Name: a.Name, Group: a.Group, Subject: a.Subject})
		}
	}
	return out
}

// maxChanges bounds one request, and so one entry of the log: hundreds of alerts
// when a domain goes dark are agreed on in a few rounds.
const maxChanges = 128

// fitting is what of commands goes into one request and finds room, ends first,
// and how many new alerts find none: they are not proposed, since one that is
// refused would take the whole request with it, every round anew.
func fitting(kept []forestall.Alert, commands []fsm.Command, now time.Time) (fit []fsm.Command, left int) {
	room := fsm.MaxAlerts
	for _, a := range kept {
		if a.Ended.IsZero() || now.Sub(a.Ended) < fsm.KeptAlert { // the others make room
			room--
		}
	}
	var raise []fsm.Command
	for _, c := range commands {
		if _, ok := c.(fsm.RaiseAlert); ok {
			raise = append(raise, c)
		} else {
			fit = append(fit, c)
		}
	}
	slices.SortStableFunc(raise, func(a, b fsm.Command) int {
		return urgency(b.(fsm.RaiseAlert).Alert) - urgency(a.(fsm.RaiseAlert).Alert)
	})
	n := min(len(raise), max(0, room))
	fit = append(fit, raise[:n]...)
	return fit[:min(len(fit), maxChanges)], len(raise) - n
}

// urgency ranks the cause of a mass failure, such as Storm, above its many symptoms.
func urgency(a forestall.Alert) int {
	switch {
	case a.Severity != "critical":
		return 0
	case a.Group != "":
		return 1
	}
	return 2
}
