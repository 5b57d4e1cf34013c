package explain

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/spec/conf"
)

// PlanCommand returns the "forestall plan" command.
func PlanCommand(env *cli.Env) *cobra.Command {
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
					render.Decision(w, env.Style(), d)
				}
			})
		})
	}
	return c
}
