package hostsetup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// JoinCommand returns the "forestall join" command.
func JoinCommand(env *cli.Env) *cobra.Command {
	h := &host{env: env}
	cmd := &cobra.Command{
		Use: "join [TOKEN]", Short: "Add this host to a cluster",
		Long: "The token comes from forestall init, or from forestall token create --role host. Every host gets an agent. While the\n" +
			"cluster has fewer than three servers, it also gets a server, and root is logged in as an admin.\n" +
			"The token is read from standard input by default, because other users can see an argument in the process list.\n" +
			"A failed attempt is undone, and repeating a successful one changes nothing.",
		Example: "  echo TOKEN | forestall join\n  forestall join --token-file /root/token --environment rack-2 --agent-only",
		Args:    cobra.MaximumNArgs(1),
	}
	file := cmd.Flags().String("token-file", "", "`FILE` that contains the token, or - for standard input")
	agentOnly := cmd.Flags().Bool("agent-only", false, "set up no server, even if the cluster lacks one")
	return h.command(cmd, func(ctx context.Context, args []string) error {
		switch {
		case *file != "" && len(args) > 0:
			return cli.Usagef("give either a TOKEN or --token-file")
		case *file == "" && len(args) == 0 && env.Interactive:
			return cli.Usagef("run: echo TOKEN | forestall join; create a token on a server: forestall token create --role host")
		case len(args) == 0:
			data, err := env.ReadFile(cmp.Or(*file, "-"))
			if err != nil {
				return err
			}
			args = []string{string(data)}
		}
		token, err := tlsx.ParseHostToken(args[0])
		if err != nil {
			return cli.Usage(err)
		}
		return h.join(ctx, token, *agentOnly)
	})
}

func (h *host) join(ctx context.Context, token tlsx.HostToken, agentOnly bool) error {
	if err := h.undoInterrupted(ctx); err != nil {
		return err
	}
	if err := h.resolve(ctx, token.Servers); err != nil {
		return err
	}
	if setup.Exists(agentConfig) {
		if err := h.enrollAgent(ctx, token.JoinToken.String(), token.Servers); err != nil { // only compares the clusters
			return cli.WithHint(err, "forestall leave, to take this host out of cluster "+h.Cluster)
		}
		return h.repeat(ctx, "")
	}
	if h.Server && !trusts(serverKeys, token) {
		return cli.Usagef("this host is a server of another cluster; run forestall leave first")
	}
	c, err := dialAnonymously(token)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := checkReachable(ctx, c, token); err != nil {
		return err
	}
	own := token
	own.Secret = tlsx.NewSecret()
	a, err := h.begin(own.String())
	if err != nil {
		return err
	}
	h.progress("joining as %s at %s", h.Name, h.Address)
	admitted, err := c.HostAdmission.AdmitHost(ctx, &forestallpb.AdmitHostRequest{
		Token: token.JoinToken.String(), Name: h.Name, SecretHash: own.Hash(),
		Environment: h.Environment, FailureDomain: h.failureDomain, AgentOnly: agentOnly || h.Server,
	})
	if errors.Is(err, forestall.ErrPermissionDenied) {
		err = errors.New(err.Error()) // the CLI's general advice is for users' certificates
	}
	if err == nil {
		err = h.install(ctx, a, own.JoinToken, admitted)
	}
	if err != nil {
		return h.fail(ctx, a, err)
	}
	if n := len(admitted.GetServers()); !h.Server && !agentOnly && n < 3 {
		h.progress("this host is only an agent, because the token admits no further server. The cluster has %s so far; "+
			"unless other hosts are joining now, run forestall leave here, and join with a new token", format.Count(n, "server"))
	}
	voters := 0
	if admitted.GetLoginTokenId() != "" {
		h.awaitAgent(ctx)
		voters = h.countVoters(ctx)
	}
	return h.env.ShowValue(h.result, func(w io.Writer) {
		h.draw(w)
		if voters == 2 {
			fmt.Fprintln(w, "the cluster has 2 servers; join a third host, so that it survives the loss of one")
		} else if voters > 2 {
			fmt.Fprintf(w, "the cluster has %d servers; continue with forestall create or forestall protect\n", voters)
		}
	})
}

