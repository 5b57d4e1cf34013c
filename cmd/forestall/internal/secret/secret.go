// Package secret implements forestall secret, for the passwords that the cluster generates.
package secret

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// Command returns the "forestall secret" command.
func Command(env *cli.Env) *cobra.Command {
	return cli.Parent("secret", "List, show and rotate generated database passwords", "  forestall secret show orders",
		listCommand(env), showCommand(env), rotateCommand(env), createCommand(env), deleteCommand(env))
}

func list(ctx context.Context, env *cli.Env, group string) (r *forestallpb.ListSecretsResponse, err error) {
	err = env.Call(ctx, func(ctx context.Context, c *client.Client) error {
		r, err = c.Secrets.ListSecrets(ctx, &forestallpb.ListSecretsRequest{Group: group})
		return err
	})
	return r, err
}

func listCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list [GROUP]", Short: "List secrets without their values", Example: "  forestall secret list", Args: cobra.MaximumNArgs(1)}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := list(cmd.Context(), env, strings.Join(args, ""))
		if err != nil {
			return err
		}
		return env.Show(r, func(w io.Writer) {
			var rows [][]string
			for _, s := range r.GetSecrets() {
				status := "in effect"
				if len(s.GetUsers()) == 0 {
					status = "no spec refers to it"
				} else if len(s.GetWaitingFor()) > 0 {
					status = "pending: " + strings.Join(s.GetWaitingFor(), "; ")
				} else if s.GetPreviousValid() {
					status += "; the previous password is accepted too"
				}
				rows = append(rows, []string{s.GetGroup(), s.GetName(), cmp.Or(strings.Join(s.GetUsers(), ","), "-"), format.Number(s.GetVersion()), format.Age(s.GetChangedAt()), status})
			}
			format.Table(w, "GROUP NAME ACCOUNT VERSION AGE STATUS", rows)
		})
	}
	return cmd
}

// nameIn returns the secret that the arguments GROUP [NAME] select. The default is the password for
// applications, or else the group's only secret.
func nameIn(ctx context.Context, env *cli.Env, args []string) (string, error) {
	if len(args) > 1 {
		return strings.TrimPrefix(args[1], forestall.SecretRef("")), nil
	}
	r, err := list(ctx, env, args[0])
	if err != nil {
		return "", err
	}
	var names []string
	for _, s := range r.GetSecrets() {
		if s.GetClient() || len(r.GetSecrets()) == 1 {
			return s.GetName(), nil
		}
		names = append(names, s.GetName())
	}
	if len(names) == 0 {
		return "", cli.WithHint(fmt.Errorf("generated secrets of group %s: %w", args[0], forestall.ErrUnknown), "forestall secret list")
	}
	return "", cli.Usagef("group %s has several secrets; add one of these names: %s", args[0], strings.Join(names, ", "))
}

func showCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show GROUP [NAME]", Short: "Print a password", Args: cobra.RangeArgs(1, 2),
		Long:    "Prints only the value, by default that of the account for applications. It requires the operator role, and is recorded in the audit log.",
		Example: "  forestall secret show orders\n  forestall secret show orders forestall",
	}
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name, err := nameIn(cmd.Context(), env, args)
		if err != nil {
			return err
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Secrets.RevealSecret(ctx, &forestallpb.RevealSecretRequest{Group: args[0], Name: name, Reason: *reason})
			if err != nil {
				return err
			}
			if waiting := r.GetSecret().GetWaitingFor(); len(waiting) > 0 {
				fmt.Fprintln(env.Err, "warning: this password may not be in effect yet:", strings.Join(waiting, "; "))
			}
			return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, r.GetValue()) })
		})
	}
	return cmd
}

func createCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create GROUP NAME", Short: "Store a secret before its group exists, to prepare an adoption", Args: cobra.ExactArgs(2),
		Long:    "Generates a password, or stores an existing one. It changes nothing if the secret exists. Applying a spec generates the missing secrets too.",
		Example: "  forestall secret create orders forestall\n  forestall secret create cache app --from-file /etc/redis/password",
	}
	file := cmd.Flags().String("from-file", "", "one-line file with an existing password, or - for standard input")
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		request := &forestallpb.CreateSecretRequest{Group: args[0], Name: args[1], Reason: *reason}
		if *file != "" {
			data, err := env.ReadFile(*file)
			if err != nil {
				return err
			}
			if request.Value = strings.TrimRight(string(data), "\n"); request.Value == "" {
				return cli.Usagef("--from-file %s: write the password to it, as one line of UTF-8 text", *file)
			}
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Secrets.CreateSecret(ctx, request)
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) {
				fmt.Fprintf(w, "secret %s of group %s is stored; refer to it with %s\n", args[1], args[0], forestall.SecretRef(args[1]))
			})
		})
	}
	return cmd
}

func deleteCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete GROUP NAME", Short: "Delete a secret that no spec refers to, such as that of a released group",
		Example: "  forestall secret delete orders app", Args: cobra.ExactArgs(2),
	}
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := env.Confirm(fmt.Sprintf("delete secret %s of group %s, which a released database may still use", args[1], args[0])); err != nil {
			return err
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Secrets.DeleteSecret(ctx, &forestallpb.DeleteSecretRequest{Group: args[0], Name: args[1], Reason: *reason, RequestId: rand.Text()})
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { fmt.Fprintf(w, "secret %s of group %s: deleted\n", args[1], args[0]) })
		})
	}
	return cmd
}
