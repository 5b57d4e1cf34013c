package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/internal/spec/conf"
)

func explainCommand(env *cli.Env) *cobra.Command {
	c := &cobra.Command{
		Use: "explain GROUP|DECISION", Short: "Explain why Forestall is acting on a group, or why it is not", Example: "  forestall explain shop\n  forestall explain shop --verbose", Args: cobra.ExactArgs(1),
		Long: "For a group, the first line is the most important fact now: a running operation, what blocks a recovery, or why\nthe group is unprotected. The planner's decision follows, with each guard's value, requirement and remedy.\nThe command also replays the decision from its stored inputs to verify that it is reproducible.\n\n" +
			"If the group is healthy and protected and nothing is pending, the details are shown only with --verbose.",
	}
	verbose := c.Flags().BoolP("verbose", "v", false, "show the decision, scores and recent operations even if the group needs no attention")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Explain(ctx, &forestallpb.ExplainRequest{Subject: args[0]})
			if err != nil {
				return err
			}
			var now situation
			if env.Output == "table" && r.GetDecision().GetGroup() == args[0] { // JSON and YAML have these facts in group describe
				if now, err = readSituation(ctx, c, args[0]); err != nil {
					return err
				}
			}
			return env.Show(r, func(w io.Writer) {
				if now.plan != nil {
					fact, remedy := headline(now.group.GetGroup(), now.plan, now.running)
					fmt.Fprintln(w, fact+format.If(remedy != "", "\nto fix: "+remedy))
					if !*verbose && !now.needsAttention(r) {
						fmt.Fprintf(w, "for the decision, scores and recent operations: forestall explain %s --verbose\n", args[0])
						return
					}
					fmt.Fprintln(w)
				}
				drawExplanation(w, env.Style(), r)
				drawRemedies(w, now.group.GetGroup())
				drawLately(w, now.group)
			})
		})
	}
	return c
}

// recommended returns the command that carries out d, if d is a recommendation.
func recommended(d *forestallpb.Decision) string {
	op, ok := strings.CutPrefix(d.GetClass(), "recommend-")
	what := ""
	switch forestall.OperationKind(op) {
	case forestall.Deprovision:
		what = d.GetDestination()
	case forestall.Remedy:
		what = "--signal " + d.GetSignal() + " --from " + d.GetSource()
	case forestall.PreProvision:
		what = "--environment " + d.GetEnvironment()
	}
	return format.If(ok, advised(op, d.GetGroup(), what))
}

// drawLately says what was done for a group, newest first, why, and the way back.
func drawLately(w io.Writer, r *forestallpb.GetGroupResponse) {
	var rows [][]string
	for _, o := range r.GetOperations() {
		if o.GetEndedAt() == nil || len(rows) == 5 {
			continue
		}
		why := o.GetReason()
		if o.GetError() != "" {
			why += "; " + o.GetState() + ": " + o.GetError()
		}
		rows = append(rows, []string{o.GetId(), o.GetState(), format.Ago(o.GetEndedAt()), o.GetRequestedBy(), why})
	}
	if len(rows) == 0 {
		return
	}
	fmt.Fprintln(w, "\nrecent operations")
	format.Table(w, "OPERATION STATE ENDED BY REASON", rows)
	if back := takeBack(r); back != "" {
		fmt.Fprintln(w, back)
	}
}