// trusts reports whether the CA file in dir is that of the token's cluster.
func trusts(dir string, token tlsx.HostToken) bool {
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	return err == nil && slices.Contains(tlsx.Fingerprints(ca), token.CAHash)
}

// checkReachable returns an error unless one of the token's servers responds. Until then, there is nothing to undo.
func checkReachable(ctx context.Context, c *client.Client, token tlsx.HostToken) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_, err := c.Security.GetSignInMethods(ctx, &forestallpb.GetSignInMethodsRequest{}) // needs no certificate
	if e, ok := errors.AsType[*convert.Error](err); err == nil || ok && e.Reason != "" {
		return nil
	}
	return cli.WithHint(fmt.Errorf("no server of the token's cluster responds at %s: %w", strings.Join(token.Servers, ", "), err),
		"allow that port in the firewall, synchronize this host's clock, and check that the token is from the current cluster")
}

// install sets up the roles that the cluster has given to this host. The agent enrolls first, because
// that is the easiest step to undo, and starts last, because it may get work at once.
func (h *host) install(ctx context.Context, a *attempt, own tlsx.JoinToken, admitted *forestallpb.AdmitHostResponse) error {
	token := func(id string) string {
		own.ID = id
		return own.String()
	}
	becomesServer, servers := admitted.GetServerTokenId() != "", admitted.GetServers()
	h.Changed, h.Cluster, h.Environment, h.Server = true, admitted.GetCluster(), admitted.GetEnvironment(), h.Server || becomesServer
	login := filepath.Join(filepath.Dir(h.contexts()), h.Cluster)
	if becomesServer && setup.Exists(filepath.Join(login, "ca.crt")) && !trusts(login, tlsx.HostToken{JoinToken: own}) {
		return fmt.Errorf("%s holds credentials for another cluster of this name; move it away", login)
	}
	all := slices.Clip(servers)
	if becomesServer {
		all = append(all, setup.HostPort(h.Address, setup.APIPort))
	}
	if err := h.enrollAgent(ctx, token(admitted.GetAgentTokenId()), all); err != nil {
		return err
	}
	if becomesServer {
		h.progress("starting a server, which becomes a voter in about 15 s")
		if err := h.addServer(ctx, token(admitted.GetServerTokenId()), servers, admitted.GetFailureDomain()); err != nil {
			return err
		}
		if err := h.noteLogin(a); err != nil {
			return err
		}
		if _, _, err := client.Login(ctx, h.contexts(), servers, token(admitted.GetLoginTokenId())); err != nil {
			return err
		}
		if err := h.awaitVote(ctx); err != nil {
			return err
		}
	}
	return h.finish(ctx)
}

// admissionLimit is how long a server may take to become a member. It usually takes 4 s, and a
// longer wait means that the other servers cannot reach it.
const admissionLimit = 45 * time.Second

func (h *host) addServer(ctx context.Context, token string, servers, domain []string) error {
	return daemon(ctx, "server", token, "join", "-id", h.Name, "-address", h.Address, "-servers", strings.Join(servers, ","),
		"-failure-domain", strings.Join(domain, ","), "-gossip-port", fmt.Sprint(setup.GossipPort), "-timeout", cmp.Or(h.env.WaitLimit, admissionLimit).String())
}

func (h *host) awaitVote(ctx context.Context) error {
	c, err := h.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	return await(ctx, func(ctx context.Context) error {
		r, err := c.ListServers(ctx, &forestallpb.ListServersRequest{})
		if err == nil && !slices.ContainsFunc(r.GetServers(), func(s *forestallpb.Server) bool { return s.GetId() == h.Name && s.GetVoter() }) {
			return errors.New("the server has not become a voter; see journalctl -u forestall-server")
		}
		return err
	})
}

// countVoters returns the number of voting servers, or 0 if it is unknown.
func (h *host) countVoters(ctx context.Context) (n int) {
	c, err := h.connect()
	if err != nil {
		return 0
	}
	defer c.Close()
	r, _ := c.ListServers(ctx, &forestallpb.ListServersRequest{}) // empty after an error
	for _, s := range r.GetServers() {
		if s.GetVoter() {
			n++
		}
	}
	return n
}
