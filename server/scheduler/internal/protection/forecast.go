package protection

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Forecast is a series that will make an active resource fail.
type Forecast struct {
	Resource forestall.ResourceID
	Series   string
	Alias    string // see Risk.Alias
	Cause    forestall.CauseClass
	// Hypervisor is true if the series belongs to the host of a VM.
	Hypervisor bool
	// Deadline is when a move must begin, and MoveFrom when it may. Until is the end of the forecast.
	MoveFrom, Deadline, Until time.Time
}

// Response is what the planner will do about a Forecast.
type Response struct {
	// Steps lists the operations in order: a remedy command, a new standby and a move, as far as they apply.
	Steps []ResponseStep
	// Moves is true if the last step is a move. Otherwise Blocked is the decision that prevents one.
	Moves   bool
	Blocked forestall.Decision
	// Veto is the guard that blocks it, if it proposes an operation.
	Veto *forestall.Guard
	// Note explains why a remedy command is skipped. It is empty, or begins with a semicolon.
	Note string
}

// ResponseStep is one operation of a Response.
type ResponseStep struct {
	Kind     forestall.OperationKind
	Autonomy forestall.Autonomy
	Signal   string // of a remedy command
}

// Respond asks the planner what it will do when f raises the score of g. It assumes that every step
// succeeds, but that a remedy command does not help. Pauses and delays count only if they outlast the
// deadline. Without observations, the group is assumed to be as healthy as its stored state shows.
func (s Survey) Respond(g forestall.Group, f Forecast) Response {
	if op, _ := s.c.State.Operation(g.Operation); op.Source == f.Resource && situation.IsPlannedMove(op.Kind) && op.State == forestall.Running {
		return Response{Steps: []ResponseStep{{Kind: op.Kind, Autonomy: forestall.Auto}}, Moves: true}
	}
	in := s.at(g, f)
	if m := situation.New(in).Member(f.Resource); m != nil {
		m.Score = &situation.Score{
			Permille: 1000, Recent: slices.Repeat([]int{1000}, 32), Signals: 2, At: in.Now, Cause: f.Cause, Hypervisor: f.Hypervisor,
			Disk: s.c.View.Scores[m.ID].Disk, LongHorizon: forestall.Duration(max(f.Until.Sub(in.Now), time.Second)),
			Risks: []situation.Risk{{Series: f.Series, Alias: f.Alias, Permille: 1000, Cause: f.Cause}},
		}
	}
	r, last := playOut(in)
	if r.Moves && last.Proposal.Kind == forestall.Switchover {
		s.addFollowers(&r, g.Spec.ID, last.Environment, f)
	}
	return r
}

// addFollowers applies to r what the dependent groups of id will do when it moves to env. The move
// needs all of them, and has the lowest of their autonomies.
func (s Survey) addFollowers(r *Response, id forestall.GroupID, env forestall.EnvironmentID, f Forecast) {
	move := &r.Steps[len(r.Steps)-1]
	for other := range s.c.State.GroupsIn(s.c.Units[id]) {
		if other.Spec.ID == id || !s.c.State.ActiveOutside(other.Spec.ID, env) {
			continue
		}
		in := s.at(other, f)
		in.Unit = &situation.Unit{After: []situation.RelatedGroup{{Group: id, Leaves: env, Risk: string(id), Autonomy: forestall.Auto}}}
		theirs, last := playOut(in)
		if !theirs.Moves {
			r.Steps, r.Moves, r.Blocked = r.Steps[:len(r.Steps)-1], false, last.Decision
			r.Veto = &forestall.Guard{Name: "unit", Value: fmt.Sprintf("%s could not follow: %s", other.Spec.ID, last.Reason)}
			return
		}
		for _, step := range theirs.Steps {
			move.Autonomy = situation.LowestAutonomy(move.Autonomy, step.Autonomy)
		}
	}
}

// playOut lets the planner decide, and assumes the effect of each operation, until the group moves or
// nothing more happens. It also returns the last decision.
func playOut(in situation.Snapshot) (r Response, v policy.Verdict) {
	r.Note = policy.CommandStatus(situation.New(in))
	for range len(in.Members) + 5 {
		v = policy.Choose(situation.New(in))
		p := v.Proposal
		if r.Veto = lastingVeto(v); !p.Act || r.Veto != nil {
			break
		}
		step := ResponseStep{Kind: p.Kind, Autonomy: v.Autonomy, Signal: p.Signal}
		switch p.Kind {
		case forestall.Remedy:
			r.Steps, r.Note, in.Spec.Remedies = append(r.Steps, step), "", nil
		case forestall.PreProvision:
			r.Steps, in = append(r.Steps, step), withStandby(without(in, v.Destination), v)
		case forestall.Deprovision:
			in = without(in, v.Destination)
		case forestall.Drill:
			in.Status.DrilledAt = in.Now
		case forestall.Switchover, forestall.Migrate:
			r.Steps, r.Moves = append(r.Steps, step), true
			return r, v
		default: // the group is being repaired
			r.Blocked = v.Decision
			return r, v
		}
	}
	r.Blocked = v.Decision
	return r, v
}

