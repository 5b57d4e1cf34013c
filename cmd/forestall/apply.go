package main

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
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/cmd/forestall/internal/specfile"
	"github.com/forestall/forestall/internal/spec/conf"
)

// servedWithin is how long --wait waits when --timeout does not say.
const servedWithin = 2 * time.Minute

func groupApplyCommand(env *cli.Env) *cobra.Command {
	var file string
	var dry, wait bool
	c := &cobra.Command{
		Use: "apply -f FILE", Short: "Create or update groups and environments from a file",
		Long: "Validates every YAML document in FILE (- for standard input), then applies environments before groups.\nFor each group it prints the changed fields and how they take effect, the non-default settings, the planner's\nnext step and the protection status. Agents reload what they can; forestall group restart applies the rest.\n\n" +
			"With --wait, the command waits until each group is Active, its route is served and its agents have loaded the\nchanges. It then lists what is pending a restart. It exits with 1 if an agent rejects the configuration, and\nwith 5 after --timeout (default 2m).",
		Example: "  forestall group apply -f shop.yaml --dry-run\n  forestall group apply -f shop.yaml --wait --timeout 5m",
	}
	c.Flags().StringVarP(&file, "filename", "f", "", "YAML file to apply; - for standard input")
	c.Flags().BoolVar(&dry, "dry-run", false, "validate the request without changing anything")
	c.Flags().BoolVar(&wait, "wait", false, "wait until the groups are Active, served and reloaded")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		limit := time.Duration(0)
		if wait && !dry {
			limit = cmp.Or(env.WaitLimit, servedWithin)
		}
		return applyFile(cmd.Context(), env, file, dry, limit)
	}
	return c
}

// applyFile applies all documents of a file, and then waits until its groups are
// served, if wait is above 0. When one fails, the rest is left alone, and which
// those are is told.
func applyFile(ctx context.Context, env *cli.Env, file string, dry bool, wait time.Duration) error {
	docs, err := specfile.Read(env, file)
	if err != nil {
		return err
	}
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	slices.SortStableFunc(docs, func(x, y conf.Document) int { return cmp.Compare(rank(x), rank(y)) })
	changed := map[string]bool{} // by group
	for i, d := range docs {
		err := env.WithTimeout(ctx, func(ctx context.Context) (err error) {
			if d.Group != nil {
				changed[string(d.Group.ID)], err = applyGroup(ctx, env, c, *d.Group, file, dry, wait > 0)
				return err
			}
			m, err := convert.Message(*d.Environment, &forestallpb.Environment{})
			if err != nil {
				return err
			}
			return applyEnvironment(ctx, env, c, m, dry)
		})
		if err != nil && len(docs) > 1 {
			return fmt.Errorf("%w\napplied: %s\nfailed: %s\nskipped: %s", err, titles(docs[:i]), titles(docs[i:i+1]), titles(docs[i+1:]))
		}
		if err != nil {
			return err
		}
	}
	if wait == 0 {
		return nil
	}
	return untilServed(ctx, env, c, changed, wait)
}

// rank puts what others stand on before them.
func rank(d conf.Document) int {
	if d.Environment != nil {
		return 0
	}
	return 1
}

func titles(docs []conf.Document) string {
	var out []string
	for _, d := range docs {
		if d.Environment != nil {
			out = append(out, "environment "+string(d.Environment.ID))
		} else {
			out = append(out, "group "+string(d.Group.ID))
		}
	}
	return cmp.Or(strings.Join(out, ", "), "none")
}

// applyGroup applies a spec and reports whether it changed an existing group. If the
// command waits, it prints the group's status after the wait instead.
func applyGroup(ctx context.Context, env *cli.Env, c *client.Client, spec forestall.GroupSpec, file string, dry, waits bool) (changed bool, err error) {
	m, err := convert.Message(spec, &forestallpb.GroupSpec{})
	if err != nil {
		return false, err
	}
	r, err := c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: m, ValidateOnly: dry, RequestId: rand.Text()})
	if err != nil {
		return false, err
	}
	return len(r.GetChanges()) > 0, env.Show(r, func(w io.Writer) {
		drawApplied(w, r, dry)
		if routerLocksOutClients(spec) {
			fmt.Fprintln(w, "warning: postgres.hba allows only TLS connections, but the router refuses TLS; set listen.tls: pass")
		}
		if !waits {
			render.Protection(w, r.GetGroup().GetProtection())
			render.PendingChanges(w, r.GetGroup().GetResources()...)
		}
		if p := spec.Postgres; p != nil && p.Adopt != nil && len(r.GetGroup().GetRoute().GetEndpoints()) == 0 {
			fmt.Fprintf(w, "to see what adoption changes and what blocks it, run this on %s: sudo forestall preflight postgres -f %s\n", p.Adopt.Node, file)
		}
	})
}