// takeBack says how the newest planned move is taken back; empty where there was none,
// or what it came from is gone.
func takeBack(r *forestallpb.GetGroupResponse) string {
	id := r.GetGroup().GetSpec().GetId()
	for _, o := range r.GetOperations() {
		kind := forestall.OperationKind(o.GetKind())
		switch {
		case o.GetEndedAt() == nil && (kind == forestall.Switchover || kind == forestall.Failback || kind == forestall.Rollout || kind == forestall.Failover):
			return "" // it says itself how it is stopped
		case o.GetState() != string(forestall.Succeeded):
			continue
		case kind == forestall.Failover:
			return ""
		case kind != forestall.Switchover && kind != forestall.Failback && kind != forestall.Rollout:
			continue
		}
		all := r.GetGroup().GetResources()
		i := slices.IndexFunc(all, func(m *forestallpb.Resource) bool { return m.GetId() == o.GetSource() })
		if i < 0 {
			return ""
		}
		how := "forestall rollout undo " + id
		if there := all[i].GetEnvironment(); kind != forestall.Rollout {
			standby := slices.IndexFunc(all, func(m *forestallpb.Resource) bool {
				return m.GetRole() == string(forestall.RoleStandby) && m.GetEnvironment() == there
			})
			if how = "forestall group switchover " + id; standby >= 0 {
				how += " --to " + all[standby].GetId()
			} else { // what had the work is in quarantine, as it was
				how = "forestall group standby add " + id + " --environment " + there + ", then " + how
			}
		}
		return fmt.Sprintf("to revert %s: %s", o.GetId(), how)
	}
	return ""
}

func drawExplanation(w io.Writer, style format.Style, r *forestallpb.ExplainResponse) {
	o := r.GetOperation()
	runs := o != nil && !forestall.OperationState(o.GetState()).Final()
	if runs {
		drawOperation(w, o)
		fmt.Fprintln(w)
	}
	drawDecision(w, style, r.GetDecision())
	for _, s := range r.GetScores() {
		fmt.Fprintln(w)
		drawScore(w, s)
	}
	drawNeedless(w, r.GetNeedless())
	if lost := r.GetLostWeights(); len(lost) > 0 {
		fmt.Fprintln(w, "\nadaptive load balancing")
		drawLostWeights(w, lost)
	}
	if near := r.GetNear(); len(near) > 0 {
		fmt.Fprintln(w, "\nlocality-aware routing")
		drawNear(w, near)
	}
	if o != nil && !runs {
		fmt.Fprintf(w, "\nthis decision started operation %s (%s)\n", o.GetId(), o.GetState())
	}
	again := "replay with planner " + r.GetPlanner() + " reproduces this decision"
	switch {
	case r.GetDecision().GetPlanner() != r.GetPlanner():
		fmt.Fprintf(w, "\nnot replayed: the decision was made by a different planner version than this server's (%s)\n", r.GetPlanner())
		return
	case !r.GetIdentical():
		again = "replay with planner " + r.GetPlanner() + " gives a DIFFERENT decision; please report this bug"
	}
	fmt.Fprintf(w, "\n%s %s\n", style.Mark(r.GetIdentical()), again)
}

// chosen is what a decision does, in words.
func chosen(d *forestallpb.Decision) string {
	switch {
	case d.GetOperation() == "":
		return "wait"
	case d.GetDestination() != "" && d.GetSource() == "":
		return fmt.Sprintf("%s to %s", d.GetOperation(), d.GetDestination())
	case d.GetDestination() != "":
		return fmt.Sprintf("%s %s -> %s", d.GetOperation(), d.GetSource(), d.GetDestination())
	case d.GetSource() != "" && d.GetNode() != "":
		return fmt.Sprintf("%s %s to node %s", d.GetOperation(), d.GetSource(), d.GetNode())
	case d.GetEnvironment() != "":
		return fmt.Sprintf("%s in %s", d.GetOperation(), d.GetEnvironment())
	default:
		return fmt.Sprintf("%s %s", d.GetOperation(), d.GetSource())
	}
}

