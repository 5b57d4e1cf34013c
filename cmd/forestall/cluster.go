package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/environment"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/version"
)

func statusCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "status", Short: "Show cluster health, group protection and alerts", Example: "  forestall status --watch"}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return env.Watch(cmd.Context(), watch, "", func(ctx context.Context, c *client.Client) error {
			r, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{Consistency: env.Consistency})
			if err != nil {
				return err
			}
			draw := drawStatus
			if watch && !env.OutIsTerminal {
				draw = drawStatusLines
			}
			if err := env.Show(r, func(w io.Writer) {
				draw(w, r)
				if r.GetLeader() != "" {
					environment.DrawCurrentMoves(ctx, env, w, c)
				}
				fmt.Fprint(w, exposedGroups(ctx, c, r))
			}); err != nil {
				return err
			}
			if r.GetLeader() == "" && !watch {
				return fmt.Errorf("status from %s: %w", r.GetServer(), forestall.ErrNoLeader)
			}
			return nil
		})
	}
	return c
}

// connected says how many nodes there are, and are connected to the leader.
func connected(r *forestallpb.GetStatusResponse) string {
	if r.NodesConnected == nil {
		return format.Number(r.GetNodes()) + "; connection status requires a leader"
	}
	return fmt.Sprintf("%d, of which %d connected", r.GetNodes(), r.GetNodesConnected())
}

func drawStatus(w io.Writer, r *forestallpb.GetStatusResponse) {
	format.Facts(w, "cluster", r.GetCluster(), "leader", cmp.Or(r.GetLeader(), "none"), "term", format.Number(r.GetTerm()), "index", format.Number(r.GetIndex()), "quorum", quorum(r),
		"federation", strings.Join(r.GetFederation(), "; "),
		"groups", states(r), "protection", counts(r.GetProtectionStates()), "config", counts(r.GetConfigStates()), "nodes", connected(r),
		"operations", format.Number(r.GetOperationsRunning())+" running", "reported by", r.GetServer()+" "+r.GetVersion())
	if len(r.GetServers()) > 0 {
		fmt.Fprintln(w)
		drawServers(w, r.GetServers())
	}
	if len(r.GetAlertList()) > 0 {
		fmt.Fprintln(w, "\nalerts")
		var rows [][]string
		for _, x := range r.GetAlertList() {
			rows = append(rows, []string{x.GetName(), x.GetSeverity(), x.GetGroup(), format.Timestamp(x.GetSince()), told(x)})
		}
		format.Table(w, "ALERT SEVERITY GROUP SINCE SUMMARY", rows)
	}
	if len(r.GetHolds()) > 0 {
		fmt.Fprintln(w)
		render.Holds(w, r.GetHolds())
	}
	if len(r.GetStorms()) > 0 {
		fmt.Fprintln(w, "\nstorm mode")
		render.Storms(w, r.GetStorms())
	}
}

// states counts the groups, in total and by state.
func states(r *forestallpb.GetStatusResponse) string {
	return format.Number(r.GetGroups()) + format.If(len(r.GetGroupStates()) > 0, ": ") + counts(r.GetGroupStates())
}

