package security

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// loginResult is the output of login.
type loginResult struct {
	Cluster   string   `json:"cluster"`
	Name      string   `json:"name"`
	Access    string   `json:"access"`
	Addresses []string `json:"addresses"`
}

// LoginCommand returns the "forestall login" command.
func LoginCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "login [FILE]",
		Short: "Log in with a token from an admin, or through single sign-on",
		Long: "FILE contains the token; use - for standard input. The private key is generated locally and never sent. The certificate\n" +
			"becomes the current context in ~/.config/forestall/config.yaml. It is valid for 90 days and is renewed on use in the last 30.\n\n" +
			"With --oidc, you sign in through a browser instead, and get a session that lasts 12 hours.",
		Example: "  forestall --addr 10.0.0.1:7400 login ann.token\n  forestall --addr 10.0.0.1:7400 --cacert ca.crt login --oidc",
		Args:    cobra.MaximumNArgs(1),
	}
	oidc := cmd.Flags().Bool("oidc", false, "sign in through the cluster's OpenID Connect issuer")
	port := cmd.Flags().Uint16("callback-port", 7450, "loopback port that receives the issuer's redirect")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *oidc == (len(args) == 1) {
			return cli.Usagef("give either a token FILE or --oidc")
		}
		path := client.ContextFile(env.Getenv)
		if path == "" {
			return cli.Usagef("cannot store the certificate: set HOME or XDG_CONFIG_HOME")
		}
		known, err := env.LoadContext()
		if err != nil {
			return cli.Usage(err)
		}
		var got loginResult
		if *oidc {
			got, err = loginOIDC(cmd.Context(), env, path, known, *port)
		} else {
			got, err = loginToken(cmd.Context(), env, path, known, args[0])
		}
		if err != nil {
			return err
		}
		for _, name := range []string{client.EnvAddr, client.EnvCACert, client.EnvCert, client.EnvKey, client.EnvContext} {
			if env.Getenv(name) != "" {
				fmt.Fprintf(env.Err, "%s overrides the new context; unset it\n", name)
			}
		}
		return env.ShowValue(got, func(w io.Writer) {
			fmt.Fprintf(w, "logged in as %s to cluster %s with role %s\n", got.Name, got.Cluster, got.Access)
		})
	}
	return cmd
}

func loginToken(ctx context.Context, env *cli.Env, path string, known client.Context, file string) (loginResult, error) {
	token, err := env.ReadFile(file)
	if err != nil {
		return loginResult{}, cli.Usage(err)
	}
	ctx, cancel := context.WithTimeout(ctx, env.Timeout)
	defer cancel()
	id, own, err := client.Login(ctx, path, known.Addresses, string(bytes.TrimSpace(token)))
	return loginResult{Cluster: id.Cluster, Name: id.Name, Access: id.Access, Addresses: own.Addresses}, err
}
