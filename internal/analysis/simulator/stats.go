package simulator

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// A day of a group counts as explored only when so much happened in it.
const (
	operationsADay = 20 // that succeeded
	faultsADay     = 50
)

const year = 365 * 24 * time.Hour

// Stats counts what happened in one or more simulations.
type Stats struct {
	Lasted     time.Duration // simulated time
	Skipped    time.Duration // the part of Lasted that was idle and skipped
	Explored   time.Duration // simulated time, summed over groups
	Counted    time.Duration // the part of Explored with enough faults and operations per day
	Events     int
	Rounds     int // reconcile passes
	Writes     int // acknowledged writes
	Lost       int // acknowledged writes lost in failovers
	Leaders    int
	Operations map[string]int // finished operations, by kind and state
	Steps      map[string]int // operation steps, by kind and name
	Refused    map[string]int // rejected commands, by guard
	Edges      map[string]int // transitions that were accepted, by trigger
	Guards     map[string]int // planner guard evaluations, by name and outcome
	Faults     map[string]int
}

func newStats() Stats {
	return Stats{
		Operations: map[string]int{}, Steps: map[string]int{}, Refused: map[string]int{}, Edges: map[string]int{}, Guards: map[string]int{}, Faults: map[string]int{},
	}
}

// Add adds the counts of o to s.
func (s *Stats) Add(o Stats) {
	s.Lasted, s.Skipped, s.Explored, s.Counted = s.Lasted+o.Lasted, s.Skipped+o.Skipped, s.Explored+o.Explored, s.Counted+o.Counted
	s.Events, s.Rounds, s.Writes, s.Lost, s.Leaders = s.Events+o.Events, s.Rounds+o.Rounds, s.Writes+o.Writes, s.Lost+o.Lost, s.Leaders+o.Leaders
	for i, sum := range s.covered() {
		for k, n := range o.covered()[i].seen {
			sum.seen[k] += n
		}
	}
}

type coverage struct {
	name string
	seen map[string]int
	all  []string // that there are
}

func (s Stats) covered() []coverage {
	var edges, faults []string
	for i := range 19 {
		edges = append(edges, fmt.Sprintf("T%d", i+1))
	}
	for _, k := range kinds {
		faults = append(faults, string(k))
	}
	return []coverage{
		{"faults", s.Faults, faults},
		{"operations", s.Operations, nil},
		{"steps", s.Steps, nil},
		{"transitions", s.Edges, edges},
		{"guards of decisions", s.Guards, bothWays()},
		{"guards that refused a step", s.Refused, nil},
	}
}

// bothWays are the outcomes of the planner's guards. Not played are an older state that
// is taken up, a group that a person moved without servers, the adoption of a server
// (recovery, break-glass, adoption), and the planner's own drills, which only groups of
// many writers have (all-well, budget-drill).
func bothWays() (all []string) {
	for _, name := range []string{
		"acknowledged-writes", "autonomy", "benefit", "budget-domain", "budget-fleet", "budget-reactive", "cause", "cool-down",
		"destination-capacity", "destination-healthier", "destination-hold-down", "destination-minimum", "destination-quiet", "destination-ready", "drill-age",
		"environment-capacity", "failure-domain", "freshness", "hold", "in-time", "operation", "prediction", "retry", "spend", "still-failing", "storm", "suspicion",
		"synchrony", "unit", "window", "writer-policy",
	} {
		all = append(all, name+" false", name+" true")
	}
	return all
}

// covers notes an accepted command.
func (w *World) covers(c fsm.Command) {
	switch c := c.(type) {
	case fsm.Transition:
		w.Stats.Edges[string(c.Trigger)]++
	case fsm.AddResource:
		w.Stats.Edges["T1"]++
	case fsm.PutRoute:
		w.Stats.Edges["T12"]++
	case fsm.StartOperation:
		if c.Operation.Kind == forestall.Failback {
			w.Stats.Edges["T16"]++
		}
		if c.Operation.State == forestall.AwaitingApproval {
			w.after(w.between(time.Second, time.Minute), func() { w.decide(c.Operation.ID) })
		}
		w.founded(c.Operation)
	case fsm.AdvanceOperation:
		op, _ := w.state.Operation(c.ID)
		name, _, _ := strings.Cut(c.To, "-")
		name, _, _ = strings.Cut(name, ".")
		w.Stats.Steps[string(op.Kind)+" "+name]++
	}
}

// founded checks that nothing is moved or started again for no reason.
func (w *World) founded(op forestall.Operation) {
	reacts := op.Kind == forestall.Failover || op.Kind == forestall.Restart || op.Kind == forestall.Switchover
	if reacts && op.RequestedBy == fsm.ActorPlanner && op.ForGroup == "" && w.now-w.trouble > 10*time.Minute {
		w.never("%s of %s started although there was no fault for %s: %s", op.Kind, op.Source, (w.now - w.trouble).Round(time.Second), op.Reason)
	}
}

// count ends the account.
func (w *World) count() {
	days := w.now.Hours() / 24
	for _, b := range w.books {
		w.Stats.Explored += w.now
		if float64(b.done) >= operationsADay*days && float64(b.befell) >= faultsADay*days {
			w.Stats.Counted += w.now
		}
	}
}

// String returns a coverage report.
func (s Stats) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%.3f group-years, %.3f of them with at least %d operations and %d faults a day; %d events, %d rounds of %d leaders; %d writes acknowledged, %d of them lost in failovers that accept that\n",
		s.Explored.Hours()/year.Hours(), s.Counted.Hours()/year.Hours(), operationsADay, faultsADay, s.Events, s.Rounds, s.Leaders, s.Writes, s.Lost)
	for _, x := range s.covered() {
		fmt.Fprintf(&b, "%s:", x.name)
		for _, k := range slices.Sorted(maps.Keys(x.seen)) {
			fmt.Fprintf(&b, " %s %d,", k, x.seen[k])
		}
		if never := slices.DeleteFunc(x.all, func(k string) bool { return x.seen[k] > 0 }); len(never) > 0 {
			fmt.Fprintf(&b, " NEVER: %s", strings.Join(never, ", "))
		}
		b.WriteString("\n")
	}
	return b.String()
}
