package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

func nodeCommand(env *cli.Env) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List nodes and the status of their agents", Example: "  forestall node list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.ListNodes(ctx, &forestallpb.ListNodesRequest{Consistency: env.Consistency})
				if err != nil {
					return err
				}
				holds, err := query.Holds(ctx, env, c)
				if err != nil {
					return err
				}
				return env.Show(r, func(w io.Writer) {
					var rows [][]string
					for _, n := range r.GetNodes() {
						rows = append(rows, []string{
							n.GetId(), n.GetEnvironment(), n.GetAddress(), format.Number(n.GetSlots()), format.YesNo(n.GetAlive()), format.OrUnknown(n.Connected, format.YesNo), format.Ago(n.GetLastReport()), n.GetVersion(),
							nodeScore(n), nodeNotes(n, holds),
						})
					}
					format.Table(w, "NODE ENVIRONMENT ADDRESS SLOTS ALIVE CONNECTED REPORTED VERSION SCORE NOTES", rows)
				})
			})
		},
	}
	env.AddConsistencyFlag(list)
	var lost bool
	remove := cli.RemovalCommand(env, "remove", "node", "Remove an empty or lost node and revoke its certificate", "node-3", casualties, func(ctx context.Context, c *client.Client, id, reason string) error {
		_, err := c.RemoveNode(ctx, &forestallpb.RemoveNodeRequest{Id: id, Reason: reason, RequestId: rand.Text(), Lost: lost})
		return err
	})
	remove.Flags().BoolVar(&lost, "lost", false, "confirm that the host is permanently lost, even if its resources still appear reachable")
	c := cli.Parent("node", "Inspect and remove nodes, the machines that run an agent", "  forestall node list", list, nodeDescribeCommand(env), remove, nodeWaiveCommand(env))
	c.Long = "A node is any machine whose agent has joined the cluster. Removing a node does not delete the machine. To create or\n" +
		"destroy a machine through an environment's provider, use forestall host."
	return c
}

func nodeDescribeCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "describe NODE", Short: "Show a node's score, resources, routes and maintenance status", Example: "  forestall node describe node-3", Args: cobra.ExactArgs(1)}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Watch(cmd.Context(), watch, "", func(ctx context.Context, c *client.Client) error {
			r, err := c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: args[0], Consistency: env.Consistency})
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { drawNode(w, env.Style(), r) })
		})
	}
	return c
}

func drawNode(w io.Writer, style format.Style, r *forestallpb.GetNodeResponse) {
	n := r.GetNode()
	format.Facts(w, "node", n.GetId(), "environment", n.GetEnvironment(), "address", n.GetAddress(), "slots", fmt.Sprintf("%d, of which %d used", n.GetSlots(), len(r.GetResources())),
		"alive", format.YesNo(n.GetAlive()), "connected", format.OrUnknown(n.Connected, format.YesNo), "reported", format.Ago(n.GetLastReport()), "joined", format.Timestamp(n.GetJoinedAt()), "version", n.GetVersion(),
		"shutdown", format.If(n.GetShuttingDown(), "in progress; the node takes no work until its agent restarts"),
		"fence agent", n.GetFenceAgent(), "fence error", n.GetFenceError(),
		"warning", format.If(n.Connected != nil && !n.GetConnected(), "the agent is not reporting; this is its last known state"), "routes", strings.Join(r.GetOffers(), ", "))
	for _, f := range n.GetRouteFaults() {
		fmt.Fprintf(w, "%s cannot serve the route of %s: %s\n", style.Mark(false), f.GetGroup(), f.GetError())
	}
	if len(r.GetHolds()) > 0 {
		fmt.Fprintln(w, "\nautomation suspended")
		render.Holds(w, r.GetHolds())
	}
	if len(r.GetResources()) > 0 {
		fmt.Fprintln(w, "\nresources")
		render.Resources(w, r.GetResources())
	}
	drawNodeRisk(w, n)
	render.WatchedSeries(w, r.GetWatched())
}

