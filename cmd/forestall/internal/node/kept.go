package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func discardFilesCommand(env *cli.Env) *cobra.Command {
	r := &forestallpb.DiscardKeptFilesRequest{}
	c := &cobra.Command{
		Use: "discard-files NODE ID", Short: "Permanently delete files that a node has kept", Example: "  forestall node discard-files node-3 shop-1-k4mz2q", Args: cobra.ExactArgs(2),
		Long: "Forestall keeps files that may have no other copy. Copy what you need before you discard them.\n" +
			"forestall group describe and forestall node describe show their locations and IDs.",
	}
	c.Flags().StringVar(&r.Reason, "reason", "manual request", "reason to record in the audit log")
	c.Flags().BoolVar(&r.ValidateOnly, "dry-run", false, "show what would be deleted")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r.Node, r.Id, r.RequestId = args[0], args[1], rand.Text()
		result := "would delete"
		if !r.ValidateOnly {
			result = "deleted"
			if err := env.Confirm(fmt.Sprintf("permanently delete the kept files %s on %s", r.Id, r.Node)); err != nil {
				return err
			}
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			out, err := c.DiscardKeptFiles(ctx, r)
			if err != nil {
				return err
			}
			return env.Show(out, func(w io.Writer) { fmt.Fprintf(w, "%s %s on %s\n", result, out.GetFiles().GetPath(), r.Node) })
		})
	}
	return c
}