func applyEnvironment(ctx context.Context, env *cli.Env, c *client.Client, e *forestallpb.Environment, dry bool) error {
	r, err := c.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: e, ValidateOnly: dry, RequestId: rand.Text()})
	if err != nil {
		return err
	}
	return env.Show(r, func(w io.Writer) { fmt.Fprintf(w, "environment %s %s\n", e.GetId(), outcome(dry)) })
}

// routerLocksOutClients reports whether the access rules require TLS from every network
// client, although the group's router connects without it.
func routerLocksOutClients(spec forestall.GroupSpec) bool {
	if spec.Postgres == nil || !spec.Listen.HoldsSessions() || spec.Listen.TLS == forestall.TLSPass {
		return false
	}
	allows := map[string]bool{}
	for _, rule := range spec.Postgres.HBA {
		if words := strings.Fields(rule); len(words) > 0 && !slices.Contains(words, "reject") {
			allows[words[0]] = true
		}
	}
	return allows["hostssl"] && !allows["host"] && !allows["hostnossl"] && !allows["hostnogssenc"]
}

func outcome(dry bool) string {
	if dry {
		return "would be applied (dry run)"
	}
	return "applied"
}

func drawApplied(w io.Writer, r *forestallpb.ApplyGroupResponse, dry bool) {
	fmt.Fprintf(w, "group %s %s\n", r.GetGroup().GetSpec().GetId(), outcome(dry))
	drawChanges(w, r.GetGroup().GetSpec().GetId(), r.GetChanges())
	if len(r.GetDepartures()) > 0 {
		fmt.Fprintln(w, "non-default settings:")
		for _, d := range r.GetDepartures() {
			fmt.Fprintln(w, "  "+d)
		}
	}
	if p := r.GetPlan(); p != nil && !query.IsRoutine(p) {
		next := "next step: "
		if p.GetOperation() == "" {
			next = "no action planned: "
		}
		fmt.Fprintln(w, next+p.GetReason())
	}
}

// untilServed waits until the groups are served and the changed ones are reloaded, then
// prints their protection status and pending changes.
func untilServed(ctx context.Context, env *cli.Env, c *client.Client, changed map[string]bool, limit time.Duration) error {
	groups := slices.Sorted(maps.Keys(changed))
	return operation.AwaitGroups(ctx, env, groups, limit, "not ready", func(ctx context.Context, id string) (string, error) {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
		if err != nil {
			return "", err
		}
		nodes := r.GetGroup().GetSpec().GetListen().GetNodes()
		if len(nodes) == 0 { // all that are there
			all, err := c.ListNodes(ctx, &forestallpb.ListNodesRequest{})
			if err != nil {
				return "", err
			}
			for _, n := range all.GetNodes() {
				if n.GetConnected() {
					nodes = append(nodes, n.GetId())
				}
			}
		}
		missing := lacking(r, nodes)
		watches := listedMembers(r.GetGroup()) > 0 && !strings.Contains(r.GetDecision().GetReason(), "guard autonomy")
		if missing != "" && !watches && r.GetGroup().GetSpec().GetPolicy().GetAutonomy() == string(forestall.Observe) {
			return "", cli.WithHint(fmt.Errorf("group %s has autonomy observe, so nothing is started: %s: %w", id, missing, forestall.ErrRefused), "raise policy.autonomy, or omit --wait")
		}
		if why := notAdopted(r); missing != "" && why != "" {
			return "", cli.WithHint(cli.Refusal("group "+id+": adoption failed and the server was left unchanged: "+why), "fix the reported problem; adoption is retried automatically")
		}
		g := r.GetGroup()
		if why := render.RejectedConfig(g); why != "" {
			return "", cli.WithHint(fmt.Errorf("group %s: %s", id, why), "correct the spec and apply it again; the previous configuration stays in effect")
		}
		if missing = cmp.Or(missing, format.If(changed[id], render.UnloadedSpec(g))); missing == "" && env.Output == "table" {
			fmt.Fprintf(env.Out, "group %s is ready\n", id)
			render.Protection(env.Out, g.GetProtection())
			render.PendingChanges(env.Out, g.GetResources()...)
		}
		return missing, nil
	})
}

