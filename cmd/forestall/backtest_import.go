package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/sim/backtest"
)

// backtestImport makes a set of what a Prometheus has seen.
func (a *app) backtestImport() *cobra.Command {
	var r backtest.Recording
	var data string
	var last time.Duration
	c := &cobra.Command{
		Use: "import --from URL|DIR --match SELECTOR --data DIR", Short: "Import a backtest data set from Prometheus",
		Long: "Reads from the Prometheus HTTP API, or from a data directory with promtool, and writes one series per value of the --by\nlabel. Counters become rates. Add your incidents to the set's labels.json as \"windows\": [[FROM, TO], ...] in Unix seconds.\nOtherwise every move in a backtest counts as a false positive.",
		Example: "  forestall backtest import --from http://127.0.0.1:9090 --match '{job=\"node\",__name__=~\"node_load1|node_memory_MemAvailable_bytes\"}' --data recorded/nodes\n" +
			"  forestall backtest import --from /var/lib/prometheus/metrics2 --match '{job=\"node\"}' --last 168h --data recorded/nodes",
		Args: cobra.NoArgs,
	}
	f := c.Flags()
	f.StringVar(&r.From, "from", "", "URL of a Prometheus server, or its data directory")
	f.StringArrayVar(&r.Match, "match", nil, "series selector; repeatable")
	f.StringVar(&r.By, "by", "instance", "label that identifies a resource")
	f.StringVar(&r.Type, "type", "vm", "resource kind: vm, service, database or network")
	f.DurationVar(&last, "last", 30*24*time.Hour, "length of the history to import")
	f.DurationVar(&r.Step, "step", time.Minute, "time between rows")
	f.DurationVar(&r.Horizon, "horizon", 10*time.Minute, "prediction horizon")
	f.StringVar(&data, "data", "", "output directory to create")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if data == "" {
			return usageError{errors.New("--data: name the output directory")}
		}
		r.Until = time.Now().UTC().Truncate(r.Step)
		r.Since = r.Until.Add(-last)
		if err := r.Check(); err != nil {
			return usageError{fmt.Errorf("--%w", err)}
		}
		n, err := r.Write(cmd.Context(), data)
		if err != nil {
			return err
		}
		return a.plain(map[string]any{"set": data, "series": n}, func(w io.Writer) {
			fmt.Fprintf(w, "%s has %d series; add your incidents to its labels.json\n", data, n)
		})
	}
	return c
}