// counts formats group counts in reverse order, each with the groups that it names.
func counts(all []*forestallpb.GroupsInState) string {
	var parts []string
	for _, in := range slices.Backward(all) {
		part := fmt.Sprintf("%d %s", in.GetCount(), format.Words(in.GetState()))
		if names := in.GetGroups(); len(names) > 0 {
			part += " (" + strings.Join(names, ", ") + format.If(int(in.GetCount()) > len(names), ", ...") + ")"
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ", ")
}

// exposedGroups fetches the reason and remedy for the groups that a status names as not
// protected. A group that cannot be read is skipped; the status still counts it.
func exposedGroups(ctx context.Context, c *client.Client, r *forestallpb.GetStatusResponse) (lines string) {
	for _, in := range slices.Backward(r.GetProtectionStates()) {
		for _, id := range in.GetGroups() {
			g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
			if p := g.GetGroup().GetProtection(); err == nil && p.GetRemedy() != "" {
				lines += fmt.Sprintf("%s: %s\n  to fix: %s\n", id, render.ProtectionText(p), p.GetRemedy())
			}
		}
	}
	return format.If(lines != "", "\n"+lines)
}

// told is what an alert says, with the command that does what it recommends.
func told(x *forestallpb.Alert) string {
	if x.GetName() != "Recommendation" {
		return x.GetSummary()
	}
	return x.GetSummary() + "; to do this, run: " + render.AdvisedCommand(x.GetSubject(), x.GetGroup(), "")
}

// quorum says whether decisions are made.
func quorum(r *forestallpb.GetStatusResponse) string {
	switch {
	case r.GetQuorumLost():
		return "LOST: no failover is possible; agents continue with their last configuration"
	case r.GetLeader() == "":
		return "no leader: no failover is possible until one is elected"
	case r.GetQuorumAtRisk():
		return "at risk: losing one more server would lose quorum"
	}
	return "ok"
}

// drawStatusLines says the same in lines that change only when the cluster does.
func drawStatusLines(w io.Writer, r *forestallpb.GetStatusResponse) {
	quorum := "ok"
	if r.GetQuorumAtRisk() {
		quorum = "at risk"
	}
	fmt.Fprintf(w, "leader %s, term %d, quorum %s, groups %s, %d of %d nodes connected, %s running, %s, %s in storm mode, %s\n",
		cmp.Or(r.GetLeader(), "none"), r.GetTerm(), quorum, states(r), r.GetNodesConnected(), r.GetNodes(), format.Count(r.GetOperationsRunning(), "operation"),
		format.Count(len(r.GetHolds()), "hold"), format.Count(len(r.GetStorms()), "environment"), format.Count(len(r.GetAlerts()), "alert"))
	for _, x := range r.GetAlertList() {
		fmt.Fprintf(w, "! %s: %s\n", x.GetName(), told(x))
	}
	for _, h := range r.GetHolds() {
		fmt.Fprintf(w, "%s by %s: %s\n", render.HoldName(h), h.GetActor(), h.GetReason())
	}
	for _, s := range r.GetStorms() {
		fmt.Fprintf(w, "storm mode in %s: %s\n", s.GetEnvironment(), s.GetReason())
	}
}

func eventsCommand(env *cli.Env) *cobra.Command {
	var watch bool
	var after, since, group string
	var limit int32
	c := &cobra.Command{Use: "events", Short: "List cluster events, oldest first", Example: "  forestall events --since 10m\n  forestall events --group shop --watch"}
	f := c.Flags()
	f.BoolVarP(&watch, "watch", "w", false, "keep running and print new events")
	f.StringVar(&after, "after", "", "show events after this revision, such as 1042 or 1042.0")
	f.StringVar(&since, "since", "", "show events newer than a duration or a time, such as 10m or 2026-01-31T22:00:00Z")
	f.StringVar(&group, "group", "", "show only this `GROUP`")
	env.AddConsistencyFlag(c)
	f.Int32Var(&limit, "limit", 100, "maximum number of past events, 1 to 1000; does not apply to --since")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if since != "" && (after != "" || f.Changed("limit")) {
			return cli.Usagef("--since cannot be combined with --after or --limit")
		}
		var at convert.Revision
		var from time.Time
		var err error
		if after != "" {
			if at, err = convert.ParseRevision(after); err != nil {
				return cli.Usage(err)
			}
		}
		if since != "" {
			if from, err = parseSince(since, time.Now()); err != nil {
				return err
			}
		}
		if watch && since == "" {
			printEventHeader(env)
			return eventsOn(cmd.Context(), env, at, group)
		}
		err = env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r := &forestallpb.ListEventsResponse{}
			if since != "" {
				r, err = eventsSince(ctx, env, c, from, group)
			} else {
				r, err = c.ListEvents(ctx, &forestallpb.ListEventsRequest{After: at.After(), Group: group, PageSize: limit, Consistency: env.Consistency})
			}
			if err == nil && len(r.GetEvents()) == 0 {
				err = query.CheckGroup(ctx, c, group)
			}
			if err != nil {
				return err
			}
			if watch { // in the form of what comes after it
				at, err = convert.ParseRevision(format.Number(r.GetIndex()))
				printEventHeader(env)
				for _, e := range r.GetEvents() {
					err = errors.Join(err, printEvent(env, e))
				}
				return err
			}
			return env.Show(r, func(w io.Writer) {
				var rows [][]string
				now := time.Now()
				for _, e := range r.GetEvents() {
					rows = append(rows, eventRow(e, now))
				}
				format.Table(w, eventHeader, rows)
			})
		})
		if err != nil || !watch {
			return err
		}
		return eventsOn(cmd.Context(), env, at, group)
	}
	return c
}

