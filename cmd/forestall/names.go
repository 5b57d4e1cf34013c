package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

// nounOf is the noun of one such word; empty when it is none.
func nounOf(word string) string {
	word, _, _ = strings.Cut(strings.Trim(word, "[]"), "|")
	noun := strings.ToLower(word)
	if noun == word || !slices.Contains([]string{"group", "environment", "resource", "operation", "node", "server", "token", "model"}, noun) {
		return ""
	}
	return noun
}

// argument is the noun of a verb's first argument.
func argument(c *cobra.Command) string {
	if words := strings.Fields(c.Use); len(words) > 1 {
		return nounOf(words[1])
	}
	return ""
}

func flagged(f *pflag.Flag) string {
	word, _ := pflag.UnquoteUsage(f)
	return nounOf(word)
}

// nouns are those that a command line named something of.
func nouns(c *cobra.Command) []string {
	var out []string
	noun := argument(c)
	if strings.HasSuffix(c.Use, scoped) {
		noun = c.Flags().Arg(0)
	}
	if noun != "" && noun != "fleet" {
		out = append(out, noun)
	}
	c.Flags().Visit(func(f *pflag.Flag) {
		if noun := flagged(f); noun != "" && !slices.Contains(out, noun) {
			out = append(out, noun)
		}
	})
	return out
}

// completeNames lets the shell complete what verbs name, by asking the cluster.
func completeNames(env *app, c *cobra.Command) {
	for _, sub := range c.Commands() {
		completeNames(env, sub)
	}
	if noun := argument(c); noun != "" {
		c.ValidArgsFunction = func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return complete(c.Context(), env, noun)
		}
	}
	if strings.HasSuffix(c.Use, scoped) {
		c.ValidArgsFunction = func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
			switch {
			case len(args) == 0:
				return scopes, cobra.ShellCompDirectiveNoFileComp
			case len(args) > 1 || nounOf(strings.ToUpper(args[0])) == "":
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return complete(c.Context(), env, args[0])
		}
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if noun := flagged(f); noun != "" {
			// An error means that a flag is registered twice, which panics at its definition.
			_ = c.RegisterFlagCompletionFunc(f.Name, func(c *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
				return complete(c.Context(), env, noun)
			})
		}
	})
}

// patience is how long a shell waits for names.
const patience = 3 * time.Second

// complete lists the names there are, each with what it is.
func complete(ctx context.Context, env *app, noun string) ([]cobra.Completion, cobra.ShellCompDirective) {
	env.Timeout = min(env.Timeout, patience)
	var names []cobra.Completion
	err := env.Call(ctx, func(ctx context.Context, c *client.Client) (err error) {
		names, err = list(ctx, c, noun)
		return err
	})
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return names, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
}

func list(ctx context.Context, c *client.Client, noun string) (names []cobra.Completion, err error) {
	add := func(name, what string) { names = append(names, cobra.CompletionWithDesc(name, what)) }
	switch noun {
	case "group":
		return names, pages(func(token string) (string, error) {
			r, err := c.ListGroups(ctx, &forestallpb.ListGroupsRequest{PageToken: token})
			for _, g := range r.GetGroups() {
				add(g.GetSpec().GetId(), g.GetSpec().GetKind()+", home "+g.GetSpec().GetHome())
			}
			return r.GetNextPageToken(), err
		})
	case "resource":
		return names, pages(func(token string) (string, error) {
			r, err := c.ListResources(ctx, &forestallpb.ListResourcesRequest{PageToken: token})
			for _, x := range r.GetResources() {
				add(x.GetId(), x.GetState()+" in "+x.GetEnvironment())
			}
			return r.GetNextPageToken(), err
		})
	case "operation": // the newest page will do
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
