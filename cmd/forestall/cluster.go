package main

import (
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/internal/version"
)

func versionCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version of this command", Example: "  forestall version",
		RunE: func(*cobra.Command, []string) error {
			if env.Output == "table" {
				_, err := fmt.Fprintln(env.Out, version.String())
				return err
			}
			data, err := json.MarshalIndent(map[string]string{"version": version.String()}, "", "  ")
			if err != nil {
				return fmt.Errorf("write the version: %w", err)
			}
			if env.Output == "yaml" {
				return env.WriteYAML(data)
			}
			_, err = fmt.Fprintf(env.Out, "%s\n", data)
			return err
		},
	}
}