// listedMembers returns the number of endpoints or units in the group's spec.
func listedMembers(g *forestallpb.Group) int {
	return len(g.GetSpec().GetExternal().GetEndpoints()) + len(g.GetSpec().GetSystemd().GetUnits())
}

// unadopted returns how many of them have not been adopted yet.
func unadopted(g *forestallpb.Group) int {
	n := listedMembers(g)
	for _, r := range g.GetResources() {
		if r.GetAddress() != "" && r.GetClaim() == "" {
			n--
		}
	}
	return max(n, 0)
}

// notAdopted is why the server that a group is to adopt was not; what is in the way
// is for a person to remove.
func notAdopted(r *forestallpb.GetGroupResponse) string {
	if g := r.GetGroup(); unadopted(g) == 0 && (g.GetSpec().GetPostgres().GetAdopt() == nil || len(g.GetRoute().GetEndpoints()) > 0) {
		return ""
	}
	for _, o := range r.GetOperations() { // newest first; the next attempt may run already
		if o.GetState() == string(forestall.Undone) && o.GetIndex() >= r.GetGroup().GetIndex() { // not one that failed with an earlier spec
			return o.GetError()
		}
	}
	return ""
}

// lacking is what keeps a group from being served as it was declared, by the
// routers of nodes, in words; empty when nothing does.
func lacking(r *forestallpb.GetGroupResponse, nodes []string) string {
	g := r.GetGroup()
	var lacks, others []string
	active, routed := 0, false
	for _, x := range g.GetResources() {
		if x.GetState() == string(forestall.Active) {
			active++
		} else if x.GetRole() != string(forestall.RoleStandby) {
			others = append(others, strings.TrimSuffix(x.GetId()+" is "+x.GetState()+": "+x.GetReason(), ": "))
		}
	}
	want := max(int(g.GetSpec().GetInstances()), 1)
	if active < want {
		lacks = append(lacks, fmt.Sprintf("%d of %d instances Active", active, want))
		lacks = append(append(lacks, others...), underWay(r))
	} else if n := unadopted(g); n > 0 {
		lacks = append(lacks, fmt.Sprintf("%d of %d members not adopted yet", n, listedMembers(g)), underWay(r))
	}
	if g.GetSpec().GetListen() != nil {
		for _, e := range g.GetRoute().GetEndpoints() {
			routed = routed || e.GetWeight() > 0
		}
		if !routed {
			lacks = append(lacks, "the route has no endpoint")
		}
		var mute []string
		for _, n := range nodes {
			offers := slices.Contains(g.GetOfferedBy(), n)
			faulty := slices.ContainsFunc(g.GetRouteFaults(), func(f *forestallpb.RouteFault) bool { return f.GetNode() == n })
			if !offers && !faulty {
				mute = append(mute, n)
			}
		}
		if routed && len(mute) > 0 {
			lacks = append(lacks, "route not yet served by "+strings.Join(mute, ", "))
		}
		for _, f := range g.GetRouteFaults() {
			lacks = append(lacks, fmt.Sprintf("node %s cannot serve the route: %s", f.GetNode(), f.GetError()))
		}
	}
	return strings.Join(slices.DeleteFunc(lacks, func(s string) bool { return s == "" }), "; ")
}

// underWay is what is being done for a group that is not there yet.
func underWay(r *forestallpb.GetGroupResponse) string {
	if failed := render.LastError(r.GetOperations()); failed != "" {
		return failed
	}
	if len(r.GetOperations()) > 0 && r.GetGroup().GetOperation() != "" {
		o := r.GetOperations()[0]
		return fmt.Sprintf("%s is at step %s", o.GetKind(), o.GetStep())
	}
	if d := r.GetDecision(); d != nil {
		return "planner: " + d.GetReason()
	}
	return "the planner has not evaluated the group yet"
}

