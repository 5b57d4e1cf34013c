package group

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// acceptCommand returns the "group accept" command, which compares a restored group with the nodes'
// reports and accepts the reported state.
func acceptCommand(env *cli.Env) *cobra.Command {
	var reason string
	var dry bool
	c := &cobra.Command{
		Use: "accept GROUP", Short: "Accept a group's running state after a restore and resume automation", Example: "  forestall group accept shop --dry-run\n  forestall group accept shop", Args: cobra.ExactArgs(1),
	}
	c.Flags().StringVar(&reason, "reason", "manual request", "reason to record in the audit log")
	c.Flags().BoolVar(&dry, "dry-run", false, "show the differences and the result without accepting them")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		c, err := env.Connect()
		if err != nil {
			return err
		}
		defer c.Close()
		r := &forestallpb.AcceptGroupRequest{Id: args[0], Reason: reason, ValidateOnly: true, RequestId: rand.Text()}
		var response *forestallpb.AcceptGroupResponse
		send := func() error {
			return env.WithTimeout(cmd.Context(), func(ctx context.Context) (err error) {
				response, err = c.AcceptGroup(ctx, r)
				return err
			})
		}
		if err := send(); err != nil {
			return err
		}
		draw := func(w io.Writer) { drawFindings(w, args[0], response) }
		switch {
		case response.GetCause() == "" && response.GetRefusal() == "":
			return env.Show(response, draw)
		case dry || response.GetRefusal() != "":
			if err := env.Show(response, draw); err != nil || response.GetRefusal() == "" {
				return err
			}
			return cli.WouldBeRefused(response.GetRefusal())
		}
		if env.Interactive && !env.Yes {
			draw(env.Err)
		}
		if err := env.Confirm("accept the running state of group " + args[0]); err != nil {
			return err
		}
		r.ValidateOnly = false
		if err := send(); err != nil {
			return err
		}
		return env.Show(response, draw)
	}
	return c
}

func drawFindings(w io.Writer, group string, r *forestallpb.AcceptGroupResponse) {
	if r.GetCause() == "" {
		fmt.Fprintf(w, "group %s: there is nothing to accept\n", group)
		return
	}
	fmt.Fprintf(w, "group %s: %s; its epoch after acceptance is %d\n", group, r.GetCause(), r.GetEpoch())
	var rows [][]string
	for _, f := range r.GetFindings() {
		rows = append(rows, []string{f.GetResource(), f.GetNode(), f.GetRecovered(), f.GetFound(), f.GetBecomes()})
	}
	format.Table(w, "RESOURCE NODE RESTORED REPORTED RESULT", rows)
}
