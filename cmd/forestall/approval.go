package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

func (a *app) approval() *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List your requests and those that you can review", Example: "  forestall approval list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := a.approvals(cmd.Context())
			if err != nil {
				return err
			}
			return a.show(r, func(w io.Writer) {
				var rows [][]string
				for _, x := range r.GetApprovals() {
					rows = append(rows, []string{x.GetId(), x.GetRequester(), x.GetMethod(), x.GetTarget(), cmp.Or(x.GetApprover(), "(pending)"), stamp(x.GetExpiresAt())})
				}
				table(w, "REQUEST BY ACTION TARGET APPROVED-BY EXPIRES", rows)
			})
		},
	}
	return noun("approval", "Require and give a second person's approval for changes", "  forestall approval list", list, a.requireApproval(),
		a.review("approve", "Show a request and approve it; the requester then repeats the command"), a.review("reject", "Reject a request, or withdraw your own"))
}

func (a *app) approvals(ctx context.Context) (r *forestallpb.ListApprovalsResponse, err error) {
	err = a.call(ctx, func(ctx context.Context, c *client.Client) error {
		r, err = c.Security.ListApprovals(ctx, &forestallpb.ListApprovalsRequest{})
		return err
	})
	return r, err
}

func (a *app) requireApproval() *cobra.Command {
	cmd := &cobra.Command{
		Use: "require on|off", Short: "Turn second-person approval on or off for the cluster", Example: "  forestall approval require on",
		Args: cobra.MatchAll(cobra.ExactArgs(1), cobra.OnlyValidArgs), ValidArgs: []string{"on", "off"},
	}
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Security.SetApprovalPolicy(ctx, &forestallpb.SetApprovalPolicyRequest{Required: args[0] == "on", Reason: *reason, RequestId: rand.Text()})
			if err != nil {
				return err
			}
			return a.show(r, func(w io.Writer) { fmt.Fprintln(w, "second-person approval is", args[0]) })
		})
	}
	return cmd
}

func (a *app) review(verb, short string) *cobra.Command {
	cmd := &cobra.Command{Use: verb + " REQUEST", Short: short, Example: "  forestall approval " + verb + " 7f3a9c01be", Args: cobra.ExactArgs(1)}
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		approve, outcome := verb == "approve", "rejected"
		if approve {
			outcome = "approved; the requester can now repeat the change"
			if err := a.confirmRequest(cmd.Context(), args[0]); err != nil {
				return err
			}
		}
		return a.call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Security.ReviewApproval(ctx, &forestallpb.ReviewApprovalRequest{Id: args[0], Approve: approve, Reason: *reason, RequestId: rand.Text()})
			if err != nil {
				return err
			}
			return a.show(r, func(w io.Writer) { fmt.Fprintln(w, "request", args[0], outcome) })
		})
	}
	return cmd
}

// confirmRequest shows all parameters of a request and asks for confirmation.
func (a *app) confirmRequest(ctx context.Context, id string) error {
	r, err := a.approvals(ctx)
	if err != nil {
		return err
	}
	for _, x := range r.GetApprovals() {
		if x.GetId() == id {
			parameters, err := yaml.JSONToYAML([]byte(x.GetRequest()))
			if err != nil {
				return err
			}
			fmt.Fprintf(a.err, "%s requests %s:\n\n%s\n", x.GetRequester(), x.GetMethod(), escapeControls(string(parameters), "\n"))
			return a.confirm("approve request " + id)
		}
	}
	return hint{fmt.Errorf("request %q: %w", id, forestall.ErrUnknown), "see forestall approval list"}
}
