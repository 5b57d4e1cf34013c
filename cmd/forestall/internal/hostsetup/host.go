// Package hostsetup implements "forestall init" and "forestall join". They set up a whole host by
// running the setup commands of the server and the agent, and undo a failed attempt.
package hostsetup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/spec/conf"
)

const (
	serverUnit   = "forestall-server.service"
	agentUnit    = "forestall-agent.service"
	serverConfig = setup.ConfigDir + "/server.yaml"
	agentConfig  = setup.ConfigDir + "/agent.yaml"
	serverKeys   = setup.ConfigDir + "/tls"
	lockFile     = "/run/forestall-setup.lock"

	// defaultLimit is how long a setup may take. A new server needs about 15 s to become a voter.
	defaultLimit = 2 * time.Minute
)

// result is the output of both commands.
type result struct {
	Changed     bool   `json:"changed"`
	Cluster     string `json:"cluster"`
	Name        string `json:"name"`
	Address     string `json:"address"`
	Environment string `json:"environment"`
	Server      bool   `json:"server"`
	// Token and UI are set only by the init that creates the cluster.
	Token string `json:"token,omitempty"`
	UI    string `json:"ui,omitempty"`
}

func (r result) draw(w io.Writer) {
	role, state := "an agent", "has joined"
	if r.Server {
		role = "a server and an agent"
	}
	if !r.Changed {
		state = "is unchanged, and belongs to"
	}
	fmt.Fprintf(w, "host %s (%s) %s cluster %s as %s, in environment %s\n", r.Name, r.Address, state, r.Cluster, role, r.Environment)
}

// host is the local host during a setup.
type host struct {
	result
	env           *cli.Env
	failureDomain []string
}

// command adds the flags that both commands have, and makes cmd call run as root, with a time limit.
func (h *host) command(cmd *cobra.Command, run func(ctx context.Context, args []string) error) *cobra.Command {
	f := cmd.Flags()
	f.StringVar(&h.Name, "name", "", "name of this host in the cluster (default: the host name)")
	f.StringVar(&h.Address, "address", "", "IP address or host name at which the other hosts reach this one (default: detected)")
	f.StringVar(&h.Environment, "environment", "", "environment of this host, which is created if necessary (default: its name)")
	f.StringSliceVar(&h.failureDomain, "failure-domain", nil, "`LOCATION` of the environment, from largest to smallest, such as eu,east (default: its name)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case os.Geteuid() != 0:
			return cli.Usagef("this command sets up system services; run it as root, for example with sudo")
		case !setup.Exists("/run/systemd/system"):
			return cli.Usagef("this host does not run systemd; follow guides/install-manual.md in the manual")
		}
		setup.ResetUmask()
		// The services do not inherit this shell's proxy, so the setup must work without it too.
		if err := errors.Join(os.Unsetenv("HTTPS_PROXY"), os.Unsetenv("https_proxy")); err != nil {
			return err
		}
		lock, err := durable.Lock(lockFile)
		if err != nil {
			return fmt.Errorf("another forestall init or forestall join is running on this host: %w", err)
		}
		defer lock.Close()
		// A closed terminal or pipe must not end the command before it has cleaned up. SIGPIPE does not cancel
		// it, because every broken connection raises that signal too.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
		ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGHUP)
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, cmp.Or(h.env.WaitLimit, defaultLimit))
		defer cancel()
		return run(ctx, args)
	}
	return cli.LinuxOnly(cmd)
}

// configured holds what the configuration files and the agent's identity say about this host.
type configured struct {
	ID            string   `json:"id"`
	Node          string   `json:"node"`
	Address       string   `json:"address"`
	Gossip        string   `json:"gossip"`
	DataDir       string   `json:"data_dir"`
	FailureDomain []string `json:"failure_domain"`
	identity
}

// identity is the part of node.json that a setup needs.
type identity struct {
	Cluster     string `json:"cluster"`
	Environment string `json:"environment"`
}

func readConfigured() (c configured, err error) {
	for _, path := range []string{serverConfig, agentConfig} {
		if data, unread := os.ReadFile(path); unread == nil {
			err = errors.Join(err, conf.DecodeKnown(path, data, &c))
		}
	}
	if data, unread := os.ReadFile(filepath.Join(c.DataDir, "node.json")); c.Node != "" && unread == nil && err == nil {
		if data, err = durable.Unseal(data); err == nil {
			err = json.Unmarshal(data, &c.identity)
		}
	}
	return c, err
}