// drawDecision shows what was chosen, why, and each guard with what lifts it.
func drawDecision(w io.Writer, style format.Style, d *forestallpb.Decision) {
	weigh := ""
	if d.GetBenefit() != 0 || d.GetCost() != 0 {
		weigh = format.Decimal(d.GetBenefit()) + " expected, against a cost of " + format.Decimal(d.GetCost())
	}
	waited := ""
	if d.GetWaited() > 0 {
		waited = fmt.Sprintf("for %s, %s", format.Age(d.GetAt()), format.Count(d.GetWaited(), "evaluation"))
	}
	autonomy := d.GetAutonomy()
	if d.GetClass() == forestall.ClassManual { // a person's word stands above it
		autonomy = ""
	}
	format.Facts(w, "group", d.GetGroup(), "decision", d.GetId(), "at", format.Timestamp(d.GetAt()), "action", chosen(d), "reason", d.GetReason(),
		"autonomy", autonomy, "benefit", weigh, "unchanged", waited, "outcome", became(d.GetOutcome()), "planner", d.GetPlanner())
	if command := recommended(d); command != "" {
		fmt.Fprintln(w, "to do this, run: "+command)
	}
	if len(d.GetGuards()) == 0 {
		return
	}
	asOf := ""
	if at := d.GetAt(); at != nil && time.Since(at.AsTime()) > 5*time.Second { // what they saw is not what is
		asOf = ", as of " + format.Timestamp(at)
	}
	fmt.Fprintln(w, "guards"+format.If(query.IsRoutine(d), " of a predictive move (none is needed)")+asOf)
	var rows [][]string
	for _, g := range d.GetGuards() {
		limit, lifts := " ", " "
		if g.GetLimit() != "" {
			limit = "required: " + g.GetLimit()
		}
		if !g.GetOk() && g.GetLifts() != "" {
			lifts = "to unblock: " + g.GetLifts()
		}
		rows = append(rows, []string{"  " + style.Mark(g.GetOk()) + " " + g.GetName(), g.GetValue(), limit, lifts})
	}
	format.Table(w, "", rows)
}

// advised is the command that does what the planner recommends; what is of a
// standby, which the command must name.
func advised(kind, group, what string) string {
	if what == "" && (kind == string(forestall.Deprovision) || kind == string(forestall.PreProvision)) {
		return "forestall explain " + group + " (it shows the command)"
	}
	return strings.TrimSpace(asks(kind, group) + " " + what)
}

// drawScore shows a score as the sum of its contributions.
func drawScore(w io.Writer, s *forestallpb.FailureScore) {
	fmt.Fprintf(w, "%s: score %s %% within %s", s.GetResource(), format.Percent(s.GetPercent()), format.ProtoDuration(s.GetHorizon()))
	if s.GetCause() != "" {
		fmt.Fprintf(w, ", cause %s", s.GetCause())
	}
	fmt.Fprintf(w, ", confidence %.0f %%, %s", s.GetConfidence()*100, s.GetModel())
	if s.GetStale() {
		fmt.Fprintf(w, "; %s: this is the last known score", stale(s))
	}
	fmt.Fprintln(w)
	var rows [][]string
	for _, c := range s.GetWhy() {
		rows = append(rows, []string{"  " + c.GetSignal(), format.Bar(c.GetPercent()), format.Percent(c.GetPercent()), c.GetReason()})
	}
	format.Table(w, "", rows)
	if f := s.GetToFailure(); f != nil && f.GetUpper().AsDuration() == 0 {
		fmt.Fprintln(w, "  failure expected now: a limit has been reached")
	} else if f != nil {
		fmt.Fprintf(w, "  failure expected in about %s (%s to %s)\n", format.ProtoDuration(f.GetMedian()), format.ProtoDuration(f.GetLower()), format.ProtoDuration(f.GetUpper()))
	}
	if x := s.GetShadow(); x != nil {
		says, where := "has no score yet", "shadow model"
		if x.GetKnown() {
			says = "scores " + format.Percent(x.GetPercent()) + " %"
		}
		if x.GetPromoted() {
			where = "anomaly model"
		}
		fmt.Fprintf(w, "  %s %s %s: %s\n", where, x.GetModel(), says, x.GetReason())
	}
}

