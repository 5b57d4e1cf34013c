package operation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// Attach follows an operation and prints its result. It returns an error unless the
// operation succeeded. If ctx ends first, the operation continues.
func Attach(ctx context.Context, env *cli.Env, c *client.Client, id string) error {
	last, err := follow(ctx, env, c, id)
	if err != nil {
		return err
	}
	if err := env.Show(last, func(w io.Writer) { render.OperationSummary(w, last) }); err != nil { // follow has already printed the steps
		return err
	}
	if s := forestall.OperationState(last.GetState()); s != forestall.Succeeded {
		return fmt.Errorf("operation %s did not succeed (%s): %s", id, s, last.GetError())
	}
	return nil
}

// follow waits for an operation to finish, and prints each completed step to stderr.
func follow(ctx context.Context, env *cli.Env, c *client.Client, id string) (last *forestallpb.Operation, err error) {
	printed := 0
	err = env.Poll(ctx, env.WaitLimit, 5*time.Second, "operation "+id+" has not finished", func(ctx context.Context) (cli.Progress, error) {
		r, err := c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id})
		if err != nil {
			return cli.Progress{}, err
		}
		last = r.GetOperation()
		for steps := last.GetSteps(); printed < len(steps) && steps[printed].GetEnded() != nil; printed++ {
			fmt.Fprintln(env.Err, render.StepLine(steps[printed]))
		}
		if forestall.OperationState(last.GetState()).Final() {
			if last.GetRollout() != nil || last.GetError() != "" {
				render.Checks(env.Err, last)
			}
			return cli.Progress{}, nil
		}
		step := last.GetStep()
		step = step[:strings.IndexAny(step+".", "-.")] // without the attempt number
		return cli.Progress{
			Waiting: fmt.Sprintf("  … %s: %s", step, cmp.Or(r.GetWaiting(), "in progress")),
			Timed:   last.GetState() == string(forestall.Running) && slices.Contains([]string{"warm", "mirror", "canary", "ramp", "window"}, step),
		}, nil
	})
	if running, ok := errors.AsType[cli.RunningError](err); ok {
		running.WatchCommand, running.CancelCommand = "forestall operation watch "+id, render.CancelCommand(last)
		return last, running
	}
	return last, err
}

// AwaitGroups waits until check reports nothing missing for each group.
func AwaitGroups(ctx context.Context, env *cli.Env, groups []string, limit time.Duration, what string, check func(ctx context.Context, id string) (missing string, err error)) error {
	done, first := map[string]bool{}, ""
	err := env.Poll(ctx, limit, 0, what, func(ctx context.Context) (cli.Progress, error) {
		var lines []string
		for _, id := range groups {
			if done[id] {
				continue
			}
			if lines == nil {
				first = id
			}
			missing, err := check(ctx, id)
			if err != nil {
				return cli.Progress{}, err
			}
			if done[id] = missing == ""; missing != "" {
				lines = append(lines, "group "+id+": "+missing)
			}
		}
		return cli.Progress{Waiting: strings.Join(lines, "\n")}, nil
	})
	if running, ok := errors.AsType[cli.RunningError](err); ok {
		running.WatchCommand = "forestall group describe " + first + " --watch"
		return running
	}
	return err
}