// resolve fills in the defaults of the flags. It rejects a flag that contradicts an earlier setup.
func (h *host) resolve(ctx context.Context, servers []string) error {
	c, err := readConfigured()
	if err != nil {
		return err
	}
	if at, err := netip.ParseAddrPort(c.Gossip); err == nil && !at.Addr().IsUnspecified() && !setup.IsLocal(at.Addr()) {
		name := cmp.Or(c.Node, c.ID)
		return cli.WithHint(cli.Refusal(fmt.Sprintf("this host is set up as %s, but does not have its address %s", name, at.Addr())),
			fmt.Sprintf("if this host is a clone of %s, run forestall leave --force, and repeat this command; otherwise give it that address again", name))
	}
	if h.Address != "" || c.Address == "" {
		detector := setup.Host{Role: "agent", Address: h.Address, Config: agentConfig, Servers: slices.Clone(servers), Out: h.env.Err}
		if err := detector.ChooseAddress(ctx); err != nil {
			return cli.Usagef("%s", strings.Replace(err.Error(), "-address", "--address", 1))
		}
		h.Address = detector.Address
		if ip, err := netip.ParseAddr(h.Address); err == nil && !setup.IsLocal(ip) {
			return cli.Usagef("--address %s: no interface of this host has it; use one that ip address lists", h.Address)
		}
	}
	for _, f := range []struct{ flag, given, set string }{
		{"name", h.Name, cmp.Or(c.Node, c.ID)},
		{"address", h.Address, c.Address},
		{"environment", h.Environment, c.Environment},
		{"failure-domain", strings.Join(h.failureDomain, ","), strings.Join(c.FailureDomain, ",")},
	} {
		if f.given != "" && f.set != "" && f.given != f.set {
			return cli.Usagef("--%s %s: this host is already set up with %s; omit the flag, or run forestall leave first", f.flag, f.given, f.set)
		}
	}
	if len(h.failureDomain) > 0 && c.Node != "" && c.FailureDomain == nil {
		fmt.Fprintln(h.env.Err, "--failure-domain has no effect on a host that has joined; change it with forestall environment apply")
	}
	name, err := setup.DefaultName()
	h.Name, h.Address, h.Environment = cmp.Or(h.Name, c.Node, c.ID, name), cmp.Or(h.Address, c.Address), cmp.Or(h.Environment, c.Environment)
	if h.Cluster, h.Server = cmp.Or(h.Cluster, c.Cluster), c.ID != ""; len(c.FailureDomain) > 0 {
		h.failureDomain = c.FailureDomain
	}
	if invalid := forestall.CheckName("--name", h.Name); invalid != nil {
		return errors.Join(err, invalid)
	}
	return nil
}

func (h *host) progress(format string, args ...any) { fmt.Fprintf(h.env.Err, format+"\n", args...) }

// contexts returns the path of root's file of contexts.
func (h *host) contexts() string { return cmp.Or(client.ContextFile(h.env.Getenv), setup.RootContexts) }

// connect uses the login that the setup has stored, whatever the flags and environment variables select.
func (h *host) connect() (*client.Client, error) {
	login, err := client.LoadContext(client.Context{}, h.Cluster, func(name string) string {
		if name == "XDG_CONFIG_HOME" {
			return filepath.Dir(filepath.Dir(h.contexts()))
		}
		return ""
	})
	if err != nil {
		return nil, err
	}
	return h.env.Dial(login, nil)
}

// daemon runs a subcommand of the server or agent that is installed next to this program. It
// passes token in the environment, which keeps it out of the process list.
func daemon(ctx context.Context, role, token string, args ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, filepath.Join(filepath.Dir(self), "forestall-"+role), args...)
	cmd.Env = append(os.Environ(), "FORESTALL_JOIN_TOKEN="+token)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(os.Interrupt) }, 10*time.Second
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		_, message, _ := strings.Cut(stderr.String(), "forestall-"+role+": ")
		return fmt.Errorf("set up the %s: %s", role, cmp.Or(strings.TrimSpace(message), err.Error()))
	}
	return nil
}

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// start makes a unit run now and at boot, and notes whether that changes anything.
func (h *host) start(ctx context.Context, unit string) error {
	if systemctl(ctx, "is-active", unit) == nil && systemctl(ctx, "is-enabled", unit) == nil {
		return nil
	}
	h.Changed = true
	if err := systemctl(ctx, "enable", "--now", unit); err != nil {
		return fmt.Errorf("%w; see journalctl -u %s", err, unit)
	}
	return nil
}

// enrollAgent configures the agent without starting it. Beside a server, it gets the second gossip port.
func (h *host) enrollAgent(ctx context.Context, token string, servers []string) error {
	args := []string{"join", "-no-start", "-node", h.Name, "-address", h.Address, "-servers", strings.Join(servers, ",")}
	if h.Server && !setup.Exists(serverConfig) {
		args = append(args, "-gossip-port", fmt.Sprint(setup.GossipPort+1))
	}
	return daemon(ctx, "agent", token, args...)
}

// await repeats check until it returns nil or ctx ends. The error is then the last one of check.
func await(ctx context.Context, check func(context.Context) error) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	var last error
	for {
		call, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := check(call)
		cancel()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return errors.New("interrupted")
			}
			return cmp.Or(last, err)
		case <-tick.C:
		}
	}
}