// drawNeedless says what the threshold of a group costs: needless moves a week, there
// and at others, by what its scores did so far.
func drawNeedless(w io.Writer, n *forestallpb.NeedlessMoves) {
	const day = 24 * time.Hour
	watched := n.GetWatched().AsDuration()
	if len(n.GetAt()) == 0 {
		return
	}
	if watched < day {
		fmt.Fprintf(w, "\nfalse-positive switchovers at policy.activate %d: an estimate needs one day of scores (%s so far)\n", n.GetActivate(), format.Duration(watched.Truncate(time.Minute)))
		return
	}
	at := func(percent int32) (moves int32) { // at the threshold counted next below, where there are as many or more
		for _, t := range n.GetAt() {
			if t.GetPercent() <= max(percent, n.GetAt()[0].GetPercent()) {
				moves = t.GetMoves()
			}
		}
		return moves
	}
	week := func(percent int32) string {
		if at(percent) == 0 {
			return "none"
		}
		return fmt.Sprintf("about %.2g a week", float64(at(percent))*float64(7*day)/float64(watched))
	}
	var others []string
	for _, p := range []int32{n.GetActivate() - 20, n.GetActivate() + 10} {
		if p > 0 && p <= 100 {
			others = append(others, fmt.Sprintf("at %d %s", p, week(p)))
		}
	}
	fmt.Fprintf(w, "\nfalse-positive switchovers at policy.activate %d: %s (%d in %s); %s\n", n.GetActivate(), week(n.GetActivate()), at(n.GetActivate()), format.Duration(watched.Truncate(day)), strings.Join(others, ", "))
}

// stale says since when there is no evidence.
func stale(s *forestallpb.FailureScore) string {
	if s.GetAge() == nil {
		return "STALE, no data received"
	}
	return "STALE for " + format.Duration(s.GetAge().AsDuration().Truncate(time.Second))
}

func planCommand(env *cli.Env) *cobra.Command {
	var file string
	c := &cobra.Command{
		Use: "plan [GROUP]", Short: "Show what the planner would do now, optionally with a modified spec", Example: "  forestall plan shop -f shop-new.yaml", Args: cobra.MaximumNArgs(1),
		Long: `Shows what the planner would do now, optionally with a modified spec. Five commands preview a spec, and none of them
changes the cluster:

  COMMAND                INPUT             ANSWERS
  group apply --dry-run  the live cluster  Is the spec valid, and how does each changed field take effect?
  plan -f                the live cluster  What would the planner do now, and which guards would block it?
  cost -f                the live cluster  What would the standbys cost?
  simulate -f            simulated faults  How much downtime and data loss would each fault cause?
  backtest --policy      recorded metrics  Which past failures would have been averted, with how many false positives?`,
	}
	c.Flags().StringVarP(&file, "filename", "f", "", "file with the group spec to evaluate")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r := &forestallpb.PlanRequest{}
		if len(args) == 1 {
			r.Group = args[0]
		}
		if file != "" {
			data, err := env.ReadFile(file)
			if err != nil {
				return err
			}
			spec, err := conf.DecodeGroup(file, data)
			if err != nil {
				return cli.Usagef("%s:\n%w", file, err)
			}
			if r.Spec, err = convert.Message(spec, &forestallpb.GroupSpec{}); err != nil {
				return err
			}
			if r.GetGroup() != "" && r.GetGroup() != string(spec.ID) {
				return cli.Usagef("plan %s: %s defines group %s; name that group or omit the argument", r.GetGroup(), file, spec.ID)
			}
			r.Group = string(spec.ID)
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			p, err := c.Plan(ctx, r)
			if err != nil {
				return err
			}
			return env.Show(p, func(w io.Writer) {
				for i, d := range p.GetDecisions() {
					if i > 0 {
						fmt.Fprintln(w)
					}
					drawDecision(w, env.Style(), d)
				}
			})
		})
	}
	return c
}
