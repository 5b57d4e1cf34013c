// Command forestall is the command-line client of a Forestall cluster. It calls the
// public API and prints the responses. Its only local state is a file of connection
// contexts.
package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/internal/version"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, world{
		in: os.Stdin, out: os.Stdout, err: os.Stderr, getenv: os.Getenv, dial: dial,
		asks:  term.IsTerminal(int(os.Stdin.Fd())) && term.IsTerminal(int(os.Stderr.Fd())),
		draws: term.IsTerminal(int(os.Stdout.Fd())),
	}, os.Args[1:])
	stop()
	os.Exit(code)
}

// world is all that a verb touches outside the process.
type world struct {
	in       io.Reader
	out, err io.Writer // data; everything else
	getenv   func(string) string
	asks     bool // a person is there to answer
	draws    bool // out is a terminal
	dial     func(c client.Context, retried func(method string, err error)) (*client.Client, error)
}

func dial(c client.Context, retried func(string, error)) (*client.Client, error) {
	cfg, err := c.Config()
	if err != nil {
		return nil, usageError{err}
	}
	cfg.Retried = retried
	return client.Dial(cfg)
}

// app is the world with the flags that every verb has.
type app struct {
	world
	output  string
	timeout time.Duration
	yes     bool
	context string
	flags   client.Context
	limit   time.Duration  // of a wait, 0: none; --timeout where it is given
	fresh   string         // --consistency of reads
	own     client.Context // of the last connection
	losses  int            // of a watch, since it last heard something
	before  []string       // what a watch showed last, see show
	watches bool

	datacenter string // see inDatacenter
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, w world, args []string) int {
	a := &app{world: w}
	cmd := a.root()
	cmd.SetArgs(args)
	cmd.SetOut(w.out)
	cmd.SetErr(w.err)
	cmd.SetIn(w.in)
	called, err := cmd.ExecuteContextC(ctx)
	if err != nil {
		err = a.reached(err)
		report(w.err, called, err)
	}
	return exitCode(err)
}

// root is the tree of verbs.
func (a *app) root() *cobra.Command {
	cmd := &cobra.Command{
		Use:           "forestall",
		Short:         "Manage a Forestall cluster",
		Long:          "Forestall keeps services and databases available by moving them before their hosts fail, and by failing over\nwhen they do. Use this command to configure groups, inspect decisions and run manual operations.\n\nCommands that wait give up after 1m without a server, or after 5m without progress. The operation continues.\n\nExit codes: 0 success, 1 failure, 2 invalid usage, 3 not found, 4 refused by a safety check,\n5 timed out but still running, 6 no leader or no server reachable.",
		Example:       "  forestall status\n  forestall group apply -f shop.yaml\n  forestall explain shop",
		Version:       version.String(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	cmd.SetVersionTemplate("{{.Version}}\n")
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	f := cmd.PersistentFlags()
	f.StringVarP(&a.output, "output", "o", "table", "output format: table, json or yaml")
	f.DurationVar(&a.timeout, "timeout", 20*time.Second, "timeout per API call; if set, also the total time that a command waits, with or without progress")
	f.BoolVarP(&a.yes, "yes", "y", false, "skip the confirmation of disruptive or destructive actions")
	f.StringVar(&a.context, "context", "", "context to use from ~/.config/forestall/config.yaml (FORESTALL_CONTEXT)")
	f.StringVar(&a.datacenter, "datacenter", "", "federated datacenter to forward to, or all for lists (FORESTALL_DATACENTER)")
	f.StringSliceVar(&a.flags.Addresses, "addr", nil, "server addresses, as host:port (FORESTALL_ADDR)")
	f.StringVar(&a.flags.CACert, "cacert", "", "CA certificate, PEM file (FORESTALL_CACERT)")
	f.StringVar(&a.flags.Cert, "cert", "", "client certificate, PEM file (FORESTALL_CERT)")
	f.StringVar(&a.flags.Key, "key", "", "client private key, PEM file (FORESTALL_KEY)")
	cmd.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flag("timeout").Changed {
			a.limit = a.timeout
		}
		switch {
		case !slices.Contains([]string{"table", "json", "yaml"}, a.output):
			return usageError{fmt.Errorf("-o %s: use table, json or yaml", a.output)}
		case !slices.Contains([]string{"", "default", "linearizable", "stale"}, a.fresh):
			return usageError{fmt.Errorf("--consistency %s: use default, linearizable or stale", a.fresh)}
		case a.timeout <= 0:
			return usageError{fmt.Errorf("--timeout %s: use a positive duration, such as 20s", a.timeout)}
		}
		return a.inDatacenter(cmd)
	}
	addSection(cmd, "Status", a.status(), a.explain(), a.events(), a.forecast(), a.doctor(), a.ui())
	addSection(cmd, "Workload", a.group(), a.resource(), a.operation(), a.rollout(), a.approval())
	addSection(cmd, "Automation", a.automation(), a.pause(), a.maintenance(), a.killSwitch(), a.storm())
	addSection(cmd, "Infrastructure", a.environment(), a.node(), a.host(), a.server(), a.snapshot(), a.federation(), a.datacenters())
	addSection(cmd, "Access", a.login(), a.token(), a.security(), a.audit())
	addSection(cmd, "Planning", a.plan(), a.cost(), a.simulate(), a.backtest(), a.model(), a.preflight(), a.config())
	addSection(cmd, "Other", a.dev(), a.version(), completion())
	cmd.SetHelpCommandGroupID("Other")
	cmd.AddCommand(olderFormsTopic(cmd))
	cmd.CompletionOptions.DisableDefaultCmd = true // ours has an example
	strict(cmd)
	a.completeNames(cmd)
	return cmd
}

// addSection adds commands to root, under one heading of its help. The generator of the CLI
// reference and test/compat recognize a heading by the suffix "commands:".
func addSection(root *cobra.Command, name string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: name, Title: name + " commands:"})
	for _, c := range commands {
		c.GroupID = name
		root.AddCommand(c)
	}
}

