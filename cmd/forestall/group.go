package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/apply"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/explain"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

func groupCommand(env *cli.Env) *cobra.Command {
	return cli.Parent("group", "Configure, inspect and move availability groups", "  forestall group list",
		groupListCommand(env), groupDescribeCommand(env), groupHistoryCommand(env), apply.GroupCommand(env), groupDeleteCommand(env), groupReleaseCommand(env), groupAcceptCommand(env), cli.OlderForm(explain.Command(env), "explain"),
		startCommand(env, "switchover", "Move a working group to a standby without data loss", "--to shop-west-1", true),
		startCommand(env, "failover", "Fence the active instance and promote a standby", "--to shop-west-1", true),
		startCommand(env, "failback", "Move a group back to its home environment", "", true),
		startCommand(env, "drill", "Test a standby by starting a temporary copy of it", "", false),
		groupRestartCommand(env),
		groupMigrateCommand(env),
		groupRemedyCommand(env),
		redirectCommand(env),
		cli.Parent("standby", "Add or remove standbys manually", "  forestall group standby add shop --environment west",
			startCommand(env, "add", "Provision an additional standby", "--environment west", false),
			standbyRemoveCommand(env)),
	)
}

// standbyRemoveCommand takes the standby as an argument too: it is what is removed.
func standbyRemoveCommand(env *cli.Env) *cobra.Command {
	c := startCommand(env, "remove", "Stop a standby and remove it", "shop-west-1", true)
	c.Use, c.Args = "remove GROUP [RESOURCE]", cobra.RangeArgs(1, 2)
	start := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 2 {
			if cmd.Flag("from").Changed || cmd.Flag("to").Changed {
				return cli.Usagef("name the standby once: as an argument or with --from")
			}
			if err := cmd.Flags().Set("from", args[1]); err != nil {
				return cli.Usage(err)
			}
		}
		return start(cmd, args)
	}
	return c
}

func groupListCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "list", Short: "List groups with their state, protection and highest Failure Score", Example: "  forestall group list --watch"}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return env.Watch(cmd.Context(), watch, "", func(ctx context.Context, c *client.Client) error {
			all := &forestallpb.ListGroupsResponse{}
			err := query.Pages(func(token string) (string, error) {
				r, err := c.ListGroups(ctx, &forestallpb.ListGroupsRequest{PageToken: token, Consistency: env.Consistency})
				all.Groups, all.Index = append(all.Groups, r.GetGroups()...), r.GetIndex()
				return r.GetNextPageToken(), err
			})
			if err != nil {
				return err
			}
			holds, err := query.Holds(ctx, env, c)
			if err != nil {
				return err
			}
			return env.Show(all, func(w io.Writer) {
				var rows [][]string
				for _, g := range all.GetGroups() {
					rows = append(rows, append(groupRow(g), groupNotes(g, holds)))
				}
				format.Table(w, "GROUP KIND HOME ACTIVE STANDBYS STATE SCORE AUTONOMY OPERATION PROTECTION NOTES", rows)
			})
		})
	}
	return c
}

// groupRow is one line about g: where the work is, and the worst of what carries it.
func groupRow(g *forestallpb.Group) []string {
	var active []string
	standbys := 0
	var worst *forestallpb.FailureScore
	for _, r := range g.GetResources() {
		switch r.GetRole() {
		case "serving", "writer":
			active = append(active, r.GetId())
			if s := scoreOf(g, r.GetId()); s != nil && (worst == nil || s.GetPercent() > worst.GetPercent()) {
				worst = s
			}
		case "standby":
			standbys++
		}
	}
	score := ""
	if worst != nil {
		score = format.Percent(worst.GetPercent())
	}
	if worst.GetStale() {
		score += ", " + render.Staleness(worst)
	}
	s := g.GetSpec()
	autonomy := cmp.Or(s.GetPolicy().GetAutonomy(), "recommend")
	return []string{
		s.GetId(), s.GetKind(), s.GetHome(), strings.Join(active, ","), format.Number(standbys), groupState(g),
		score, autonomy, g.GetOperation(), g.GetProtection().GetState(),
	}
}

// groupNotes is what else there is to know about g at a glance.
func groupNotes(g *forestallpb.Group, holds []*forestallpb.Hold) string {
	var notes []string
	if s := g.GetConfigStatus(); s != "" && s != string(specdiff.Applied) {
		notes = append(notes, "config "+format.Words(s))
	}
	if g.GetStale() {
		notes = append(notes, "federation log unreachable")
	}
	if g.GetProtection().GetExposure() != "" {
		notes = append(notes, "cross-site failover is manual")
	}
	if g.GetDeleting() {
		notes = append(notes, "being deleted")
	}
	if m := g.GetUnitMove(); m != nil {
		notes = append(notes, "moving with its dependent groups to "+m.GetTo())
	}
	for _, h := range groupHolds(g, holds) {
		notes = append(notes, render.HoldName(h))
	}
	for _, f := range g.GetRouteFaults() {
		notes = append(notes, "route not served by "+f.GetNode())
	}
	return strings.Join(notes, "; ")
}