func groupDeleteCommand(env *cli.Env) *cobra.Command {
	var dry, stop, detach bool
	c := &cobra.Command{
		Use: "delete GROUP", Short: "Delete a group and its resources",
		Long:    "A group that has resources requires --stop, which drains, stops and removes each resource, including the data\nthat Forestall created for it. To leave the resources running, use forestall group release.",
		Example: "  forestall group delete shop --stop", Args: cobra.ExactArgs(1),
	}
	f := c.Flags()
	f.BoolVar(&stop, "stop", false, "drain, stop and remove the group's resources")
	f.BoolVar(&detach, "detach", false, "with --stop, return without waiting for completion")
	f.BoolVar(&dry, "dry-run", false, "validate the request without changing anything")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r := &forestallpb.DeleteGroupRequest{Id: args[0], ValidateOnly: dry, RequestId: rand.Text()}
		what := ""
		if stop {
			r.Disposition, what = forestallpb.Disposition_DISPOSITION_STOP, " and remove its resources"
		}
		return deleteGroup(cmd.Context(), env, r, "delete group "+args[0]+what, detach)
	}
	return c
}

func groupReleaseCommand(env *cli.Env) *cobra.Command {
	var dry, alone, asIs, detach bool
	c := &cobra.Command{
		Use: "release GROUP", Short: "Stop managing a group and leave its resources running",
		Long: "Nothing is restarted. The routers stop listening on the group's address, which ends the sessions that use it; other\nsessions continue. A PostgreSQL primary no longer waits for standbys, and your own tools can start it as a primary again.\n\n" +
			"Standbys keep running too, and you must drop their replication slots when you remove them. With --stop-standbys,\nForestall removes them first. Use --as-is if an agent is permanently gone: the group is deleted immediately, and\nForestall's changes to its servers remain.",
		Example: "  forestall group release orders --dry-run\n  forestall group release orders --stop-standbys", Args: cobra.ExactArgs(1),
	}
	f := c.Flags()
	f.BoolVar(&alone, "stop-standbys", false, "first stop and remove every resource that is not active")
	f.BoolVar(&asIs, "as-is", false, "delete the group without contacting its agents or reverting any change")
	f.BoolVar(&detach, "detach", false, "return without waiting for completion")
	f.BoolVar(&dry, "dry-run", false, "validate the request without changing anything")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r := &forestallpb.DeleteGroupRequest{Id: args[0], ValidateOnly: dry, RequestId: rand.Text(), Disposition: forestallpb.Disposition_DISPOSITION_HAND_BACK}
		what := ": its route is removed and its resources keep running unmanaged"
		switch {
		case alone && asIs:
			return cli.Usagef("use either --stop-standbys or --as-is")
		case alone:
			r.Disposition = forestallpb.Disposition_DISPOSITION_HAND_BACK_ALONE
			what += "; its standbys are stopped and removed"
		case asIs:
			r.Disposition = forestallpb.Disposition_DISPOSITION_RELEASE
			what += "; Forestall's changes to them are not reverted"
		}
		return deleteGroup(cmd.Context(), env, r, "release group "+args[0]+what, detach)
	}
	return c
}

// deleteGroup asks, has a group end as r says, and stays until it is gone.
func deleteGroup(ctx context.Context, env *cli.Env, r *forestallpb.DeleteGroupRequest, what string, detach bool) error {
	dry := r.GetValidateOnly()
	if !dry {
		if err := env.Confirm(what); err != nil {
			return err
		}
	}
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	address := "" // of its route, which nobody can ask for afterwards
	if err := env.WithTimeout(ctx, func(ctx context.Context) error {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: r.GetId()})
		address = g.GetGroup().GetRoute().GetListen().GetAddress()
		return err
	}); err != nil {
		return err
	}
	var d *forestallpb.DeleteGroupResponse
	if err := env.WithTimeout(ctx, func(ctx context.Context) (err error) {
		d, err = c.DeleteGroup(ctx, r)
		return err
	}); errors.Is(err, forestall.ErrRefused) && r.GetDisposition() == forestallpb.Disposition_DISPOSITION_UNSPECIFIED {
		return cli.WithHint(err, "forestall group delete "+r.GetId()+" --stop removes its resources; forestall group release "+r.GetId()+" leaves them running")
	} else if err != nil {
		return err
	}
	ending := r.GetDisposition() != forestallpb.Disposition_DISPOSITION_RELEASE && len(d.GetResources()) > 0
	var said []string
	if ending && !detach && !dry {
		if err := operation.AwaitGroups(ctx, env, []string{r.GetId()}, env.WaitLimit, "not deleted", func(ctx context.Context, id string) (string, error) {
			g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
			if errors.Is(err, forestall.ErrUnknown) {
				said, err = leftBehind(ctx, c, id, d.GetOperation().GetId())
				return "", err
			}
			if err != nil {
				return "", err
			}
			return remaining(g) + absentAgent(ctx, c, g.GetGroup()), nil
		}); err != nil {
			return err
		}
		ending = false
	}
	return env.Show(d, func(w io.Writer) {
		fmt.Fprintf(w, "group %s %s\n", r.GetId(), deleted(r, ending))
		drawDeleted(w, r, d, address, ending)
		for _, s := range said {
			fmt.Fprintln(w, s)
		}
	})
}

