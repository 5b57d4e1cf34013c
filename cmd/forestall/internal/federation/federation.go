// Package federation implements forestall federation and forestall datacenter.
package federation

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

const (
	shareHelp = "`ENVIRONMENT` of this datacenter in which any member may run cross-site groups; repeatable"
	roleNames = "none, viewer, operator, approver or admin"
)

// Command returns the "forestall federation" command.
func Command(env *cli.Env) *cobra.Command {
	return cli.Parent("federation", "Join clusters in different datacenters, and show their status",
		"  forestall federation token west --share main\n  forestall federation join TOKEN --servers 10.0.1.1:7501 --share main\n  forestall federation status",
		statusCommand(env), tokenCommand(env), joinCommand(env), grantCommand(env), leaveCommand(env), recoverCommand(env))
}

// callAndShow makes one call to the Federation service. It prints the response or the text
// that call returns, depending on the output format.
func callAndShow(env *cli.Env, cmd *cobra.Command, call func(context.Context, forestallpb.FederationClient) (proto.Message, string, error)) error {
	return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
		r, text, err := call(ctx, c.Federation())
		if err != nil {
			return err
		}
		return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, strings.TrimRight(text, "\n")) })
	})
}

func statusCommand(env *cli.Env) *cobra.Command {
	c := &cobra.Command{Use: "status", Short: "Show the datacenters, and the owner and RPO of each cross-site group", Example: "  forestall federation status"}
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			r, err := f.GetFederation(ctx, &forestallpb.GetFederationRequest{})
			return r, drawFederation(r), err
		})
	}
	return c
}

func drawFederation(r *forestallpb.GetFederationResponse) string {
	if len(r.GetDatacenters()) == 0 {
		return drawDatacenters(r)
	}
	var w strings.Builder
	format.Facts(&w, "datacenter", r.GetDatacenter(), "log leader", cmp.Or(r.GetLeader(), "none; this information may be stale"),
		"cross-site failover", cmp.Or(format.If(r.GetAutomaticFailover(), "automatic"), "manual"), "feature version", featureVersion(r.GetFeatureVersion()))
	fmt.Fprintln(&w, "\n"+drawDatacenters(r))
	var rows [][]string
	for _, g := range r.GetGroups() {
		rpo := map[string]string{
			"zero": "0 (synchronous)", "unknown": "unknown",
			"lag": fmt.Sprintf("about %s, %d bytes", g.GetLag().AsDuration().Round(time.Millisecond), g.GetLagBytes()),
		}[g.GetRpo()]
		rows = append(rows, []string{
			g.GetId(), strings.Join(g.GetOwners(), ","), format.Number(g.GetEpoch()), strings.Join(g.GetStandbys(), ","), rpo,
			cmp.Or(format.If(g.GetAutomaticFailover(), "automatic"), "manual: "+g.GetDetail()),
		})
	}
	if len(rows) > 0 {
		format.Table(&w, "GROUP OWNER EPOCH STANDBYS RPO FAILOVER", rows)
		fmt.Fprintln(&w)
	}
	for _, d := range r.GetDatacenters() {
		if len(d.GetEvacuation()) > 0 {
			fmt.Fprintf(&w, "evacuation of %s\n%s\n", d.GetName(), drawEvacuation(d.GetEvacuation()))
		}
	}
	for _, warning := range r.GetWarnings() {
		fmt.Fprintln(&w, "warning: "+warning)
	}
	return w.String()
}

func tokenCommand(env *cli.Env) *cobra.Command {
	var r forestallpb.CreateFederationTokenRequest
	c := &cobra.Command{
		Use: "token NAME", Short: "Create a single-use token for the named cluster or witness", Args: cobra.ExactArgs(1),
		Example: "  forestall federation token west --share main --access operator\n  forestall federation token witness",
	}
	c.Flags().StringVar(&r.Access, "access", "viewer", "highest role of that datacenter's users in this one: "+roleNames)
	c.Flags().StringSliceVar(&r.Share, "share", nil, shareHelp)
	ttl := c.Flags().Duration("ttl", time.Hour, "how long the token is valid")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r.Datacenter, r.Ttl = args[0], durationpb.New(*ttl)
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			out, err := f.CreateFederationToken(ctx, &r)
			if err == nil {
				fmt.Fprintf(env.Err, "in %s, run: forestall federation join TOKEN --servers %s --share ENVIRONMENT\nfor a witness, set join_token and servers in its configuration\n", args[0], strings.Join(out.GetServers(), ","))
			}
			return out, out.GetSecret(), err
		})
	}
	return c
}

