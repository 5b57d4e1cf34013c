// Package snapshot implements forestall snapshot. It decodes snapshot files with the server's state
// machine, to verify them without a cluster.
package snapshot

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/server/fsm"
)

// Command returns the "forestall snapshot" command.
func Command(env *cli.Env) *cobra.Command {
	return cli.Parent("snapshot", "Back up and restore the cluster state", "  forestall snapshot save monday.snapshot",
		saveCommand(env), inspectCommand(env), restoreCommand(env))
}

func saveCommand(env *cli.Env) *cobra.Command {
	var withKeys bool
	var config string
	c := &cobra.Command{
		Use: "save FILE", Short: "Save the cluster state to a file, without keys and tokens", Args: cobra.ExactArgs(1),
		Example: "  forestall snapshot save monday.snapshot\n  forestall snapshot save --with-keys monday.snapshot",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var keys []byte
			if withKeys {
				if keys, err = archiveKeys(config); err != nil {
					return cli.WithHint(fmt.Errorf("read the server's keys: %w", err), "run this as root on a server, or omit --with-keys")
				}
			} else if cmd.Flag("server-config").Changed {
				return cli.Usagef("--server-config requires --with-keys")
			}
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				stream, err := c.SaveSnapshot(ctx, &forestallpb.SaveSnapshotRequest{})
				var data []byte
				for err == nil {
					var m *forestallpb.SaveSnapshotResponse
					m, err = stream.Recv()
					data = append(data, m.GetData()...)
				}
				if !errors.Is(err, io.EOF) {
					return fmt.Errorf("save %s: %w", args[0], err)
				}
				m, err := verify(data)
				if err != nil {
					return fmt.Errorf("save %s: the received snapshot is invalid: %w", args[0], err)
				}
				if withKeys {
					if err := durable.WriteFile(args[0]+keysSuffix, keys, 0o600); err != nil {
						return fmt.Errorf("save %s: %w", args[0], err)
					}
				}
				if err := durable.WriteFile(args[0], data, 0o600); err != nil {
					return fmt.Errorf("save %s: %w", args[0], err)
				}
				return env.Show(m, func(w io.Writer) {
					fmt.Fprintf(w, "%s: %s at revision %d, %d bytes\n", args[0], format.Count(len(m.GetGroups()), "group"), m.GetIndex(), len(data))
					if withKeys {
						fmt.Fprintf(w, "%s: this server's configuration and keys; keep it secret\n", args[0]+keysSuffix)
					}
				})
			})
		},
	}
	c.Flags().BoolVar(&withKeys, "with-keys", false, "also save the local server's configuration and keys, as FILE"+keysSuffix)
	c.Flags().StringVar(&config, "server-config", "/etc/forestall/server.yaml", "with --with-keys: the server's configuration `FILE`")
	return c
}

// verify checks the content of a snapshot file against its checksum, and returns a summary.
func verify(data []byte) (*forestallpb.Snapshot, error) {
	b, err := fsm.ReadBackup(bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	return convert.Message(b.Describe(), &forestallpb.Snapshot{})
}

func inspectCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use: "inspect FILE", Short: "Verify a snapshot file and show its contents, without a cluster", Example: "  forestall snapshot inspect monday.snapshot -o json", Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			data, err := os.ReadFile(args[0])
			if err != nil {
				return err
			}
			m, err := verify(data)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			return env.Show(m, func(w io.Writer) { drawSnapshot(w, m) })
		},
	}
}

func drawSnapshot(w io.Writer, m *forestallpb.Snapshot) {
	format.Facts(w, "cluster", m.GetCluster(), "saved", format.Timestamp(m.GetAt())+" by "+m.GetServer()+" "+m.GetVersion(), "revision", format.Number(m.GetIndex()), "term", format.Number(m.GetTerm()),
		"environments", format.Number(m.GetEnvironments()), "nodes", format.Number(m.GetNodes()), "groups", format.Number(len(m.GetGroups())), "resources", format.Number(m.GetResources()), "holds", format.Number(m.GetHolds()))
	if len(m.GetGroups()) == 0 {
		return
	}
	fmt.Fprintln(w)
	var rows [][]string
	for _, g := range m.GetGroups() {
		rows = append(rows, []string{g.GetId(), format.Number(g.GetEpoch()), format.Number(g.GetResources()), strings.Join(g.GetCarriers(), ", ")})
	}
	format.Table(w, "GROUP EPOCH RESOURCES ACTIVE", rows)
}

func restoreCommand(env *cli.Env) *cobra.Command {
	var reason string
	var dry bool
	c := &cobra.Command{
		Use: "restore FILE", Short: "Restore a snapshot into a new or running cluster; workloads keep running", Example: "  forestall snapshot restore monday.snapshot --dry-run\n  forestall snapshot restore monday.snapshot --reason \"all servers lost\"", Args: cobra.ExactArgs(1),
	}
	c.Flags().StringVar(&reason, "reason", "manual request", "reason to record in the audit log")
	c.Flags().BoolVar(&dry, "dry-run", false, "validate the request without changing anything")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		data, err := os.ReadFile(args[0])
		if err != nil {
			return err
		}
		if _, err := verify(data); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		c, err := env.Connect()
		if err != nil {
			return err
		}
		defer c.Close()
		r := &forestallpb.RestoreSnapshotRequest{Id: rand.Text(), Reason: reason, ValidateOnly: true, RequestId: rand.Text()}
		sum := sha256.Sum256(data)
		r.Sha256 = sum[:]
		for part := range slices.Chunk(data, fsm.MaxPartBytes) {
			if err := env.WithTimeout(cmd.Context(), func(ctx context.Context) error {
				_, err := c.StageSnapshot(ctx, &forestallpb.StageSnapshotRequest{Id: r.GetId(), Part: r.GetParts(), Data: part, RequestId: rand.Text()})
				return err
			}); err != nil {
				return fmt.Errorf("send %s: %w", args[0], err)
			}
			r.Parts++
		}
		var response *forestallpb.RestoreSnapshotResponse
		restore := func() error {
			return env.WithTimeout(cmd.Context(), func(ctx context.Context) (err error) {
				response, err = c.RestoreSnapshot(ctx, r)
				return err
			})
		}
		if err := restore(); err != nil {
			return err
		}
		draw := func(w io.Writer) {
			for _, change := range response.GetChanges() {
				fmt.Fprintln(w, change)
			}
		}
		if dry {
			return env.Show(response, draw)
		}
		if env.Interactive && !env.Yes {
			draw(env.Err)
		}
		if err := env.Confirm("restore " + args[0] + ", saved " + format.Timestamp(response.GetSnapshot().GetAt())); err != nil {
			return err
		}
		r.ValidateOnly = false
		if err := restore(); err != nil {
			return err
		}
		return env.Show(response, draw)
	}
	return c
}
