package create

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/internal/spec/discovered"
)

func serviceCommand(env *cli.Env) *cobra.Command {
	j := &job{env: env, request: &forestallpb.ProposeGroupRequest{Create: discovered.Service, Env: map[string]string{}}}
	var variables []string
	c := &cobra.Command{
		Use: "service NAME --image IMAGE", Short: "Run a container image with automatic failover", Args: cobra.ExactArgs(1),
		Long: "Finds the hosts that have Docker or Podman, and runs the image with a standby and a router. One host pulls the image\n" +
			"first, even with --dry-run, to read its port and digest.\n\n" + sharedHelp,
		Example: "  forestall create service shop --image registry.example.com/shop:1.3 --health-path /healthz",
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, pair := range variables {
				name, value, found := strings.Cut(pair, "=")
				if !found {
					return cli.Usagef("--env %s: use NAME=VALUE", pair)
				}
				j.request.Env[name] = value
			}
			j.request.Id = args[0]
			return j.run(cmd.Context())
		},
	}
	j.addFlags(c, "port inside the container (default: the one that the image exposes)")
	f := c.Flags()
	f.Lookup("copies").Usage = "number of instances, including the standbys (default 2)"
	f.StringVar(&j.request.Image, "image", "", "container image, such as registry.example.com/shop:1.3")
	f.StringArrayVar(&variables, "env", nil, "environment variable as `NAME=VALUE`; repeatable")
	f.StringVar(&j.request.HealthPath, "health-path", "", "HTTP `PATH` that succeeds while the service works; with multi, it also enables HTTP routing")
	f.StringVar(&j.request.WriterPolicy, "writer-policy", "", "single if only one instance may run, or multi (default multi)")
	return c
}