// groupHolds are the holds on g and on what it has.
func groupHolds(g *forestallpb.Group, holds []*forestallpb.Hold) []*forestallpb.Hold {
	return query.FilterHolds(holds, func(scope, name string) bool {
		return scope == string(forestall.ScopeGroup) && name == g.GetSpec().GetId() ||
			slices.ContainsFunc(g.GetResources(), func(r *forestallpb.Resource) bool {
				return name == map[string]string{
					string(forestall.ScopeEnvironment): r.GetEnvironment(), string(forestall.ScopeNode): r.GetNode(), string(forestall.ScopeResource): r.GetId(),
				}[scope]
			})
	})
}

func scoreOf(g *forestallpb.Group, resource string) *forestallpb.FailureScore {
	for _, s := range g.GetScores() {
		if s.GetResource() == resource {
			return s
		}
	}
	return nil
}

func groupDescribeCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "describe GROUP", Short: "Show a group's protection, resources, replication, pending changes and route", Example: "  forestall group describe shop --watch", Args: cobra.ExactArgs(1)}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Watch(cmd.Context(), watch, args[0], func(ctx context.Context, c *client.Client) error {
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: args[0], Consistency: env.Consistency})
			if err != nil {
				return err
			}
			holds, err := query.Holds(ctx, env, c)
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) {
				drawGroup(w, env.Style(), r, groupHolds(r.GetGroup(), holds))
				render.WatchedSeries(w, groupWatched(ctx, env, c, r.GetGroup()))
			})
		})
	}
	return c
}

func drawGroup(w io.Writer, style format.Style, r *forestallpb.GetGroupResponse, holds []*forestallpb.Hold) {
	g := r.GetGroup()
	s := g.GetSpec()
	format.Facts(w,
		"group", s.GetId(), "state", groupState(g), "protection", render.ProtectionText(g.GetProtection()), "to fix", g.GetProtection().GetRemedy(), "warning", g.GetProtection().GetExposure(),
		"config", cmp.Or(render.UnloadedSpec(g), format.Words(g.GetConfigStatus())), "kind", s.GetKind()+", driver "+s.GetDriver(), "home", s.GetHome(),
		"writers", s.GetWriterPolicy(), "epoch", format.Number(g.GetEpoch()), "autonomy", cmp.Or(s.GetPolicy().GetAutonomy(), "recommend"),
		"move order", strings.Join(g.GetUnit(), ", then "), "moving", format.If(g.GetUnitMove() != nil, "to "+g.GetUnitMove().GetTo()+": "+g.GetUnitMove().GetReason()),
		"operation", g.GetOperation(), "moved", format.Ago(g.GetMovedAt()), "cool-down", format.If(g.GetCoolDownUntil() != nil, "until "+format.Timestamp(g.GetCoolDownUntil())),
		"last drill", format.Ago(g.GetDrilledAt()), "etag", format.Number(g.GetIndex()),
		"commits", synchrony(g),
		"deleting", format.If(g.GetDeleting(), "in progress; its resources are being stopped or released"),
	)
	if len(holds) > 0 {
		fmt.Fprintln(w, "\nautomation suspended")
		render.Holds(w, holds)
	}
	fmt.Fprintln(w, "\nresources")
	render.Resources(w, g.GetResources())
	render.Replication(w, g.GetResources()...)
	render.PendingChanges(w, g.GetResources()...)
	for _, score := range g.GetScores() {
		fmt.Fprintln(w)
		render.Score(w, score)
	}
	render.FalsePositives(w, r.GetNeedless())
	render.Remedies(w, g)
	if route := g.GetRoute(); route != nil {
		offered := "no listen address"
		if at := route.GetListen().GetAddress(); at != "" {
			offered = "served at " + at + " by " + cmp.Or(strings.Join(g.GetOfferedBy(), ", "), "no node")
		}
		fmt.Fprintf(w, "\nroute version %d, %s\n", route.GetVersion(), offered)
		var rows [][]string
		for _, e := range route.GetEndpoints() {
			rows = append(rows, []string{"  " + e.GetResource(), e.GetAddress(), format.Bar(float64(e.GetWeight())), format.Number(e.GetWeight()) + " %", format.If(e.GetDraining(), "draining")})
		}
		format.Table(w, "", rows)
		render.LostWeights(w, g.GetLostWeights())
		render.LocalTraffic(w, g.GetNear())
		for _, place := range g.GetUnchecked() {
			fmt.Fprintf(w, "  also applied to %s, which does not check epochs and provides no fencing\n", place)
		}
		for _, f := range g.GetRouteFaults() {
			fmt.Fprintf(w, "  %s node %s cannot serve the route: %s\n", style.Mark(false), f.GetNode(), f.GetError())
		}
	}
	if d := r.GetDecision(); d != nil {
		fmt.Fprintln(w, "\nlast decision")
		if query.IsRoutine(d) { // explain shows its guards
			d = proto.CloneOf(d)
			d.Guards = nil
		}
		render.Decision(w, style, d)
	}
	if len(r.GetOperations()) > 0 {
		fmt.Fprintln(w, "\noperations")
		var rows [][]string
		for _, o := range r.GetOperations() {
			rows = append(rows, render.OperationRow(o))
		}
		format.Table(w, render.OperationHeader, rows)
		for _, o := range r.GetOperations() {
			if stop := render.CancelCommand(o); stop != "" {
				fmt.Fprintf(w, "to cancel %s: %s\n", o.GetId(), stop)
			}
		}
		if back := render.RevertHint(r); back != "" {
			fmt.Fprintln(w, back)
		}
		if failed := render.LastError(r.GetOperations()); failed != "" {
			fmt.Fprintln(w, "last "+failed)
		}
	}
}

