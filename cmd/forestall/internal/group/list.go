package group

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

func listCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "list", Short: "List groups with their state, protection and highest Failure Score", Example: "  forestall group list --watch"}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return env.Watch(cmd.Context(), watch, "", func(ctx context.Context, c *client.Client) error {
			all, err := query.Groups(ctx, env, c)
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

// groupRow returns the cells of g in the list, with its active instances and their highest score.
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

// groupNotes returns the NOTES cell of g.
func groupNotes(g *forestallpb.Group, holds []*forestallpb.Hold) string {
	var notes []string
	if count := render.IncompleteInstances(query.Instances(g)); count != "" {
		notes = append(notes, count)
	}
	if s := g.GetConfigStatus(); s != "" && s != string(specdiff.Applied) {
		notes = append(notes, "config "+format.Words(s))
	}
	if g.GetStale() {
		notes = append(notes, "federation log unreachable")
	}
	if g.GetProtection().GetExposure() != "" {
		notes = append(notes, "cross-site failover is manual")
	}
	if p := g.GetProtection(); p.GetEnvironment() != nil && p.GetEnvironment().GetState() != p.GetState() {
		notes = append(notes, "environment loss: "+p.GetEnvironment().GetState())
	}
	if g.GetProtection().GetWarning() != "" {
		notes = append(notes, "takeover warning")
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

// groupHolds returns the holds on the fleet, on g, and on its resources and their nodes and
// environments.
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

// groupState returns the state of g, marked if it is only the last known one.
func groupState(g *forestallpb.Group) string {
	return g.GetState() + format.If(g.GetStale(), " (stale)")
}
