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
	code := run(ctx, System{
		In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Getenv: os.Getenv, Dial: dial,
		Interactive:   term.IsTerminal(int(os.Stdin.Fd())) && term.IsTerminal(int(os.Stderr.Fd())),
		OutIsTerminal: term.IsTerminal(int(os.Stdout.Fd())),
	}, os.Args[1:])
	stop()
	os.Exit(code)
}

// world is all that a verb touches outside the process.
type System struct {
	In            io.Reader
	Out, Err      io.Writer // data; everything else
	Getenv        func(string) string
	Interactive   bool // a person is there to answer
	OutIsTerminal bool // out is a terminal
	Dial          func(c client.Context, retried func(method string, err error)) (*client.Client, error)
}

func dial(c client.Context, retried func(string, error)) (*client.Client, error) {
	cfg, err := c.Config()
	if err != nil {
		return nil, asUsage(err)
	}
	cfg.Retried = retried
	return client.Dial(cfg)
}

// app is the world with the flags that every verb has.
type app struct {
	System
	Output          string
	Timeout         time.Duration
	Yes             bool
	contextName     string
	connectionFlags client.Context
	WaitLimit       time.Duration  // of a wait, 0: none; --timeout where it is given
	Consistency     string         // --consistency of reads
	connected       client.Context // of the last connection
	losses          int            // of a watch, since it last heard something
	lastLines       []string       // what a watch showed last, see show
	watching        bool

	datacenter string // see inDatacenter
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, w System, args []string) int {
	env := &app{System: w}
	return env.Execute(ctx, rootCommand(env), args)
}

// Execute runs a command line, reports its error if there is one, and returns the exit code.
func (env *app) Execute(ctx context.Context, root *cobra.Command, args []string) int {
	root.SetArgs(args)
	root.SetOut(env.Out)
	root.SetErr(env.Err)
	root.SetIn(env.In)
	called, err := root.ExecuteContextC(ctx)
	if err != nil {
		err = env.describeTransportError(err)
		report(env.Err, called, err)
	}
	return exitCode(err)
}

// AddGlobalFlags adds the flags that every command accepts to root, and validates them before a
// command runs.
func (env *app) AddGlobalFlags(root *cobra.Command) {
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return asUsage(err) })
	f := root.PersistentFlags()
	f.StringVarP(&env.Output, "output", "o", "table", "output format: table, json or yaml")
	f.DurationVar(&env.Timeout, "timeout", 20*time.Second, "timeout per API call; if set, also the total time that a command waits, with or without progress")
	f.BoolVarP(&env.Yes, "yes", "y", false, "skip the confirmation of disruptive or destructive actions")
	f.StringVar(&env.contextName, "context", "", "context to use from ~/.config/forestall/config.yaml (FORESTALL_CONTEXT)")
	f.StringVar(&env.datacenter, "datacenter", "", "federated datacenter to forward to, or all for lists (FORESTALL_DATACENTER)")
	f.StringSliceVar(&env.connectionFlags.Addresses, "addr", nil, "server addresses, as host:port (FORESTALL_ADDR)")
	f.StringVar(&env.connectionFlags.CACert, "cacert", "", "CA certificate, PEM file (FORESTALL_CACERT)")
	f.StringVar(&env.connectionFlags.Cert, "cert", "", "client certificate, PEM file (FORESTALL_CERT)")
	f.StringVar(&env.connectionFlags.Key, "key", "", "client private key, PEM file (FORESTALL_KEY)")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flag("timeout").Changed {
			env.WaitLimit = env.Timeout
		}
		switch {
		case !slices.Contains([]string{"table", "json", "yaml"}, env.Output):
			return usagef("-o %s: use table, json or yaml", env.Output)
		case !slices.Contains([]string{"", "default", "linearizable", "stale"}, env.Consistency):
			return usagef("--consistency %s: use default, linearizable or stale", env.Consistency)
		case env.Timeout <= 0:
			return usagef("--timeout %s: use a positive duration, such as 20s", env.Timeout)
		}
		return env.applyDatacenterFlag(cmd)
	}
}

// LoadContext returns the connection settings from the flags, the environment and the context file.
func (env *app) LoadContext() (client.Context, error) {
	return client.LoadContext(env.connectionFlags, env.contextName, env.Getenv)
}

// rootCommand is the tree of verbs.
func rootCommand(env *app) *cobra.Command {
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
	env.AddGlobalFlags(cmd)
	addSection(cmd, "Status", statusCommand(env), explainCommand(env), eventsCommand(env), forecastCommand(env), doctorCommand(env), uiCommand(env))
	addSection(cmd, "Workload", groupCommand(env), resourceCommand(env), operationCommand(env), rolloutCommand(env), approvalCommand(env))
	addSection(cmd, "Automation", automationCommand(env), pauseCommand(env), maintenanceCommand(env), killSwitchCommand(env), stormCommand(env))
	addSection(cmd, "Infrastructure", environmentCommand(env), nodeCommand(env), hostCommand(env), serverCommand(env), snapshotCommand(env), federationCommand(env), datacentersCommand(env))
	addSection(cmd, "Access", loginCommand(env), tokenCommand(env), securityCommand(env), auditCommand(env))
	addSection(cmd, "Planning", planCommand(env), costCommand(env), simulateCommand(env), backtestCommand(env), modelCommand(env), preflightCommand(env), configCommand(env))
	addSection(cmd, "Other", devCommand(env), versionCommand(env), completion())
	cmd.SetHelpCommandGroupID("Other")
	cmd.AddCommand(olderFormsTopic(cmd))
	cmd.CompletionOptions.DisableDefaultCmd = true // ours has an example
	strict(cmd)
	completeNames(env, cmd)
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
			return usagef("unknown command %q%s", args[0], hint)
		}
		return
	}
	check := cmd.Args
	if check == nil {
		check = cobra.NoArgs
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if err := check(cmd, args); err != nil {
			return usagef("%w; usage: %s", err, cmd.UseLine())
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

// AddConsistencyFlag gives verbs that only ask the choice of how fresh the answer must be.
func (env *app) AddConsistencyFlag(verbs ...*cobra.Command) {
	for _, c := range verbs {
		c.Flags().StringVar(&env.Consistency, "consistency", "", "read consistency: default, linearizable, or stale (the local state of any server; works without a leader)")
	}
}

// noun is a parent of verbs.
func noun(name, short, example string, verbs ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: name, Short: short, Example: example}
	c.AddCommand(verbs...)
	return c
}

// Call connects and runs fn with the deadline of one call.
func (env *app) Call(ctx context.Context, fn func(context.Context, *client.Client) error) error {
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, env.Timeout)
	defer cancel()
	if err := fn(ctx, c); err != nil {
		return err
	}
	if err := env.connected.Renew(ctx, c); err != nil {
		fmt.Fprintf(env.Err, "cannot renew your certificate: %v\n", err)
	}
	return nil
}

func (env *app) Connect() (*client.Client, error) {
	c, err := env.LoadContext()
	if err != nil {
		return nil, asUsage(err)
	}
	env.connected = c
	told := ""
	return env.Dial(c, func(_ string, err error) {
		// One line for all attempts; a connection that fails is told at the end.
		if text := err.Error(); !silent(err) && text != told {
			told = text
			fmt.Fprintf(env.Err, "retrying: %s\n", text)
		}
	})
}
