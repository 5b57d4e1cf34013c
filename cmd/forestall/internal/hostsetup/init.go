package hostsetup

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/security"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// InitCommand returns the "forestall init" command.
func InitCommand(env *cli.Env) *cobra.Command {
	h := &host{env: env}
	cmd := &cobra.Command{
		Use: "init", Short: "Create a cluster on this host, and print the command for the other hosts",
		Long: "Sets up and starts a server and an agent, and logs root in as the admin. The token that it prints is valid for an hour.\n" +
			"A failed attempt is undone, and repeating a successful one changes nothing.",
		Example: "  forestall init\n  forestall init --cluster prod --hosts 4 --failure-domain eu,east",
		Args:    cobra.NoArgs,
	}
	cmd.Flags().StringVar(&h.Cluster, "cluster", "", "name of the cluster (default: forestall and a random suffix)")
	hosts := cmd.Flags().Int32("hosts", 2, "how many further hosts the token admits; 0 creates no token")
	return h.command(cmd, func(ctx context.Context, _ []string) error {
		if *hosts < 0 || *hosts > 1000 {
			return cli.Usagef("--hosts %d: use 0 to 1000", *hosts)
		}
		return h.init(ctx, *hosts)
	})
}

func (h *host) init(ctx context.Context, hosts int32) error {
	if err := h.undoInterrupted(ctx); err != nil {
		return err
	}
	if err := h.resolveNewCluster(ctx); err != nil {
		return err
	}
	if setup.Exists(agentConfig) {
		return h.repeat(ctx, "to add hosts, run: forestall token create --role host --hosts N\n")
	}
	a, err := h.begin("")
	if err != nil {
		return err
	}
	invitation, err := h.create(ctx, a, hosts)
	if err != nil {
		return h.fail(ctx, a, err)
	}
	h.Token = invitation.GetSecret()
	h.awaitAgent(ctx)
	return h.env.ShowValue(h.result, func(w io.Writer) {
		h.draw(w)
		fmt.Fprintf(w, "web UI: %s\n(the link works once, for 10 minutes; forestall ui prints another)\n", h.UI)
		if invitation != nil {
			fmt.Fprintf(w, "\n%s Install the package there, and run:\n\n    %s\n", security.DescribeHostToken(invitation), security.JoinCommand(h.Token))
		}
	})
}

// resolveNewCluster is like resolve, and also checks the cluster's name and the environment.
func (h *host) resolveNewCluster(ctx context.Context) error {
	if err := h.resolve(ctx, nil); err != nil {
		return err
	}
	if setup.Exists(agentConfig) && !h.Server {
		return cli.Usagef("this host is an agent of cluster %s; run forestall leave first", h.Cluster)
	}
	if keys, err := tlsx.Load(serverKeys, slog.New(slog.DiscardHandler)); h.Server && err == nil {
		name := keys.Identity().Cluster
		if h.Cluster != "" && h.Cluster != name {
			return cli.Usagef("--cluster %s: this host belongs to cluster %s; omit the flag, or run forestall leave first", h.Cluster, name)
		}
		h.Cluster = name
	}
	h.Cluster, h.Environment = cmp.Or(h.Cluster, setup.NewClusterName()), cmp.Or(h.Environment, h.Name)
	if len(h.failureDomain) == 0 {
		h.failureDomain = []string{h.Environment}
	}
	return cmp.Or(forestall.CheckName("--cluster", h.Cluster), forestall.Environment{ID: forestall.EnvironmentID(h.Environment), FailureDomain: h.failureDomain}.Validate())
}

// create sets up the server, unless there is one, and the agent. It returns the token for the other hosts.
func (h *host) create(ctx context.Context, a *attempt, hosts int32) (invitation *forestallpb.CreateHostTokenResponse, err error) {
	if a.NewServer {
		h.progress("creating cluster %s at %s", h.Cluster, h.Address)
		if err := h.noteLogin(a); err != nil {
			return nil, err
		}
	}
	h.Changed, h.Server = true, true
	if err := daemon(ctx, "server", "", "bootstrap", "-cluster", h.Cluster, "-id", h.Name, "-address", h.Address, "-failure-domain", strings.Join(h.failureDomain, ",")); err != nil {
		return nil, err
	}
	c, err := h.connect()
	if err != nil {
		return nil, err
	}
	defer c.Close()
	h.progress("adding the agent")
	if err := h.addAgent(ctx, c); err != nil {
		return nil, err
	}
	if h.UI, _, err = c.SignInLink(ctx); err != nil {
		return nil, err
	}
	if hosts > 0 {
		invitation, err = c.HostAdmission.CreateHostToken(ctx, &forestallpb.CreateHostTokenRequest{Hosts: hosts, Ttl: durationpb.New(time.Hour), RequestId: rand.Text()})
		if err != nil {
			return nil, err
		}
	}
	return invitation, h.finish(ctx)
}

func (h *host) addAgent(ctx context.Context, c *client.Client) error {
	environments, err := c.ListEnvironments(ctx, &forestallpb.ListEnvironmentsRequest{})
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(environments.GetEnvironments(), func(e *forestallpb.Environment) bool { return e.GetId() == h.Environment }) {
		environment := &forestallpb.Environment{Id: h.Environment, FailureDomain: h.failureDomain}
		if _, err := c.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: environment, RequestId: rand.Text()}); err != nil {
			return err
		}
	}
	status, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
	if err != nil {
		return err
	}
	var servers []string
	for _, s := range status.GetServers() {
		servers = append(servers, s.GetAddress())
	}
	token, err := c.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: tlsx.RoleAgent, Environment: h.Environment, Ttl: durationpb.New(defaultLimit), RequestId: rand.Text()})
	if err != nil {
		return err
	}
	return h.enrollAgent(ctx, token.GetSecret(), servers)
}

// repeat starts what is stopped on a host that is already set up.
func (h *host) repeat(ctx context.Context, advice string) error {
	if h.Server {
		if err := h.start(ctx, serverUnit); err != nil {
			return err
		}
	}
	if err := h.start(ctx, agentUnit); err != nil {
		return err
	}
	return h.env.ShowValue(h.result, func(w io.Writer) {
		h.draw(w)
		fmt.Fprint(w, advice)
	})
}

// awaitAgent waits until the leader has heard from a server host's agent, so that the next command can use it.
func (h *host) awaitAgent(ctx context.Context) {
	c, err := h.connect()
	if err == nil {
		defer c.Close()
		err = await(ctx, func(ctx context.Context) error {
			r, err := c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: h.Name})
			if err == nil && !r.GetNode().GetConnected() {
				return fmt.Errorf("node %s is not connected", h.Name)
			}
			return err
		})
	}
	if err != nil {
		h.progress("warning: the agent is running, but has not reported yet: %v; run forestall doctor", err)
	}
}
