package environment

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func planLossCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "plan-loss ENVIRONMENT", Short: "Show what would happen to each group if an environment were lost", Args: cobra.ExactArgs(1),
		Long:    "The leader runs its failure detector and planner as if all hosts of the environment had just failed. Nothing is changed.",
		Example: "  forestall environment plan-loss east",
		RunE: func(cmd *cobra.Command, args []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.Fleet.PlanEnvironmentLoss(ctx, &forestallpb.PlanEnvironmentLossRequest{Environment: args[0]})
				if err != nil {
					return err
				}
				return env.Show(r, func(w io.Writer) { drawLoss(w, r) })
			})
		},
	}
}

func drawLoss(w io.Writer, r *forestallpb.PlanEnvironmentLossResponse) {
	var affected, remedies [][]string
	for _, g := range r.GetGroups() {
		if g.GetOutcome() != "unaffected" {
			affected = append(affected, []string{g.GetGroup(), format.Words(g.GetOutcome()), cmp.Or(g.GetToNode(), g.GetToEnvironment()), g.GetDataLoss(), g.GetReason()})
		}
		if g.GetRemedy() != "" {
			remedies = append(remedies, []string{g.GetGroup(), g.GetRemedy()})
		}
	}
	facts := []string{"affected", fmt.Sprintf("%d of %s", len(affected), format.Count(len(r.GetGroups()), "group")), "quorum", r.GetQuorum() + ": " + r.GetQuorumReason()}
	for _, warning := range r.GetWarnings() {
		facts = append(facts, "warning", warning)
	}
	format.Facts(w, facts...)
	if affected != nil {
		fmt.Fprintln(w)
		format.Table(w, "GROUP OUTCOME TO DATA-LOSS REASON", affected)
	}
	if remedies != nil {
		fmt.Fprintln(w)
		format.Table(w, "GROUP REMEDY", remedies)
	}
}