func joinCommand(env *cli.Env) *cobra.Command {
	var r forestallpb.JoinFederationRequest
	c := &cobra.Command{
		Use: "join SECRET", Short: "Join the federation that issued a token", Args: cobra.ExactArgs(1),
		Example: "  forestall federation join \"$TOKEN\" --servers 10.0.1.1:7501,10.0.1.2:7501 --share main",
	}
	c.Flags().StringSliceVar(&r.Servers, "servers", nil, "servers of the datacenter that issued the token, as host:port")
	c.Flags().StringVar(&r.Access, "access", "viewer", "highest role of the current members' users in this datacenter: "+roleNames)
	c.Flags().StringSliceVar(&r.Share, "share", nil, shareHelp)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r.Token = args[0]
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			out, err := f.JoinFederation(ctx, &r)
			return out, "joined; the members are " + strings.Join(out.GetDatacenters(), ", "), err
		})
	}
	return c
}

func grantCommand(env *cli.Env) *cobra.Command {
	var r forestallpb.GrantFederationRequest
	c := &cobra.Command{
		Use: "grant [DATACENTER]", Short: "Change what other datacenters may do in this one", Args: cobra.MaximumNArgs(1),
		Example: "  forestall federation grant west --access operator\n  forestall federation grant --share apps",
	}
	c.Flags().StringVar(&r.Access, "access", "", "highest role of that datacenter's users in this one: "+roleNames)
	c.Flags().StringSliceVar(&r.Share, "share", nil, shareHelp)
	c.Flags().StringSliceVar(&r.Unshare, "unshare", nil, "`ENVIRONMENT` to stop sharing; repeatable")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if r.Datacenter = strings.Join(args, ""); r.Access == "" && len(r.Share)+len(r.Unshare) == 0 {
			return cli.Usagef("give --access, --share or --unshare")
		}
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			out, err := f.GrantFederation(ctx, &r)
			return out, "rights changed", err
		})
	}
	return c
}

func leaveCommand(env *cli.Env) *cobra.Command {
	var r forestallpb.LeaveFederationRequest
	c := &cobra.Command{
		Use: "leave [DATACENTER]", Short: "Remove this datacenter, or the named one, from the federation", Args: cobra.MaximumNArgs(1),
		Example: "  forestall federation leave\n  forestall federation leave witness",
	}
	c.Flags().BoolVar(&r.Force, "force", false, "leave without contacting the others, or forget the resources of a lost datacenter")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r.Datacenter = strings.Join(args, "")
		name := cmp.Or(r.Datacenter, "this datacenter")
		if err := env.Confirm("remove " + name + " from the federation" + format.If(r.Force, " (this can cause split brain if another site still runs its cross-site groups)")); err != nil {
			return err
		}
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			out, err := f.LeaveFederation(ctx, &r)
			return out, name + " has left the federation", err
		})
	}
	return c
}

func recoverCommand(env *cli.Env) *cobra.Command {
	var r forestallpb.RecoverFederationRequest
	c := &cobra.Command{
		Use: "recover", Short: "Continue without a lost datacenter, or rebuild a lost federation log",
		Example: "  forestall federation recover --lost east --reason \"fire in east\"\n  forestall federation recover --lost all --reason \"all servers were restored\"",
	}
	c.Flags().StringVar(&r.Lost, "lost", "", "datacenter that is powered off, or all if no site has a copy of the federation log (required)")
	c.Flags().StringVar(&r.Reason, "reason", "", "reason for the event log (required)")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if r.Lost == "" || r.Reason == "" {
			return cli.Usagef("--lost and --reason are required")
		}
		action := "declare that all of " + r.Lost + " is powered off (a false confirmation can cause split brain)"
		done := "the federation log continues here; for each group that was active in " + r.Lost + ", run: forestall group failover GROUP --powered-off datacenter:" + r.Lost
		if r.Lost == "all" {
			action = "discard any remaining copy of the federation log, and rebuild it from the nodes' reports"
			done = "the federation log is being rebuilt; for the next step, run: forestall federation status"
		}
		if err := env.Confirm(action); err != nil {
			return err
		}
		return callAndShow(env, cmd, func(ctx context.Context, f forestallpb.FederationClient) (proto.Message, string, error) {
			out, err := f.RecoverFederation(ctx, &r)
			return out, done, err
		})
	}
	return c
}
