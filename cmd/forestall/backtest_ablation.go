package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/analysis/backtest"
)

// backtestAblationCommand says what each part of the model is good for.
func backtestAblationCommand(env *cli.Env) *cobra.Command {
	var data string
	c := &cobra.Command{
		Use: "ablation --data DIR", Short: "Measure the contribution of each model component on labelled series",
		Long:    "Retrains on the labelled sets in DIR, each time without one component, and reports the loss: AUC-PR per series, or Brier\nskill for wear-out data. RANGE is the 95 % bootstrap interval. If it includes 0, the contribution is not significant.",
		Example: "  forestall backtest ablation --data recorded", Args: cobra.NoArgs,
	}
	c.Flags().StringVar(&data, "data", "", "directory of data sets, or one data set")
	c.RunE = func(*cobra.Command, []string) error {
		if data == "" {
			return cli.Usagef("--data: name the folder with the labelled series")
		}
		sets, err := backtest.Sets(data)
		if err != nil {
			return cli.Usage(err)
		}
		all, err := backtest.Ablate(sets, func(s string) { fmt.Fprintln(env.Err, s) })
		if err != nil {
			return err
		}
		return env.ShowValue(all, func(w io.Writer) {
			var rows [][]string
			for _, s := range all {
				sure := "no"
				if s.Low > 0 || s.High < 0 {
					sure = "yes"
				}
				rows = append(rows, []string{s.Set, s.Part, s.Measure, fmt.Sprintf("%.3f", s.Whole), fmt.Sprintf("%+.3f", s.Adds), fmt.Sprintf("%+.3f to %+.3f", s.Low, s.High), sure})
			}
			format.Table(w, "SET COMPONENT MEASURE FULL-MODEL GAIN RANGE SIGNIFICANT", rows)
		})
	}
	return c
}