// strict makes every wrong number of arguments and unknown verb a usage error.
func strict(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		strict(c)
	}
	if cmd.HasSubCommands() {
		cmd.Args = cobra.ArbitraryArgs
		itself := cmd.RunE // what it does without a verb
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) == 0 && itself != nil:
				return itself(cmd, args)
			case len(args) == 0:
				return cmd.Help()
			}
			cmd.SuggestionsMinimumDistance = 2
			hint := ""
			if s := cmp.Or(meant(cmd, args), strings.Join(cmd.SuggestionsFor(args[0]), " or ")); s != "" {
				hint = "; did you mean " + s + "?"
			}
			return usageError{fmt.Errorf("unknown command %q%s", args[0], hint)}
		}
		return
	}
	check := cmd.Args
	if check == nil {
		check = cobra.NoArgs
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if err := check(cmd, args); err != nil {
			return usageError{fmt.Errorf("%w; usage: %s", err, cmd.UseLine())}
		}
		return nil
	}
}

// meant is the command that args name in another order, such as switchover or
// get groups; empty when there is none.
func meant(root *cobra.Command, args []string) string {
	var paths []string
	for _, noun := range root.Commands() {
		named := len(args) > 1 && strings.TrimSuffix(args[1], "s") == noun.Name()
		for _, verb := range noun.Commands() {
			if named && (verb.Name() == args[0] || verb.Name() == "list" && args[0] == "get") {
				return documentedPath(verb)
			}
			if verb.Name() == args[0] {
				paths = append(paths, documentedPath(verb))
			}
		}
	}
	if len(paths) > 2 { // such as list
		return ""
	}
	return strings.Join(paths, " or ")
}

// reads gives verbs that only ask the choice of how fresh the answer must be.
func (a *app) reads(verbs ...*cobra.Command) {
	for _, c := range verbs {
		c.Flags().StringVar(&a.fresh, "consistency", "", "read consistency: default, linearizable, or stale (the local state of any server; works without a leader)")
	}
}

// noun is a parent of verbs.
func noun(name, short, example string, verbs ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: name, Short: short, Example: example}
	c.AddCommand(verbs...)
	return c
}

// call connects and runs fn with the deadline of one call.
func (a *app) call(ctx context.Context, fn func(context.Context, *client.Client) error) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close() //nolint:errcheck // nothing is left to lose
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if err := fn(ctx, c); err != nil {
		return err
	}
	if err := a.own.Renew(ctx, c); err != nil {
		fmt.Fprintf(a.err, "cannot renew your certificate: %v\n", err)
	}
	return nil
}

func (a *app) connect() (*client.Client, error) {
	c, err := client.LoadContext(a.flags, a.context, a.getenv)
	if err != nil {
		return nil, usageError{err}
	}
	a.own = c
	told := ""
	return a.dial(c, func(_ string, err error) {
		// One line for all attempts; a connection that fails is told at the end.
		if text := err.Error(); !silent(err) && text != told {
			told = text
			fmt.Fprintf(a.err, "retrying: %s\n", text)
		}
	})
}