// parseSince reads a time, or how long ago it was.
func parseSince(s string, now time.Time) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, s); err == nil {
		return t, nil
	}
	d, err := forestall.ParseDuration(s)
	if err != nil || d <= 0 {
		return time.Time{}, cli.Usagef("--since %s: use a duration, such as 10m or 2d, or a time, such as 2026-01-31T22:00:00Z", s)
	}
	return now.Add(-time.Duration(d)), nil
}

// eventsSince reads all that is kept, page by page, and leaves out the older.
func eventsSince(ctx context.Context, env *cli.Env, c *client.Client, from time.Time, group string) (*forestallpb.ListEventsResponse, error) {
	const page = 1000
	all := &forestallpb.ListEventsResponse{}
	for after := uint64(1); ; { // 0 would be the newest page, and index 1 has no event
		r, err := c.ListEvents(ctx, &forestallpb.ListEventsRequest{After: after, Group: group, PageSize: page, Consistency: env.Consistency})
		if err != nil {
			return nil, err
		}
		all.Index = max(all.GetIndex(), r.GetIndex())
		for _, e := range r.GetEvents() {
			if !e.GetAt().AsTime().Before(from) {
				all.Events = append(all.Events, e)
			}
			after = e.GetIndex()
		}
		if len(r.GetEvents()) < page {
			return all, nil
		}
	}
}

// eventsOn writes events as they happen, one a line, until the user ends it.
func eventsOn(ctx context.Context, env *cli.Env, at convert.Revision, group string) error {
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	if err := env.WithTimeout(ctx, func(ctx context.Context) error { return query.CheckGroup(ctx, c, group) }); err != nil {
		return err
	}
	err = c.Follow(ctx, client.Watching{After: at, Group: group, Lost: env.ConnectionLost}, func(m *forestallpb.WatchResponse) error {
		if m.GetEvent() == nil {
			fmt.Fprintf(env.Err, "older events are no longer available; continuing from revision %d\n", m.GetResync())
			return nil
		}
		env.ConnectionRestored()
		return printEvent(env, m.GetEvent())
	})
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil // the user has seen enough
	}
	return err
}

// printEvent writes one of a stream.
func printEvent(env *cli.Env, e *forestallpb.Event) error {
	if env.Output != "table" {
		return env.ShowStreamItem(e)
	}
	return eventLine(env, eventRow(e, time.Now()))
}

// eventLine writes a row of a stream, which cannot know how wide the rows after it are.
func eventLine(env *cli.Env, row []string) error {
	_, err := fmt.Fprintf(env.Out, "%-9s %-9s %-9s %-22s %-16s %-10s %s\n", row[0], row[1], row[2], row[3], row[4], row[5], format.EscapeControls(row[6], ""))
	return err
}

// printEventHeader goes before a stream of lines.
func printEventHeader(env *cli.Env) {
	if env.Output == "table" {
		_ = eventLine(env, strings.Fields(eventHeader)) // where it cannot be written, nor can what follows
	}
}

const eventHeader = "REVISION TIME SEVERITY EVENT ABOUT ACTOR MESSAGE"

