//go:build linux

// Package demo implements `forestall demo`. On a temporary local cluster, it shows a predicted
// move and a failover of one service, beside an unprotected twin. Package dev has the
// configurable scenarios.
package demo

import (
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// Command returns the "forestall demo" command.
func Command(env *cli.Env) *cobra.Command {
	var peak bool
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show a predicted move and a failover on a temporary local cluster",
		Long: "Runs a web service and an unprotected twin on loopback, for about 90 s. Both leak memory, and then a host is lost.\n" +
			"The exit code is 0 if the service moved before the twin crashed, without a failed request, and then survived the loss.\n" +
			"It needs no root. `forestall dev` has more scenarios.",
		Example: "  forestall demo\n  forestall demo --peak",
		RunE: func(cmd *cobra.Command, _ []string) error {
			steps := env.Out
			if env.Output != "table" {
				steps = env.Err
			}
			scenario := (*demo).faults
			if peak {
				scenario = (*demo).peak
			}
			r, err := run(cmd.Context(), steps, scenario)
			if err != nil {
				return err
			}
			return env.ShowValue(r, r.draw)
		},
	}
	cmd.Flags().BoolVar(&peak, "peak", false, "instead, show the service being scaled before a peak of its load (4 minutes)")
	return cmd
}

// result is what the clients of both groups observed.
type result struct {
	// LeadTime is the time from the end of the move to the twin's last response.
	LeadTime float64 `json:"lead_time_seconds"`
	// Failover is the time from the loss of the host to the next response.
	Failover  float64 `json:"failover_seconds"`
	Protected phases  `json:"protected"`
	Twin      phases  `json:"twin"`
}

// phases counts one group's requests before and after the loss of the host.
type phases struct {
	Leak     tally `json:"leak"`
	HostLoss tally `json:"host_loss"`
}

func (r result) draw(w io.Writer) {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintf(t, "\n\t%s (protected)\t%s (unprotected)\n", protectedGroup, twinGroup)
	fmt.Fprintf(t, "Memory leak\tmoved %.0f s before the crash\tcrashed\n", r.LeadTime)
	fmt.Fprintf(t, "  failed requests\t%s\t%s\n", r.Protected.Leak, r.Twin.Leak)
	fmt.Fprintf(t, "Lost host\tfailed over in %.1f s\tstill down\n", r.Failover)
	fmt.Fprintf(t, "  failed requests\t%s\t%s\n", r.Protected.HostLoss, r.Twin.HostLoss)
	_ = t.Flush()
}
