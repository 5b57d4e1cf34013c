package security

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// TokenCommand returns the "forestall token" command.
func TokenCommand(env *cli.Env) *cobra.Command {
	var role, name string
	var ttl time.Duration
	create := &cobra.Command{Use: "create", Short: "Create a join token for several hosts, or for one agent, server or user", Example: "  forestall token create --role host --hosts 4\n  forestall token create --role agent --environment west --ttl 1h\n  forestall token create --role viewer --name ann > ann.token"}
	create.Flags().StringVar(&role, "role", "agent", "host (for forestall join), agent, server, or a user role: "+strings.Join(forestall.UserRoles, ", "))
	create.Flags().StringVar(&name, "name", "", "user name; required for user roles")
	environments := create.Flags().StringSlice("environment", nil, "`ENVIRONMENT` of the agent's node or of the hosts, or those to which a user's role is limited")
	groups := create.Flags().StringSlice("group", nil, "limit a user's role to this `GROUP`; repeatable, and * matches any text")
	create.Flags().DurationVar(&ttl, "ttl", time.Hour, "time until the token expires")
	hosts := create.Flags().Int32("hosts", 1, "how many hosts may join; only for the role host")
	create.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case role != "host" && cmd.Flag("hosts").Changed:
			return cli.Usagef("--hosts needs --role host")
		case role == "host" && (name != "" || len(*groups) > 0):
			return cli.Usagef("--name and --group are only for user roles")
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			if role == "host" {
				return createHostToken(ctx, env, c, *hosts, strings.Join(*environments, ","), ttl)
			}
			req := &forestallpb.CreateTokenRequest{Role: role, Name: name, Groups: *groups, Environments: *environments, Ttl: durationpb.New(ttl), RequestId: rand.Text()}
			if !slices.Contains(forestall.UserRoles, role) {
				req.Environment, req.Environments = strings.Join(*environments, ","), nil
			}
			r, err := c.CreateToken(ctx, req)
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Err, "token %s is valid for one %s until %s; it is not shown again\n", r.GetToken().GetId(), role, format.Timestamp(r.GetToken().GetExpiresAt()))
			return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, r.GetSecret()) })
		})
	}
	list := &cobra.Command{
		Use: "list", Short: "List join tokens, without their secrets", Example: "  forestall token list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
				if err != nil {
					return err
				}
				return env.Show(r, func(w io.Writer) {
					var rows [][]string
					for _, t := range r.GetTokens() {
						by, _, used := strings.Cut(t.GetUsedBy(), " (") // omit the key, which -o json shows
						rows = append(rows, []string{t.GetId(), cmp.Or(format.If(t.GetRole() == forestall.Revoked, t.GetRole()), roleText(cmp.Or(t.GetGrant().GetAccess(), t.GetRole()), t.GetScope())), t.GetEnvironment(), t.GetCreatedBy(), format.If(!used, format.Timestamp(t.GetExpiresAt())), by})
					}
					format.Table(w, "TOKEN ROLE ENVIRONMENT BY EXPIRES USED-BY", rows)
				})
			})
		},
	}
	return cli.Parent("token", "Manage join tokens, API tokens and browser sessions", "  forestall token create --environment west", create, createAPITokenCommand(env), list, revokeCommand(env))
}

func revokeCommand(env *cli.Env) *cobra.Command {
	consequences := func(ctx context.Context, c *client.Client, id string) (string, error) {
		r, err := c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
		ids := query.APITokensOf(r.GetTokens(), id)
		return format.If(len(ids) > 0, " and the API tokens that it created ("+strings.Join(ids, ", ")+")"), err
	}
	const short = "Revoke a token, the access of the user who logged in with it, and the API tokens that this user created"
	return cli.RemovalCommand(env, "revoke", "token", short, "7f3a", consequences, func(ctx context.Context, c *client.Client, id, _ string) error {
		r, err := c.RevokeToken(ctx, &forestallpb.RevokeTokenRequest{Id: id, RequestId: rand.Text()})
		for _, dependent := range r.GetDependents() {
			fmt.Fprintf(env.Err, "token %s: revoked, because %s created it\n", dependent, id)
		}
		return err
	})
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

// roleText describes a role and its limits.
func roleText(role string, scope *forestallpb.AccessScope) string {
	var s forestall.AccessScope
	for _, b := range scope.GetRoles() {
		s.Roles = append(s.Roles, forestall.RoleBinding{Role: b.GetRole(), Groups: b.GetGroups(), Environments: b.GetEnvironments()})
	}
	return cmp.Or(s.String(), role)
}

// UICommand returns the "forestall ui" command.
func UICommand(env *cli.Env) *cobra.Command {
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
