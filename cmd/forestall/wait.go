package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// Limits of every command that waits.
const (
	serverWait    = time.Minute      // without a reachable leader
	progressWait  = 5 * time.Minute  // without progress, unless the wait has its own limit
	progressEvery = 15 * time.Second // between progress lines while nothing changes
)

// progress is the result of one status check during a wait.
type progress struct {
	Waiting string // what is still missing; empty when the wait is over
	Timed   bool   // the server ends this phase after a configured time, such as a soak
}

// counters matches the parts of a status that change even if nothing advances.
var counters = regexp.MustCompile(`\b(\d[\d.]*(h|ms|µs|m|s))+\b|epoch \d+|:\d+\b`)

// Poll calls check until nothing is missing, and prints progress to stderr once quiet has
// passed. It gives up after limit or, if limit is 0, after progressWait without progress,
// and then returns a runningError that starts with what. It also gives up if no leader is
// reachable for serverWait.
func (env *app) Poll(ctx context.Context, limit, quiet time.Duration, what string, check func(context.Context) (progress, error)) error {
	waiting := ctx
	if limit > 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	began := time.Now()
	reached, advanced, printed := began, began, began
	status, shown, seen := "no response from the servers", "", map[string]bool{}
	giveUp := func(why string) error {
		return runningError{summary: fmt.Sprintf("%s %s; it continues in the background\n%s", what, why, status)}
	}
	for ; waiting.Err() == nil; pause(waiting, min(50*time.Millisecond+time.Since(began)/10, 500*time.Millisecond)) {
		call, cancel := context.WithTimeout(waiting, min(env.Timeout, serverWait/3))
		now, err := check(call)
		cancel()
		switch {
		case err == nil && now.Waiting == "":
			return nil
		case err == nil:
			status, reached = now.Waiting, time.Now()
		case waiting.Err() != nil:
			continue
		case !transient(err):
			return err
		case time.Since(reached) >= serverWait:
			fmt.Fprintf(env.Err, "%s: no leader was reachable for %s; the request stays in effect\n", what, format.Duration(serverWait))
			return withHint(fmt.Errorf("%w: %s", forestall.ErrNoLeader, env.describeTransportError(err).Error()), "restore a majority of the servers, then run forestall operation list")
		default:
			status = env.describeTransportError(err).Error()
		}
		key := counters.ReplaceAllString(status, "")
		if !seen[key] || now.Timed {
			seen[key], advanced = true, time.Now()
		}
		if since := time.Since(printed); since >= progressEvery || key != shown && since >= quiet {
			fmt.Fprintln(env.Err, status+format.If(key == shown, " ("+format.Duration(time.Since(began).Truncate(time.Second))+" elapsed)"))
			shown, printed = key, time.Now()
		}
		if limit == 0 && time.Since(advanced) >= progressWait {
			return giveUp("after " + format.Duration(progressWait) + " without progress (set --timeout to wait longer)")
		}
	}
	if ctx.Err() != nil {
		return giveUp("yet")
	}
	return giveUp("after " + format.Duration(limit))
}

// transient reports whether err may clear once a leader is reachable again.
func transient(err error) bool {
	return silent(err) || slices.ContainsFunc(
		[]error{forestall.ErrUnavailable, forestall.ErrNoLeader, forestall.ErrNotLeader, context.DeadlineExceeded},
		func(target error) bool { return errors.Is(err, target) })
}

// await waits until check reports nothing missing for each group.
func await(ctx context.Context, env *app, groups []string, limit time.Duration, what string, check func(ctx context.Context, id string) (missing string, err error)) error {
	done, first := map[string]bool{}, ""
	err := env.Poll(ctx, limit, 0, what, func(ctx context.Context) (progress, error) {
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
				return progress{}, err
			}
			if done[id] = missing == ""; missing != "" {
				lines = append(lines, "group "+id+": "+missing)
			}
		}
		return progress{Waiting: strings.Join(lines, "\n")}, nil
	})
	if running, ok := errors.AsType[runningError](err); ok {
		running.WatchCommand = "forestall group describe " + first + " --watch"
		return running
	}
	return err
}

// follow waits for an operation to finish, and prints each completed step to stderr.
func follow(ctx context.Context, env *app, c *client.Client, id string) (last *forestallpb.Operation, err error) {
	printed := 0
	err = env.Poll(ctx, env.WaitLimit, 5*time.Second, "operation "+id+" has not finished", func(ctx context.Context) (progress, error) {
		r, err := c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id})
		if err != nil {
			return progress{}, err
		}
		last = r.GetOperation()
		for steps := last.GetSteps(); printed < len(steps) && steps[printed].GetEnded() != nil; printed++ {
			fmt.Fprintln(env.Err, stepLine(steps[printed]))
		}
		if forestall.OperationState(last.GetState()).Final() {
			return progress{}, nil
		}
		step := last.GetStep()
		step = step[:strings.IndexAny(step+".", "-.")] // without the attempt number
		return progress{
			Waiting: fmt.Sprintf("  … %s: %s", step, cmp.Or(r.GetWaiting(), "in progress")),
			Timed:   last.GetState() == string(forestall.Running) && slices.Contains([]string{"warm", "mirror", "canary", "ramp", "window"}, step),
		}, nil
	})
	if running, ok := errors.AsType[runningError](err); ok {
		running.WatchCommand, running.CancelCommand = "forestall operation watch "+id, stops(last)
		return last, running
	}
	return last, err
}