// lastingVeto returns the first guard that blocks v, apart from the autonomy and the wait for a new host.
func lastingVeto(v policy.Verdict) *forestall.Guard {
	i := slices.IndexFunc(v.Guards, func(g forestall.Guard) bool {
		return !g.OK && g.Name != situation.GuardAutonomy && g.Name != situation.GuardHostReady
	})
	if i < 0 || !v.Proposal.Act {
		return nil
	}
	return &v.Guards[i]
}

func without(in situation.Snapshot, id forestall.ResourceID) situation.Snapshot {
	in.Members = slices.DeleteFunc(slices.Clone(in.Members), func(m situation.Member) bool { return m.ID == id })
	return in
}

// withStandby returns in with the standby that v provisions.
func withStandby(in situation.Snapshot, v policy.Verdict) situation.Snapshot {
	m := readyStandby(forestall.Resource{ID: v.Destination, Group: in.Spec.ID, Environment: v.Environment, Node: cmp.Or(v.Node, "a new host")}, in.Now)
	m.OnDemand = v.Predictive
	in.Members, in.Status.NextID = append(in.Members, m), in.Status.NextID+"-next"
	if v.Node == "" {
		in.Places = slices.Clone(in.Places)
		e := situation.New(in).Environment(v.Environment)
		e.Nodes = append(slices.Clone(e.Nodes), situation.NodeInfo{ID: m.Node, Slots: 1, Used: 1, Alive: true, Connected: true, Size: v.Proposal.Place.Size})
	}
	return in
}

// at returns the input for g as it will be at the deadline of f. Its running operation has ended. The
// clock stays, so that the reports remain fresh, and whatever ends at a known time ends that much earlier.
func (s Survey) at(g forestall.Group, f Forecast) situation.Snapshot {
	in := s.c.GroupSnapshot(g)
	earlier := func(t *time.Time) {
		if !t.IsZero() {
			*t = t.Add(-max(0, f.Deadline.Sub(in.Now)))
		}
	}
	in.Status.Operation, in.Status.Pending, in.Budgets = nil, nil, situation.Budgets{}
	in.Holds = slices.DeleteFunc(in.Holds, func(h forestall.Hold) bool { return !h.Until.IsZero() && h.Until.Before(f.Deadline) })
	earlier(&in.Status.CoolDownUntil)
	for i := range in.Members {
		earlier(&in.Members[i].Repair.At)
	}
	for i := range in.Attempts {
		earlier(&in.Attempts[i].EndedAt)
	}
	in.Remedies = slices.DeleteFunc(slices.Clone(in.Remedies), func(a forestall.RemedyAttempt) bool { return a.Result == forestall.RemedyPending })
	for i := range in.Remedies {
		earlier(&in.Remedies[i].At)
	}
	for i := range in.Members {
		m := &in.Members[i]
		earlier(&m.HoldDownUntil)
		switch {
		case m.Phase == forestall.Provisioning && m.Claim != "":
			*m = readyStandby(m.Resource, in.Now)
			m.OnDemand = true
		case s.c.View.Nodes == nil && m.Health != forestall.HealthFailed:
			*m = working(*m, in.Now)
		}
		m.Claim = ""
	}
	if s.c.View.Nodes == nil {
		in.Places = connected(in.Places)
	}
	if !situation.LastWindow(in.Spec.Policy.Windows, f.MoveFrom, f.Deadline).IsZero() {
		in.Spec.Policy.Windows, in.Spec.Policy.Failback.Mode = nil, "manual"
	}
	return in
}

// connected returns a copy of places in which all nodes are connected.
func connected(places []situation.EnvironmentInfo) []situation.EnvironmentInfo {
	places = slices.Clone(places)
	for i := range places {
		places[i].Nodes = slices.Clone(places[i].Nodes)
		for j := range places[i].Nodes {
			places[i].Nodes[j].Alive, places[i].Nodes[j].Connected = true, true
		}
	}
	return places
}
