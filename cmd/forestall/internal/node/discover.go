package node

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// DiscoverCommand returns the command that lists the workloads on the nodes, with their specs.
func DiscoverCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "discover [NODE...]", Short: "Find running databases, services and VMs, and print specs that observe them", Args: cobra.ArbitraryArgs,
		Long: "Lists the PostgreSQL, MySQL, MariaDB and Redis servers, listening systemd units and libvirt domains on the given nodes, or on all.\n" +
			"It changes nothing. The output is a file for forestall group apply, whose groups have autonomy observe.",
		Example: "  forestall discover\n  forestall discover web-1 web-2 > groups.yaml",
		RunE: func(cmd *cobra.Command, nodes []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				found, err := c.Discovery.DiscoverWorkloads(ctx, &forestallpb.DiscoverWorkloadsRequest{Nodes: nodes})
				if err != nil {
					return err
				}
				err = env.Show(found, func(w io.Writer) { drawDiscovered(w, found.GetWorkloads()) })
				for _, warning := range found.GetWarnings() {
					fmt.Fprintln(env.Err, "warning:", format.EscapeControls(warning, ""))
				}
				return err
			})
		},
	}
}

// drawDiscovered prints everything but the specs as YAML comments.
func drawDiscovered(out io.Writer, workloads []*forestallpb.Workload) {
	comment := func(text string) { fmt.Fprintln(out, "#", format.EscapeControls(text, "")) }
	if len(workloads) == 0 {
		comment("No database server, listening systemd unit or libvirt domain was found.")
		return
	}
	var rows [][]string
	var ready []*forestallpb.Workload
	for _, w := range workloads {
		group := "skipped: " + w.GetSkipped()
		if w.GetSpec() != nil {
			group, ready = w.GetSpec().GetId(), append(ready, w)
		}
		rows = append(rows, []string{w.GetType(), w.GetName(), strings.Join(w.GetNodes(), ","), group})
	}
	var table strings.Builder
	format.Table(&table, "TYPE NAME NODES GROUP", rows)
	for line := range strings.Lines(table.String()) {
		fmt.Fprint(out, "# ", line)
	}
	if len(ready) > 0 {
		fmt.Fprintln(out, "#\n# Nothing was changed. To observe these workloads, save this output and run: forestall group apply -f FILE")
	}
	for _, w := range ready {
		fmt.Fprintln(out, "---")
		for _, note := range w.GetNotes() {
			comment(note)
		}
		fmt.Fprint(out, w.GetDocument())
	}
}
