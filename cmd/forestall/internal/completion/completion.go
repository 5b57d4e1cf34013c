// Package completion provides shell completion, including the names of objects in the cluster.
package completion

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// Command returns the command that prints a completion script.
func Command() *cobra.Command {
	return &cobra.Command{
		Use: "completion bash|zsh|fish", Short: "Print a completion script for a shell", Example: "  source <(forestall completion bash)", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			root, out := cmd.Root(), cmd.OutOrStdout()
			switch args[0] {
			case "bash":
				return root.GenBashCompletionV2(out, true)
			case "zsh":
				return root.GenZshCompletion(out)
			case "fish":
				return root.GenFishCompletion(out, true)
			}
			return cli.Usagef("%q: use bash, zsh or fish", args[0])
		},
	}
}

// Register makes the shell complete the object names in the arguments and flags of c and all
// commands below it, by querying the cluster.
func Register(env *cli.Env, c *cobra.Command) {
	for _, sub := range c.Commands() {
		Register(env, sub)
	}
	if kind := cli.ArgumentKind(c); kind != "" {
		c.ValidArgsFunction = func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return complete(c.Context(), env, kind)
		}
	}
	if strings.HasSuffix(c.Use, cli.ScopeUsage) {
		c.ValidArgsFunction = func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
			switch {
			case len(args) == 0:
				return cli.Scopes, cobra.ShellCompDirectiveNoFileComp
			case len(args) > 1 || cli.PlaceholderKind(strings.ToUpper(args[0])) == "":
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return complete(c.Context(), env, args[0])
		}
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if kind := cli.FlagKind(f); kind != "" {
			// The only possible error is a duplicate flag, which would already have panicked when it
			// was defined.
			_ = c.RegisterFlagCompletionFunc(f.Name, func(c *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
				return complete(c.Context(), env, kind)
			})
		}
	})
}

// timeout limits how long a shell waits for names.
const timeout = 3 * time.Second

// complete returns the names of all objects of a kind, each with a description.
func complete(ctx context.Context, env *cli.Env, kind string) ([]cobra.Completion, cobra.ShellCompDirective) {
	env.Timeout = min(env.Timeout, timeout)
	var names []cobra.Completion
	err := env.Call(ctx, func(ctx context.Context, c *client.Client) (err error) {
		names, err = listNames(ctx, c, kind)
		return err
	})
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return names, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
}

func listNames(ctx context.Context, c *client.Client, kind string) (names []cobra.Completion, err error) {
	add := func(name, description string) { names = append(names, cobra.CompletionWithDesc(name, description)) }
	switch kind {
	case "group":
		return names, query.Pages(func(token string) (string, error) {
			r, err := c.ListGroups(ctx, &forestallpb.ListGroupsRequest{PageToken: token})
			for _, g := range r.GetGroups() {
				add(g.GetSpec().GetId(), g.GetSpec().GetKind()+", home "+g.GetSpec().GetHome())
			}
			return r.GetNextPageToken(), err
		})
	case "resource":
		return names, query.Pages(func(token string) (string, error) {
			r, err := c.ListResources(ctx, &forestallpb.ListResourcesRequest{PageToken: token})
			for _, x := range r.GetResources() {
				add(x.GetId(), x.GetState()+" in "+x.GetEnvironment())
			}
			return r.GetNextPageToken(), err
		})
	case "operation": // only the newest page
		r, err := c.ListOperations(ctx, &forestallpb.ListOperationsRequest{})
		for _, o := range r.GetOperations() {
			add(o.GetId(), o.GetKind()+" of "+o.GetGroup()+", "+o.GetState())
		}
		return names, err
	case "environment":
		r, err := c.ListEnvironments(ctx, &forestallpb.ListEnvironmentsRequest{})
		for _, e := range r.GetEnvironments() {
			add(e.GetId(), strings.Join(e.GetFailureDomain(), "/"))
		}
		return names, err
	case "node":
		r, err := c.ListNodes(ctx, &forestallpb.ListNodesRequest{})
		for _, n := range r.GetNodes() {
			add(n.GetId(), "in "+n.GetEnvironment())
		}
		return names, err
	case "model":
		r, err := c.ListModels(ctx, &forestallpb.ListModelsRequest{})
		for _, m := range r.GetModels() {
			add(m.GetVersion(), m.GetStanding())
		}
		return names, err
	case "server":
		r, err := c.ListServers(ctx, &forestallpb.ListServersRequest{})
		for _, s := range r.GetServers() {
			add(s.GetId(), s.GetAddress())
		}
		return names, err
	default:
		r, err := c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
		for _, t := range r.GetTokens() {
			add(t.GetId(), t.GetRole())
		}
		return names, err
	}
}
