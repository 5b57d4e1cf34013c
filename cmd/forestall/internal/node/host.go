package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// HostCommand returns the "forestall host" command.
func HostCommand(env *cli.Env) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List the hosts that providers have created", Example: "  forestall host list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := c.Cost.GetCost(ctx, &forestallpb.GetCostRequest{})
				if err != nil {
					return err
				}
				for _, e := range r.GetEnvironments() {
					if e.GetProblem() != "" {
						fmt.Fprintln(env.Err, e.GetProblem())
					}
				}
				return env.Show(&forestallpb.GetCostResponse{Hosts: r.GetHosts()}, func(w io.Writer) { drawHosts(w, r.GetHosts()...) })
			})
		},
	}
	c := cli.Parent("host", "Create and destroy machines through an environment's provider", "  forestall host list", list, hostCreateCommand(env), hostDestroyCommand(env))
	c.Long = "A host is a machine that an environment's provider creates and bills. It is listed here from the request until it is\n" +
		"destroyed. Once its agent has joined, it is also a node of the same name. For the health and resources of any\n" +
		"machine, including those that you installed yourself, use forestall node."
	return c
}

func drawHosts(w io.Writer, hosts ...*forestallpb.ManagedHost) {
	var rows [][]string
	for _, h := range hosts {
		rows = append(rows, []string{
			h.GetId(), h.GetEnvironment(), h.GetSize() + format.If(h.GetSubnet() != "", "/"+h.GetSubnet()), h.GetState(), format.Age(h.GetSince()), fmt.Sprintf("%d/%d", h.GetUsed(), h.GetSlots()), format.Money(h.GetHourlyCost()), h.GetReason(),
		})
	}
	format.Table(w, "HOST ENVIRONMENT SIZE STATE FOR SLOTS COST/H REASON", rows)
}

func hostCreateCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create ENVIRONMENT", Short: "Request a host; it is destroyed again if it stays empty", Example: "  forestall host create west --size small", Args: cobra.ExactArgs(1),
	}
	q := &forestallpb.CreateHostRequest{}
	cmd.Flags().StringVar(&q.Size, "size", "", "name of the size; by default, the cheapest")
	cmd.Flags().StringVar(&q.Reason, "reason", "manual request", "reason to record in the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q.Environment, q.RequestId = args[0], rand.Text()
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Cost.CreateHost(ctx, q)
			if err != nil {
				return err
			}
			fmt.Fprintln(env.Err, "requested; forestall host list shows its progress")
			return env.Show(r, func(w io.Writer) { drawHosts(w, r.GetHost()) })
		})
	}
	return cmd
}

func hostDestroyCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "destroy NAME", Short: "Destroy a host that has no resources, including its disks", Example: "  forestall host destroy west-3f9a1c07be", Args: cobra.ExactArgs(1),
	}
	cmd.Long = "Destroy a host, including its disks. It must have no resources, or be unreachable and have only resources that can be replaced."
	q := &forestallpb.DestroyHostRequest{}
	cmd.Flags().BoolVar(&q.AcceptDataLoss, "accept-data-loss", false, "destroy the host even if it may hold data that Forestall no longer tracks")
	cmd.Flags().StringVar(&q.Reason, "reason", "manual request", "reason to record in the audit log")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q.Id, q.RequestId = args[0], rand.Text()
		if err := env.Confirm("destroy host " + args[0] + " and its disks"); err != nil {
			return err
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Cost.DestroyHost(ctx, q)
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { drawHosts(w, r.GetHost()) })
		})
	}
	return cmd
}
