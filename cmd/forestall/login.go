package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
)

// access is the answer of login.
type access struct {
	Cluster   string   `json:"cluster"`
	Name      string   `json:"name"`
	Access    string   `json:"access"`
	Addresses []string `json:"addresses"`
}

func (a *app) login() *cobra.Command {
	return &cobra.Command{
		Use:   "login FILE",
		Short: "Exchange a token from an admin for a client certificate",
		Long: "FILE contains the token; use - for standard input. The private key is generated locally and never sent. The certificate\n" +
			"becomes the current context in ~/.config/forestall/config.yaml. It is valid for 90 days and is renewed on use in the last 30.",
		Example: "  forestall --addr 10.0.0.1:7400 login ann.token",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			token, err := a.readFile(args[0])
			if err != nil {
				return usageError{err}
			}
			path := client.ContextFile(a.getenv)
			if path == "" {
				return usageError{errors.New("cannot store the certificate: set HOME or XDG_CONFIG_HOME")}
			}
			known, err := client.LoadContext(a.flags, a.context, a.getenv)
			if err != nil {
				return usageError{err}
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), a.timeout)
			defer cancel()
			id, own, err := client.Login(ctx, path, known.Addresses, string(bytes.TrimSpace(token)))
			if err != nil {
				return err
			}
			for _, name := range []string{client.EnvAddr, client.EnvCACert, client.EnvCert, client.EnvKey, client.EnvContext} {
				if a.getenv(name) != "" {
					fmt.Fprintf(a.err, "%s overrides the new context; unset it\n", name)
				}
			}
			return a.plain(access{Cluster: id.Cluster, Name: id.Name, Access: id.Access, Addresses: own.Addresses}, func(w io.Writer) {
				fmt.Fprintf(w, "logged in as %s to cluster %s with role %s\n", id.Name, id.Cluster, id.Access)
			})
		},
	}
}
