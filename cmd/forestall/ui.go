package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func uiCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "ui", Short: "Print a one-time link that opens the web UI with your role", Example: "  forestall ui",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				link, expires, err := c.SignInLink(ctx)
				if err != nil {
					return err
				}
				fmt.Fprintf(env.Err, "open this link in a browser; it works once, until %s\n", expires.Format(time.RFC3339))
				return env.ShowValue(map[string]any{"link": link, "expires_at": expires}, func(w io.Writer) { fmt.Fprintln(w, link) })
			})
		},
	}
}

func createAPITokenCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create-api NAME", Short: "Create a bearer token for curl and scripts; it is shown once", Args: cobra.ExactArgs(1),
		Example: "  forestall token create-api deploy --role operator --ttl 90d > deploy.token",
	}
	role := cmd.Flags().String("role", "viewer", "role of the token: "+strings.Join(forestall.UserRoles, ", "))
	groups := cmd.Flags().StringSlice("group", nil, "limit the role to this `GROUP`; repeatable, and * matches any text")
	environments := cmd.Flags().StringSlice("environment", nil, "limit the role to this `ENVIRONMENT`; repeatable")
	ttl := cmd.Flags().String("ttl", "30d", "lifetime of the token, at most 365d")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		lifetime, err := forestall.ParseDuration(*ttl)
		if err != nil {
			return cli.Usagef("--ttl: %w", err)
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Console.CreateAPIToken(ctx, &forestallpb.CreateAPITokenRequest{Name: args[0], Role: *role, Groups: *groups, Environments: *environments, Ttl: durationpb.New(lifetime.D())})
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Err, "valid until %s; to revoke it: forestall token revoke %s\n", format.Timestamp(r.GetToken().GetExpiresAt()), r.GetToken().GetId())
			return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, r.GetSecret()) })
		})
	}
	return cmd
}
