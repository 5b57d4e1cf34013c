// Package explain implements forestall explain and forestall plan, which show the planner's
// decisions and their reasons.
package explain

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// Command returns the "forestall explain" command.
func Command(env *cli.Env) *cobra.Command {
	c := &cobra.Command{
		Use: "explain GROUP|DECISION", Short: "Explain why Forestall is acting on a group, or why it is not", Example: "  forestall explain shop\n  forestall explain shop --verbose", Args: cobra.ExactArgs(1),
		Long: "For a group, the most important facts come first: what its clients get and why, a running operation,\nor why the group is unprotected. The planner's decision follows, with each guard's value, requirement and remedy.\nThe command also replays the decision from its stored inputs to verify that it is reproducible.\n\n" +
			"If the group is healthy and protected and nothing is pending, the details are shown only with --verbose.",
	}
	verbose := c.Flags().BoolP("verbose", "v", false, "show the decision, scores and recent operations even if the group needs no attention")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Explain(ctx, &forestallpb.ExplainRequest{Subject: args[0]})
			if err != nil {
				return err
			}
			var current situation
			if env.Output == "table" && r.GetDecision().GetGroup() == args[0] { // JSON and YAML have these facts in group describe
				if current, err = readSituation(ctx, c, args[0]); err != nil {
					return err
				}
			}
			return env.Show(r, func(w io.Writer) {
				g := current.group.GetGroup()
				if render.Troubled(g) {
					render.Diagnosis(w, g, *verbose)
				}
				if current.plan != nil && (!render.Troubled(g) || g.GetDiagnosis() == nil) {
					fact, remedy := current.headline()
					fmt.Fprintln(w, fact+format.If(remedy != "", "\nto fix: "+remedy))
					if !*verbose && !current.needsAttention(r) {
						fmt.Fprintf(w, "for the decision, scores and recent operations: forestall explain %s --verbose\n", args[0])
						return
					}
					fmt.Fprintln(w)
				}
				drawExplanation(w, env.Style(), r)
				render.Remedies(w, current.group.GetGroup())
				drawRecentOperations(w, current.group)
			})
		})
	}
	return c
}

// drawRecentOperations draws the group's last five finished operations, newest first, and how to
// revert the latest move.
func drawRecentOperations(w io.Writer, r *forestallpb.GetGroupResponse) {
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
	if hint := render.RevertHint(r); hint != "" {
		fmt.Fprintln(w, hint)
	}
}

func drawExplanation(w io.Writer, style format.Style, r *forestallpb.ExplainResponse) {
	o := r.GetOperation()
	running := o != nil && !forestall.OperationState(o.GetState()).Final()
	if running {
		render.Operation(w, o)
		fmt.Fprintln(w)
	}
	render.Decision(w, style, r.GetDecision())
	for _, s := range r.GetScores() {
		fmt.Fprintln(w)
		render.Score(w, s)
	}
	render.FalsePositives(w, r.GetNeedless())
	if lost := r.GetLostWeights(); len(lost) > 0 {
		fmt.Fprintln(w, "\nadaptive load balancing")
		render.LostWeights(w, lost)
	}
	if near := r.GetNear(); len(near) > 0 {
		fmt.Fprintln(w, "\nlocality-aware routing")
		render.LocalTraffic(w, near)
	}
	if o != nil && !running {
		fmt.Fprintf(w, "\nthis decision started operation %s (%s)\n", o.GetId(), o.GetState())
	}
	replay := "replay with planner " + r.GetPlanner() + " reproduces this decision"
	switch {
	case r.GetDecision().GetPlanner() != r.GetPlanner():
		fmt.Fprintf(w, "\nnot replayed: the decision was made by a different planner version than this server's (%s)\n", r.GetPlanner())
		return
	case !r.GetIdentical():
		replay = "replay with planner " + r.GetPlanner() + " gives a DIFFERENT decision; please report this bug"
	}
	fmt.Fprintf(w, "\n%s %s\n", style.Mark(r.GetIdentical()), replay)
}