// leftBehind is what the agents said when they handed back what a group had that
// is gone by now: its operation is told by its last event.
func leftBehind(ctx context.Context, c *client.Client, group, operation string) (said []string, err error) {
	r, err := c.ListEvents(ctx, &forestallpb.ListEventsRequest{Group: group, PageSize: 100})
	if err != nil {
		return nil, err
	}
	for _, e := range r.GetEvents() {
		steps := e.GetObject().GetFields()["steps"].GetListValue().GetValues()
		if e.GetOperation() != operation || len(steps) == 0 {
			continue
		}
		said = nil
		for _, s := range steps {
			if f := s.GetStructValue().GetFields(); strings.HasPrefix(f["name"].GetStringValue(), string(forestall.VerbRelease)) && f["message"].GetStringValue() != "" {
				said = append(said, f["message"].GetStringValue())
			}
		}
	}
	return said, nil
}

// runsOn reports whether x runs on when its group ends as r says.
func runsOn(r *forestallpb.DeleteGroupRequest, x *forestallpb.Resource) bool {
	switch r.GetDisposition() {
	case forestallpb.Disposition_DISPOSITION_HAND_BACK, forestallpb.Disposition_DISPOSITION_RELEASE:
		return true
	case forestallpb.Disposition_DISPOSITION_HAND_BACK_ALONE:
		return x.GetRole() == string(forestall.RoleWriter) || x.GetRole() == string(forestall.RoleServing)
	}
	return false
}

// drawDeleted shows what becomes of what the group had, and of its address.
func drawDeleted(w io.Writer, r *forestallpb.DeleteGroupRequest, d *forestallpb.DeleteGroupResponse, address string, ending bool) {
	dry := r.GetValidateOnly()
	var on, off []*forestallpb.Resource
	for _, x := range d.GetResources() {
		if runsOn(r, x) {
			on = append(on, x)
		} else {
			off = append(off, x)
		}
	}
	if len(off) > 0 && dry { // what has been stopped is no more
		fmt.Fprintln(w, "would be stopped:")
		render.Resources(w, off)
	}
	if len(on) > 0 && (dry || !ending) {
		fmt.Fprintln(w, format.If(dry, "would be ")+"left running, unmanaged:")
		render.Resources(w, on)
	}
	switch {
	case address == "":
	case dry:
		fmt.Fprintln(w, address+" would no longer be served")
	case ending:
		fmt.Fprintln(w, address+" stops being served when the group is gone")
	default:
		fmt.Fprintln(w, address+" is no longer served")
	}
}

func deleted(r *forestallpb.DeleteGroupRequest, ending bool) string {
	word := "released"
	switch r.GetDisposition() {
	case forestallpb.Disposition_DISPOSITION_UNSPECIFIED, forestallpb.Disposition_DISPOSITION_STOP:
		word = "deleted"
	}
	switch {
	case r.GetValidateOnly():
		return "would be " + word + " (dry run)"
	case ending:
		return "is being " + word + " in the background"
	default:
		return word
	}
}

// remaining is what a group that is being deleted still has.
func remaining(r *forestallpb.GetGroupResponse) string {
	var left []string
	for _, x := range r.GetGroup().GetResources() {
		left = append(left, x.GetId()+" is "+x.GetState())
	}
	if failed := render.LastError(r.GetOperations()); failed != "" {
		left = append(left, failed)
	}
	return cmp.Or(strings.Join(left, "; "), "its resources are gone")
}

// absentAgent names a disconnected agent that blocks the deletion of g, with the remedy.
func absentAgent(ctx context.Context, c *client.Client, g *forestallpb.Group) string {
	for _, r := range g.GetResources() {
		if n, err := c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: r.GetNode()}); err == nil && !n.GetNode().GetConnected() {
			return fmt.Sprintf("; the agent on %s is not connected: start it, or run forestall group release %s --as-is", r.GetNode(), r.GetGroup())
		}
	}
	return ""
}
