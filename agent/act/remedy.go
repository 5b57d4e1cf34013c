package act

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// lane returns the name of the queue in which task t runs. Remedy commands have a separate
// queue, so that they never delay a fence or an activation.
func lane(t forestall.Task) forestall.ResourceID {
	if isRemedy(t) {
		return t.Resource + "/remedy/" + forestall.ResourceID(t.Group) // a command for a router has no resource
	}
	if preparesRestore(t) {
		return t.Resource + "/restore"
	}
	return t.Resource
}

func isRemedy(t forestall.Task) bool {
	return t.Verb == forestall.VerbRemedy || t.Verb == forestall.VerbStopRemedy
}

// remedy runs the remedy command of task t, unless this node forbids the command or has
// already started this task.
func (r *Runner) remedy(ctx context.Context, t forestall.Task, spec forestall.GroupSpec) (string, error) {
	spec, err := r.restrict(spec)
	if err != nil {
		return "", err
	}
	remedy, ok := spec.RemedyNamed(t.Signal)
	if !ok || len(remedy.Command) == 0 {
		return "", fmt.Errorf("the group spec has no command for %s: %w", t.Signal, forestall.ErrRefused)
	}
	data, _ := drivers.Layout(r.cfg.Dirs(t.Resource), spec)
	if r.cfg.DataDir != nil {
		data = cmp.Or(r.cfg.DataDir(t.Resource), data)
	}
	if t.Resource == "" {
		data = ""
	}
	if err := r.journal.begin(t.ID); err != nil {
		return "", fmt.Errorf("the command was not started: %w", err)
	}
	r.cfg.Progress(forestall.TaskResult{ID: t.ID, Message: "running " + remedy.Command[0]})
	output, err := r.cfg.Remedy(ctx, remedy.Args(t.Group, t.Resource, data), remedy.OSUser)
	if output = strings.TrimSpace(strings.ToValidUTF8(output, "")); output == "" {
		output = "none"
	} else {
		output = forestall.QuoteOutput(output)
	}
	switch {
	case err == nil:
		return "the command succeeded; output: " + output, nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("killed after its timeout of %s", t.Timeout)
	case ctx.Err() != nil:
		err = fmt.Errorf("killed: %w", context.Cause(ctx))
	}
	return "", fmt.Errorf("%w; output: %s", err, output)
}
