package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
)

// AddSection adds commands to root, under one heading of its help. The generator of the CLI
// reference and test/compat recognize a heading by the suffix "commands:".
func AddSection(root *cobra.Command, name string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: name, Title: name + " commands:"})
	for _, c := range commands {
		c.GroupID = name
		root.AddCommand(c)
	}
}

// Parent returns a command that only groups subcommands.
func Parent(name, short, example string, subcommands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: name, Short: short, Example: example}
	c.AddCommand(subcommands...)
	return c
}

// RejectBadArguments makes an unknown subcommand or a wrong number of arguments a usage error, for
// cmd and all commands below it.
func RejectBadArguments(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		RejectBadArguments(c)
	}
	if cmd.HasSubCommands() {
		cmd.Args = cobra.ArbitraryArgs
		runParent := cmd.RunE // runs if no subcommand is given
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) == 0 && runParent != nil:
				return runParent(cmd, args)
			case len(args) == 0:
				return cmd.Help()
			}
			return unknownCommand(cmd, args)
		}
		return
	}
	check := cmd.Args
	if check == nil {
		check = cobra.NoArgs
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if err := check(cmd, args); err != nil {
			return Usagef("%w; usage: %s", err, cmd.UseLine())
		}
		return nil
	}
}

// RemovalCommand returns a command that removes one named object after a confirmation. If
// consequences is not nil, its result is appended to the question.
func RemovalCommand(env *Env, verb, noun, short, example string, consequences func(ctx context.Context, c *client.Client, id string) (string, error), do func(ctx context.Context, c *client.Client, id, reason string) error) *cobra.Command {
	var reason string
	c := &cobra.Command{Use: verb + " " + strings.ToUpper(noun), Short: short, Example: "  forestall " + noun + " " + verb + " " + example, Args: cobra.ExactArgs(1)}
	c.Flags().StringVar(&reason, "reason", "manual request", "reason to record in the audit log")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		details := ""
		if consequences != nil && env.Interactive && !env.Yes {
			if err := env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) (err error) {
				details, err = consequences(ctx, c, args[0])
				return err
			}); err != nil {
				return err
			}
		}
		if err := env.Confirm(verb + " " + noun + " " + args[0] + details); err != nil {
			return err
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			if err := do(ctx, c, args[0], reason); err != nil {
				return err
			}
			fmt.Fprintf(env.Err, "%s %s: %sd\n", noun, args[0], verb)
			return nil
		})
	}
	return c
}
