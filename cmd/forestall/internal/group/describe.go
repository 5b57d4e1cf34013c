package group

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

func describeCommand(env *cli.Env) *cobra.Command {
	var watch, verbose bool
	c := &cobra.Command{Use: "describe GROUP", Short: "Show what a group's clients get, why, and what to do; its instances, protection and route", Example: "  forestall group describe shop --watch", Args: cobra.ExactArgs(1)}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	c.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show settings, all scores, the last decision, past operations and watched series")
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
				g := r.GetGroup()
				description{
					response: r, group: g, holds: groupHolds(g, holds), watched: watchedSeries(ctx, env, c, g),
					probes:    query.ProbeResults(ctx, env, c, args[0]),
					forecasts: query.Forecasts(ctx, env, c, args[0], ""), certificates: certificatesOf(ctx, env, c, args[0]),
					style: env.Style(), verbose: verbose,
				}.draw(w)
			})
		})
	}
	return c
}

// description holds the inputs of the text output of group describe. Unless verbose is set, the
// output omits details that need no attention.
type description struct {
	response  *forestallpb.GetGroupResponse
	group     *forestallpb.Group
	holds     []*forestallpb.Hold
	watched   []*forestallpb.WatchedSeries
	probes    []*forestallpb.ProbeResult
	forecasts []*forestallpb.SeriesForecast
	style     format.Style
	verbose   bool

	certificates *forestallpb.ListForecastsResponse
}

func (d description) draw(w io.Writer) {
	g := d.group
	d.drawSummary(w)
	if len(d.holds) > 0 {
		fmt.Fprintln(w, "\nautomation suspended")
		render.Holds(w, d.holds)
	}
	fmt.Fprintln(w)
	if d.verbose {
		render.Resources(w, g.GetResources())
	} else {
		render.BriefResources(w, g)
	}
	render.Replication(w, g.GetResources()...)
	render.PendingChanges(w, g.GetResources()...)
	if g.GetDataWarning() != "" {
		fmt.Fprintf(w, "\nwarning: %s\n", g.GetDataWarning())
	}
	render.KeptFiles(w, g.GetKeptFiles())
	d.drawScores(w)
	render.Culprits(w, d.forecasts)
	if d.verbose || query.RemedyUnconfirmed(g) {
		render.Remedies(w, g)
	}
	d.drawRoute(w)
	describeReads(w, g)
	d.drawCertificates(w)
	d.drawDecision(w)
	d.drawOperations(w)
	render.WatchedSeries(w, slices.DeleteFunc(slices.Clone(d.watched), func(s *forestallpb.WatchedSeries) bool {
		return !d.verbose && (s.GetState() != string(forestall.WatchMissing) || render.Troubled(g))
	}))
	if !d.verbose {
		fmt.Fprintf(w, "\nfor details: forestall group describe %s --verbose\n", g.GetSpec().GetId())
	}
	if render.Troubled(g) {
		fmt.Fprintf(w, "for the timeline: forestall incident %s\n", g.GetSpec().GetId())
	}
}

func (d description) drawScores(w io.Writer) {
	g := d.group
	for _, r := range g.GetResources() {
		if score := scoreOf(g, r.GetId()); score != nil && (d.verbose || query.AtRisk(r, g.GetScores()) && !render.Diagnosed(g, r.GetId())) {
			fmt.Fprintln(w)
			render.Score(w, score)
		}
	}
	if !d.verbose {
		return
	}
	if len(g.GetScores()) == 0 && len(g.GetRoute().GetEndpoints()) > 0 {
		fmt.Fprintln(w, "\nno Failure Score yet: it appears with the agents' first report, usually within seconds")
	}
	render.FalsePositives(w, d.response.GetNeedless())
}

func (d description) drawRoute(w io.Writer) {
	g, route := d.group, d.group.GetRoute()
	if route == nil {
		return
	}
	served := "no listen address"
	if at := route.GetListen().GetAddress(); at != "" {
		nodes := cmp.Or(strings.Join(g.GetOfferedBy(), ", "), "no node")
		if n := len(g.GetOfferedBy()); n > 3 && !d.verbose {
			nodes = format.Count(n, "node")
		}
		served = "served at " + at + " by " + nodes
	}
	fmt.Fprintf(w, "\nroute version %d, %s\n", route.GetVersion(), served)
	var rows [][]string
	for _, e := range route.GetEndpoints() {
		rows = append(rows, append([]string{"  " + e.GetResource(), e.GetAddress()}, render.EndpointShare(g, e)...))
	}
	format.Table(w, "", rows)
	render.LostWeights(w, g.GetLostWeights())
	render.LocalTraffic(w, g.GetNear())
	for _, integration := range g.GetUnchecked() {
		fmt.Fprintf(w, "  also applied to %s, which does not check epochs and provides no fencing\n", integration)
	}
	for _, f := range g.GetRouteFaults() {
		fmt.Fprintf(w, "  %s node %s cannot serve the route: %s\n", d.style.Mark(false), f.GetNode(), f.GetError())
	}
}

func (d description) drawDecision(w io.Writer) {
	decision := d.response.GetDecision()
	if decision == nil || !d.verbose {
		return
	}
	fmt.Fprintln(w, "\nlast decision")
	if query.IsRoutine(decision) { // omit the hypothetical guards; explain --verbose shows them
		decision = proto.CloneOf(decision)
		decision.Guards = nil
	}
	render.Decision(w, d.style, decision)
}

func (d description) drawOperations(w io.Writer) {
	all := d.response.GetOperations()
	failed := ""
	diagnosed := slices.ContainsFunc(d.group.GetDiagnosis().GetProblems(), func(p *forestallpb.Problem) bool {
		return len(all) > 0 && p.GetDetail() != "" && p.GetDetail() == all[0].GetError()
	})
	if d.verbose || !diagnosed && (d.group.GetState() != string(forestall.Active) || query.OperationFailedRecently(d.response)) {
		failed = render.LastError(all)
	}
	var rows [][]string
	for i, o := range all {
		if d.verbose || !forestall.OperationState(o.GetState()).Final() || i == 0 && failed != "" {
			rows = append(rows, render.OperationRow(o))
		}
	}
	if rows == nil {
		return
	}
	fmt.Fprintln(w, "\noperations")
	format.Table(w, render.OperationHeader, rows)
	for _, o := range all {
		if stop := render.CancelCommand(o); stop != "" {
			fmt.Fprintf(w, "to cancel %s: %s\n", o.GetId(), stop)
		}
	}
	if hint := render.RevertHint(d.response); hint != "" && d.verbose {
		fmt.Fprintln(w, hint)
	}
	if failed != "" {
		fmt.Fprintln(w, "last "+failed)
	}
}

// watchedSeries returns the watched series of the group's first active resource.
func watchedSeries(ctx context.Context, env *cli.Env, c *client.Client, g *forestallpb.Group) []*forestallpb.WatchedSeries {
	for _, r := range g.GetResources() {
		if (forestall.Resource{Role: forestall.Role(r.GetRole())}).IsActive() {
			// Ignore errors: the resource may have been removed since the group was read, and the
			// group should still be shown.
			if found, err := c.GetResource(ctx, &forestallpb.GetResourceRequest{Id: r.GetId(), Consistency: env.Consistency}); err == nil {
				return found.GetWatched()
			}
		}
	}
	return nil
}