// casualties are the resources that are forgotten with their node, in words.
func casualties(ctx context.Context, c *client.Client, id string) (string, error) {
	r, err := c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: id})
	if err != nil || len(r.GetResources()) == 0 {
		return "", err
	}
	var lost []string
	for _, x := range r.GetResources() {
		lost = append(lost, fmt.Sprintf("%s of %s (%s)", x.GetId(), x.GetGroup(), x.GetState()))
	}
	return " and the records of its resources: " + strings.Join(lost, ", "), nil
}

// nodeNotes is what else there is to know about n at a glance.
func nodeNotes(n *forestallpb.Node, holds []*forestallpb.Hold) string {
	var notes []string
	for _, h := range query.FilterHolds(holds, func(scope, name string) bool {
		return scope == string(forestall.ScopeNode) && name == n.GetId() || scope == string(forestall.ScopeEnvironment) && name == n.GetEnvironment()
	}) {
		notes = append(notes, render.HoldName(h))
	}
	if r := n.GetRisk(); r.GetPercent() >= forestall.RiskyNodePercent && len(r.GetWhy()) > 0 {
		notes = append(notes, r.GetWhy()[0].GetReason())
	}
	if n.GetShuttingDown() {
		notes = append(notes, "shutting down")
	}
	if n.GetFenceError() != "" {
		notes = append(notes, "fence device failing")
	}
	for _, f := range n.GetRouteFaults() {
		notes = append(notes, fmt.Sprintf("cannot serve %s: %s", f.GetGroup(), f.GetError()))
	}
	return strings.Join(notes, "; ")
}

func serverCommand(env *cli.Env) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List servers", Example: "  forestall server list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.ListServers(ctx, &forestallpb.ListServersRequest{})
				if err != nil {
					return err
				}
				return env.Show(r, func(w io.Writer) { drawServers(w, r.GetServers()) })
			})
		},
	}
	var to, reason string
	transfer := &cobra.Command{Use: "transfer", Short: "Transfer leadership to another server", Example: "  forestall server transfer --to server-2"}
	transfer.Flags().StringVar(&to, "to", "", "`SERVER` to make the leader; default: any server that is caught up")
	transfer.Flags().StringVar(&reason, "reason", "manual request", "reason to record in the audit log")
	transfer.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := env.Confirm("transfer leadership to " + cmp.Or(to, "another server")); err != nil {
			return err
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.TransferLeadership(ctx, &forestallpb.TransferLeadershipRequest{To: to, Reason: reason})
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { fmt.Fprintf(w, "%s is the leader\n", r.GetLeader()) })
		})
	}
	return cli.Parent("server", "Manage the control plane's servers", "  forestall server list", list, transfer,
		cli.RemovalCommand(env, "remove", "server", "Remove a server from the Raft configuration", "server-3", nil, func(ctx context.Context, c *client.Client, id, reason string) error {
			_, err := c.RemoveServer(ctx, &forestallpb.RemoveServerRequest{Id: id, Reason: reason})
			return err
		}))
}

func drawServers(w io.Writer, servers []*forestallpb.Server) {
	var rows [][]string
	for _, s := range servers {
		role := "replica"
		if s.GetVoter() {
			role = "voter"
		}
		if s.GetLeader() {
			role = "leader"
		}
		rows = append(rows, []string{s.GetId(), s.GetAddress(), role, format.OrUnknown(s.Alive, format.YesNo), format.OrUnknown(s.Healthy, format.YesNo), format.If(s.GetLastIndex() > 0, format.Number(s.GetLastIndex())), format.ProtoDuration(s.GetClockOffset()), s.GetVersion()})
	}
	format.Table(w, "SERVER ADDRESS ROLE ALIVE HEALTHY INDEX CLOCK VERSION", rows)
	for _, s := range servers {
		if s.GetWriteError() != "" {
			fmt.Fprintf(w, "! %s cannot write its Raft log: %s\n", s.GetId(), s.GetWriteError())
		}
	}
}
