package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func adoptCommand(env *cli.Env) *cobra.Command {
	q := &forestallpb.ListWorkloadsRequest{Driver: "libvirt", Libvirt: &forestallpb.LibvirtDiscovery{}}
	cmd := &cobra.Command{
		Use: "adopt NODE", Short: "Create a group for each running VM of a hypervisor", Args: cobra.ExactArgs(1),
		Long: "Adopts the node's running libvirt domains without restarting them, and gives the reason for each domain that it skips.\n" +
			"It is safe to repeat. With --dry-run, it prints the specs, which you can edit and pass to forestall group apply.",
		Example: "  forestall node adopt hv1 --autonomy auto\n  forestall node adopt hv1 --storage shared --dry-run",
	}
	dry := cmd.Flags().Bool("dry-run", false, "print the specs without changing anything")
	cmd.Flags().StringVar(&q.Autonomy, "autonomy", "", "policy.autonomy of the groups: recommend (default), approve or auto")
	cmd.Flags().StringVar(&q.Libvirt.Storage, "storage", "", "shared or local; default: derived from each domain's disks")
	cmd.Flags().Int32Var(&q.Libvirt.Port, "port", 0, "guest port to probe; default: the first of 22, 3389, 443 and 80 that is open")
	cmd.Flags().StringVar(&q.Libvirt.Uri, "uri", "", "address of the node's libvirt daemon; default: qemu:///system")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q.Node = args[0]
		var found *forestallpb.ListWorkloadsResponse
		if err := env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) (err error) {
			found, err = c.Discovery.ListWorkloads(ctx, q)
			return err
		}); err != nil {
			return err
		}
		if len(found.GetWorkloads()) == 0 {
			fmt.Fprintf(env.Err, "%s has no libvirt domains\n", q.GetNode())
		}
		if *dry {
			return env.Show(found, func(w io.Writer) { drawSpecs(w, env.Err, found) })
		}
		failed := adoptAll(cmd.Context(), env, found)
		return errors.Join(env.Show(found, func(w io.Writer) { drawAdopted(w, found) }), failed)
	}
	return cmd
}

// adoptAll applies the specs. It marks one that is rejected as skipped, continues, and returns the
// first error.
func adoptAll(ctx context.Context, env *cli.Env, found *forestallpb.ListWorkloadsResponse) (first error) {
	for _, w := range found.GetWorkloads() {
		if w.GetSpec() == nil {
			continue
		}
		if err := env.Call(ctx, func(ctx context.Context, c *client.Client) error {
			_, err := c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: w.GetSpec(), RequestId: rand.Text()})
			return err
		}); err != nil {
			w.Spec, w.Document, w.Skipped = nil, "", err.Error()
			first = cmp.Or(first, fmt.Errorf("adopt domain %q: %w", w.GetName(), err))
		}
	}
	return first
}

func drawSpecs(out, notes io.Writer, found *forestallpb.ListWorkloadsResponse) {
	for _, w := range found.GetWorkloads() {
		if w.GetSpec() != nil {
			fmt.Fprint(out, "---\n", w.GetDocument())
		} else {
			fmt.Fprintln(notes, format.EscapeControls("skipped "+w.GetName()+": "+w.GetSkipped(), ""))
		}
	}
}

func drawAdopted(out io.Writer, found *forestallpb.ListWorkloadsResponse) {
	var rows [][]string
	for _, w := range found.GetWorkloads() {
		result := "skipped: " + w.GetSkipped()
		if l := w.GetSpec().GetLibvirt(); l != nil {
			result = fmt.Sprintf("group created, with %s storage and port %d", l.GetStorage(), l.GetPort())
		}
		rows = append(rows, []string{w.GetName(), w.GetSpec().GetId(), result})
	}
	format.Table(out, "DOMAIN GROUP RESULT", rows)
}