// synchrony says who has each acknowledged commit of a group that waits for standbys.
func synchrony(g *forestallpb.Group) string {
	s := g.GetSync()
	if g.GetSpec().GetPostgres().GetSync() == 0 {
		return ""
	}
	words := func(l *forestallpb.Synchrony) string {
		said := forestall.SyncSet{K: int(l.GetK())}
		for _, m := range l.GetMembers() {
			said.Members = append(said.Members, forestall.ResourceID(m))
		}
		return said.String()
	}
	said := "no standby is confirmed to have all commits; automatic failover is blocked"
	if s.GetHeld().GetK() > 0 {
		said = "replicated synchronously to " + words(s.GetHeld())
	}
	if s.GetIndex() > 0 && !s.GetSettled() {
		said += "; " + s.GetWriter() + " is changing its synchronous standbys to " + words(s.GetOrdered())
	}
	return said
}

func startCommand(env *cli.Env, verb, short, example string, disturbs bool) *cobra.Command {
	var o operation.Options
	c := &cobra.Command{Use: verb + " GROUP", Short: short, Args: cobra.ExactArgs(1)}
	noun := "group "
	if _, standby := render.StandbyKinds[verb]; standby {
		noun = "group standby "
	}
	c.Example = strings.TrimRight("  forestall "+noun+verb+" shop "+example, " ")
	o.AddFlags(c)
	if verb == "failover" {
		c.Flags().BoolVar(&o.AcceptDataLoss, "accept-data-loss", false, "promote a standby even if it may lack acknowledged writes")
		c.Flags().StringVar(&o.PoweredOff, "powered-off", "", "confirm that the unreachable `NODE` is powered off, if its primary cannot be fenced otherwise; datacenter:NAME confirms it for all servers and nodes of a datacenter")
	}
	if slices.Contains([]string{"switchover", "failover", "failback"}, verb) {
		c.Flags().BoolVar(&o.Alone, "alone", false, "do not move the groups that are linked to this one by depends_on")
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return operation.Start(cmd.Context(), env, o, disturbs, &forestallpb.StartOperationRequest{Group: args[0], Kind: cmp.Or(render.StandbyKinds[verb], verb), Alone: o.Alone})
	}
	return c
}

func redirectCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	c := &cobra.Command{
		Use: "redirect GROUP RESOURCE=PERCENT...", Short: "Set a route's traffic weights manually", Example: "  forestall group redirect shop shop-east-1=75 shop-west-1=25",
		Args: cobra.MinimumNArgs(2),
	}
	o.AddFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		weights := map[string]int32{}
		for _, arg := range args[1:] {
			id, value, _ := strings.Cut(arg, "=")
			n, err := strconv.ParseInt(strings.TrimSuffix(value, "%"), 10, 32)
			if err != nil || id == "" {
				return cli.Usagef("%q: use RESOURCE=PERCENT, such as shop-east-1=75", arg)
			}
			weights[id] = int32(n)
		}
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: "redirect", Weights: weights})
	}
	return c
}