// eventRow has the time of the day only of what happened today.
func eventRow(e *forestallpb.Event, now time.Time) []string {
	at := format.Timestamp(e.GetAt())
	if at[:len(time.DateOnly)] == now.UTC().Format(time.DateOnly) {
		at = e.GetAt().AsTime().Format(time.TimeOnly)
	}
	return []string{convert.RevisionOf(e).String(), at, e.GetSeverity(), e.GetType(), cmp.Or(e.GetResource(), e.GetGroup(), e.GetNode(), "-"), cmp.Or(e.GetActor(), "-"), e.GetMessage()}
}

func tokenCommand(env *cli.Env) *cobra.Command {
	var role, name string
	var ttl time.Duration
	create := &cobra.Command{Use: "create", Short: "Create a single-use join token for an agent, a server or a user", Example: "  forestall token create --role agent --environment west --ttl 1h\n  forestall token create --role viewer --name ann > ann.token"}
	create.Flags().StringVar(&role, "role", "agent", "agent, server, or a user role: "+strings.Join(forestall.UserRoles, ", "))
	create.Flags().StringVar(&name, "name", "", "user name; required for user roles")
	environments := create.Flags().StringSlice("environment", nil, "`ENVIRONMENT` of the agent's node, or those to which a user's role is limited")
	groups := create.Flags().StringSlice("group", nil, "limit a user's role to this `GROUP`; repeatable, and * matches any text")
	create.Flags().DurationVar(&ttl, "ttl", time.Hour, "time until the token expires")
	create.RunE = func(cmd *cobra.Command, _ []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			req := &forestallpb.CreateTokenRequest{Role: role, Name: name, Groups: *groups, Environments: *environments, Ttl: durationpb.New(ttl), RequestId: rand.Text()}
			if !slices.Contains(forestall.UserRoles, role) {
				req.Environment, req.Environments = strings.Join(*environments, ","), nil
			}
			r, err := c.CreateToken(ctx, req)
			if err != nil {
				return err
			}
			fmt.Fprintf(env.Err, "token %s is valid for one %s until %s; it is not shown again\n", r.GetToken().GetId(), role, format.Timestamp(r.GetToken().GetExpiresAt()))
			return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, r.GetSecret()) })
		})
	}
	list := &cobra.Command{
		Use: "list", Short: "List join tokens, without their secrets", Example: "  forestall token list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
				if err != nil {
					return err
				}
				return env.Show(r, func(w io.Writer) {
					var rows [][]string
					for _, t := range r.GetTokens() {
						by, _, used := strings.Cut(t.GetUsedBy(), " (") // by which key, -o json tells
						rows = append(rows, []string{t.GetId(), cmp.Or(format.If(t.GetRole() == forestall.Revoked, t.GetRole()), roleText(cmp.Or(t.GetGrant().GetAccess(), t.GetRole()), t.GetScope())), t.GetEnvironment(), t.GetCreatedBy(), format.If(!used, format.Timestamp(t.GetExpiresAt())), by})
					}
					format.Table(w, "TOKEN ROLE ENVIRONMENT BY EXPIRES USED-BY", rows)
				})
			})
		},
	}
	return cli.Parent("token", "Manage join tokens, API tokens and browser sessions", "  forestall token create --environment west", create, createAPITokenCommand(env), list,
		cli.RemovalCommand(env, "revoke", "token", "Revoke a token, and the access of the user who logged in with it", "7f3a", nil, func(ctx context.Context, c *client.Client, id, _ string) error {
			_, err := c.RevokeToken(ctx, &forestallpb.RevokeTokenRequest{Id: id, RequestId: rand.Text()})
			return err
		}))
}

func versionCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version of this command", Example: "  forestall version",
		RunE: func(*cobra.Command, []string) error {
			if env.Output == "table" {
				_, err := fmt.Fprintln(env.Out, version.String())
				return err
			}
			data, err := json.MarshalIndent(map[string]string{"version": version.String()}, "", "  ")
			if err != nil {
				return fmt.Errorf("write the version: %w", err)
			}
			if env.Output == "yaml" {
				return env.WriteYAML(data)
			}
			_, err = fmt.Fprintf(env.Out, "%s\n", data)
			return err
		},
	}
}
