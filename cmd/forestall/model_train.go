package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func modelTrainCommand(env *cli.Env) *cobra.Command {
	var why, out string
	var dry bool
	c := &cobra.Command{
		Use: "train", Short: "Train a scoring model on this cluster's predictions and outcomes", Args: cobra.NoArgs,
		Example: "  forestall model train --reason 'too many false positives' --out ours.json",
		Long:    "The model learns how reliable each signal is for each workload. It runs in shadow mode, and affects no decision\nuntil you promote it.",
	}
	c.Flags().StringVar(&why, "reason", "manual request", "reason to record in the audit log")
	c.Flags().StringVar(&out, "out", "", "also write the model to this file, for backtest --scorer or for model add in another cluster")
	c.Flags().BoolVar(&dry, "dry-run", false, "train the model without adding it")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Scoring.TrainModel(ctx, &forestallpb.TrainModelRequest{Reason: why, ValidateOnly: dry, RequestId: rand.Text()})
			if err != nil {
				return err
			}
			if err := showModel(env, r.GetModel(), dry); err != nil || out == "" {
				return err
			}
			if err := os.WriteFile(out, r.GetModel().GetParameters(), 0o644); err != nil {
				return fmt.Errorf("--out: %w", err)
			}
			return nil
		})
	}
	return c
}

func modelUseCommand(env *cli.Env) *cobra.Command {
	return modelStandCommand(env, "use", "Select the model that computes the Failure Score, without checking its precision",
		"MODEL is baseline/1 or a trained/ model from forestall model list. All other models go into shadow mode.\nUnlike forestall model promote, this needs no record of predictions in the cluster and is never reverted automatically.",
		"upgrade completed", func(ctx context.Context, c *client.Client, version, reason string, dry bool) (*forestallpb.Model, error) {
			r, err := c.Scoring.UseModel(ctx, &forestallpb.UseModelRequest{Version: version, Reason: reason, ValidateOnly: dry, RequestId: rand.Text()})
			return r.GetModel(), err
		})
}
