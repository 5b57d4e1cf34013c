package secret

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func rotateCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rotate GROUP [NAME]", Short: "Generate a new password, and wait until the database uses it", Args: cobra.RangeArgs(1, 2),
		Long: `Changes the password on every server of the group, by default that of the account for applications. Open connections stay open.
An application's previous password stays valid until you run this command with --finish, or rotate again.
For PostgreSQL, that holds only for clients that use TLS to a router.`,
		Example: "  forestall secret rotate orders\n  forestall secret rotate orders --finish\n  forestall secret rotate orders forestall",
	}
	reason := cmd.Flags().String("reason", "", "reason, for the audit log")
	finish := cmd.Flags().Bool("finish", false, "stop accepting the previous password, and generate no new one")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, group := cmd.Context(), args[0]
		name, err := nameIn(ctx, env, args)
		if err == nil {
			err = confirmRotation(ctx, env, group, name, *finish)
		}
		if err != nil {
			return err
		}
		var r *forestallpb.RotateSecretResponse
		request := &forestallpb.RotateSecretRequest{Group: group, Name: name, Finish: *finish, Reason: *reason, RequestId: rand.Text()}
		err = env.Call(ctx, func(ctx context.Context, c *client.Client) (err error) {
			r, err = c.Secrets.RotateSecret(ctx, request)
			return err
		})
		if err != nil {
			return err
		}
		limit := time.Minute
		if cmd.Flags().Changed("timeout") {
			limit = env.Timeout
		}
		if err := await(ctx, env, limit, group, name); err != nil {
			return cli.WithHint(err, "forestall secret list "+group)
		}
		r.Secret.WaitingFor = nil
		return env.Show(r, func(w io.Writer) {
			s := r.GetSecret()
			fmt.Fprintf(w, "secret %s of group %s: version %d is in effect; to print it: forestall secret show %[2]s %[1]s\n", name, group, s.GetVersion())
			if s.GetPreviousValid() {
				fmt.Fprintf(w, "The previous password %s. Update your applications, then run: forestall secret rotate %s %s --finish\n",
					afterRotation(s), group, name)
			} else {
				fmt.Fprintln(w, "The previous password is no longer accepted.")
			}
		})
	}
	return cmd
}

// afterRotation completes a sentence about the password that a rotation replaces.
func afterRotation(s *forestallpb.Secret) string {
	switch s.GetOverlap() {
	case forestall.OverlapServers:
		return "stays valid"
	case forestall.OverlapRouters:
		return "stays valid only for clients that use TLS to a router"
	}
	return "stops working"
}

func confirmRotation(ctx context.Context, env *cli.Env, group, name string, finish bool) error {
	r, err := list(ctx, env, group)
	if err != nil {
		return err
	}
	for _, s := range r.GetSecrets() {
		switch {
		case s.GetName() != name:
		case finish && !s.GetPreviousValid():
		case finish:
			return env.Confirm(fmt.Sprintf("stop accepting the previous password of secret %s of group %s", name, group))
		case s.GetPreviousValid():
			return env.Confirm(fmt.Sprintf("rotate secret %s of group %s again, so that the password before the last rotation stops working", name, group))
		default:
			return env.Confirm(fmt.Sprintf("rotate secret %s of group %s (the current password %s)", name, group, afterRotation(s)))
		}
	}
	return nil
}

// await waits until every server of a group accepts one of its generated passwords, or all if name is empty.
// limit is as for cli.Env.Poll.
func await(ctx context.Context, env *cli.Env, limit time.Duration, group, name string) error {
	return env.Poll(ctx, limit, 3*time.Second, "the password is not in effect on every server", func(ctx context.Context) (cli.Progress, error) {
		r, err := list(ctx, env, group)
		for _, s := range r.GetSecrets() {
			if waiting := s.GetWaitingFor(); len(waiting) > 0 && cmp.Or(name, s.GetName()) == s.GetName() {
				return cli.Progress{Waiting: fmt.Sprintf("waiting for secret %s: %s", s.GetName(), strings.Join(waiting, "; "))}, nil
			}
		}
		return cli.Progress{}, err
	})
}
