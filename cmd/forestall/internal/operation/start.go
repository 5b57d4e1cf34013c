package operation

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// Options is what the verbs that start operations have in common.
type Options struct {
	AcceptDataLoss                bool
	PoweredOff                    string
	From, To, Environment, Reason string
	DryRun, Detach, Alone         bool
	Question                      string // what a person is asked; default: whether to start an operation of that kind
}

func (o *Options) AddFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&o.From, "from", "", "`RESOURCE` to act on or move from; default: the active instance")
	f.StringVar(&o.To, "to", "", "`RESOURCE` to move to; default: the best standby")
	f.StringVar(&o.Environment, "environment", "", "`ENVIRONMENT` for a new standby")
	o.AddCommonFlags(c)
}

func (o *Options) AddCommonFlags(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&o.Reason, "reason", "manual request", "reason to record in the audit log")
	f.BoolVar(&o.DryRun, "dry-run", false, "show the guards without starting anything; exit code 4 if the operation would be refused")
	f.BoolVar(&o.Detach, "detach", false, "return without waiting for completion")
}

// Start starts an operation and stays with it to its end.
func Start(ctx context.Context, env *cli.Env, o Options, disturbs bool, r *forestallpb.StartOperationRequest) error {
	r.Source, r.Destination, r.Environment, r.Reason, r.ValidateOnly, r.RequestId = o.From, o.To, o.Environment, o.Reason, o.DryRun, rand.Text()
	r.AcceptDataLoss, r.PoweredOff = o.AcceptDataLoss, o.PoweredOff
	if r.GetKind() == string(forestall.Migrate) {
		r.Node, r.Destination = o.To, ""
	}
	if r.GetKind() == string(forestall.Deprovision) { // what it acts on is its destination
		r.Source, r.Destination = "", cmp.Or(o.From, o.To)
	}
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if disturbs && !o.DryRun && !env.Yes {
		if err := previewOverrides(ctx, env, c, o, r); err != nil {
			return err
		}
		if err := env.Confirm(cmp.Or(o.Question, fmt.Sprintf("start a %s of group %s", r.GetKind(), r.GetGroup()))); err != nil {
			return err
		}
	}
	var answer *forestallpb.StartOperationResponse
	err = env.WithTimeout(ctx, func(ctx context.Context) (err error) {
		answer, err = c.StartOperation(ctx, r)
		return err
	})
	if errors.Is(err, forestall.ErrRefused) {
		return cli.WithHint(err, o.dryRunCommand(r)+" shows every guard and how to unblock it")
	}
	if err != nil {
		return err
	}
	if o.DryRun {
		if err := env.Show(answer, func(w io.Writer) {
			if d := answer.GetDecision(); d != nil {
				render.Decision(w, env.Style(), d)
			}
			fmt.Fprintln(w, "dry run: nothing was started")
		}); err != nil || answer.GetRefusal() == "" {
			return err
		}
		return cli.WouldBeRefused(answer.GetRefusal())
	}
	if o.Detach || answer.GetOperation().GetState() == "awaiting_approval" {
		return env.Show(answer, func(w io.Writer) { render.Operation(w, answer.GetOperation()) })
	}
	if err := Attach(ctx, env, c, answer.GetOperation().GetId()); err != nil {
		return err
	}
	reportDependentMoves(ctx, env, c, r.GetGroup())
	return nil
}

// reportDependentMoves says who follows a group that has moved. What cannot be read is left
// out: the order itself was carried out.
func reportDependentMoves(ctx context.Context, env *cli.Env, c *client.Client, group string) {
	_ = env.WithTimeout(ctx, func(ctx context.Context) error {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
		if m := r.GetGroup().GetUnitMove(); m != nil {
			fmt.Fprintf(env.Err, "the dependent groups (%s) are moving to %s; to watch: forestall group describe %s --watch\n", strings.Join(r.GetGroup().GetUnit(), ", "), m.GetTo(), group)
		}
		return err
	})
}

// previewOverrides tells a person, before they are asked, which guards their order would
// override; one that would be refused needs no question.
func previewOverrides(ctx context.Context, env *cli.Env, c *client.Client, o Options, r *forestallpb.StartOperationRequest) error {
	if !env.Interactive {
		return nil
	}
	try := proto.CloneOf(r)
	try.ValidateOnly, try.RequestId = true, rand.Text()
	var answer *forestallpb.StartOperationResponse
	if err := env.WithTimeout(ctx, func(ctx context.Context) (err error) {
		answer, err = c.StartOperation(ctx, try)
		return err
	}); err != nil {
		return err
	}
	if answer.GetRefusal() != "" {
		return cli.WithHint(cli.WouldBeRefused(answer.GetRefusal()), o.dryRunCommand(r)+" shows every guard and how to unblock it")
	}
	if op := answer.GetOperation(); r.GetUndo() {
		fmt.Fprintf(env.Err, "%s rolls back to %s, release %s\n", op.GetGroup(), op.GetDestination(), op.GetRollout().GetArtifact())
	}
	for _, g := range answer.GetDecision().GetGuards() {
		if !g.GetOk() {
			fmt.Fprintf(env.Err, "%s overrides %s: %s%s\n", env.Style().Mark(false), g.GetName(), g.GetValue(), format.If(g.GetLimit() != "", " (required: "+g.GetLimit()+")"))
		}
	}
	return nil
}

// dryRunCommand is the command that asks whether the order would be refused.
func (o Options) dryRunCommand(r *forestallpb.StartOperationRequest) string {
	line := render.StartCommand(r.GetKind(), r.GetGroup())
	switch s := r.GetRollout(); {
	case r.GetUndo():
		line = "forestall rollout undo " + r.GetGroup()
	case s != nil:
		line = fmt.Sprintf("forestall rollout start %s --artifact %s", r.GetGroup(), s.GetArtifact())
	}
	for _, id := range slices.Sorted(maps.Keys(r.GetWeights())) {
		line += fmt.Sprintf(" %s=%d", id, r.GetWeights()[id])
	}
	for _, f := range [][2]string{{"signal", r.GetSignal()}, {"from", o.From}, {"to", o.To}, {"environment", o.Environment}, {"powered-off", o.PoweredOff}} {
		if f[1] != "" {
			line += " --" + f[0] + " " + f[1]
		}
	}
	return line + format.If(r.GetRollout().GetBaseline(), " --baseline") + format.If(o.Alone, " --alone") + format.If(o.AcceptDataLoss, " --accept-data-loss") + " --dry-run"
}
