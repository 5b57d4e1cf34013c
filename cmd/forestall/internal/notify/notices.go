package notify

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func noticesCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "notices [GROUP]", Short: "List the recent automatic moves, restarts, scalings and power-offs", Example: "  forestall notify notices orders", Args: cobra.MaximumNArgs(1),
	}
	limit := cmd.Flags().Int32("limit", 20, "maximum number of notices")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Notifications.ListNotices(ctx, &forestallpb.ListNoticesRequest{Group: strings.Join(args, ""), Limit: *limit})
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { drawNotices(w, r.GetNotices()) })
		})
	}
	return cmd
}

// drawNotices prints the newest notice last.
func drawNotices(w io.Writer, notices []*forestallpb.Notice) {
	if len(notices) == 0 {
		fmt.Fprintln(w, "There are no notices.")
	}
	for i, n := range slices.Backward(notices) {
		fmt.Fprintf(w, "%s  %s\n", format.Timestamp(n.GetAt()), n.GetSummary())
		loss := strings.TrimSuffix(n.GetDataLoss()+": "+n.GetDataLossDetail(), ": ")
		for _, fact := range [][2]string{{"why", n.GetReason()}, {"error", n.GetError()}, {"downtime", n.GetDowntime()}, {"data loss", loss}, {"operation", n.GetOperation()}} {
			if fact[1] != "" {
				fmt.Fprintf(w, "  %-10s %s\n", fact[0]+":", format.EscapeControls(fact[1], ""))
			}
		}
		fmt.Fprint(w, format.If(i > 0, "\n"))
	}
}
