package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/internal/db/binlog"
)

// adopted describes a server that Forestall did not create. Its files stay where they are, and the resource's
// data directory is a link.
type adopted struct {
	paths
	OptionFiles []string `json:"option_files"`
	GroupSuffix string   `json:"group_suffix,omitempty"`
	Options     string   `json:"options,omitempty"` // its command line and persisted variables, as lines of an option file
	ErrorLog    string   `json:"error_log,omitempty"`
	Indexes     []string `json:"indexes,omitempty"` // of its binary and relay logs
	Unit        string   `json:"unit,omitempty"`    // the systemd unit that ran it
	// Displaced holds the values that the driver's variables had before the adoption.
	Displaced map[string]string `json:"displaced,omitempty"`
	Replica   bool              `json:"replica,omitempty"` // it was adopted as a standby
	// Replaceable is true if a new copy can take the place of the data directory, and Copied once one has.
	Replaceable bool `json:"replaceable,omitempty"`
	Copied      bool `json:"copied,omitempty"`
}

func (ad *adopted) lastOptionFile() string { return ad.OptionFiles[len(ad.OptionFiles)-1] }

func (ad *adopted) hasWriteBlock() bool {
	content, _, _ := adoption.ReadFile(ad.lastOptionFile())
	return strings.HasSuffix(content, writeBlock)
}

func (ad *adopted) endOptionFile(ending string) error {
	return adoption.ReplaceBlock(ad.lastOptionFile(), writeBlock, ending)
}

func (s *server) listedReplica() *forestall.AdoptSpec {
	for _, replica := range s.ref.Spec.Capabilities().AdoptReplicas {
		if replica.Node == s.ref.Node {
			return &replica
		}
	}
	return nil
}

// adoptionTarget returns the server that a resource without data should adopt, or nil. A listed replica that no
// longer runs is replaced with a copy.
func (s *server) adoptionTarget() *forestall.AdoptSpec {
	switch replica := s.listedReplica(); {
	case s.r.OwnData:
	case s.ref.Source == "":
		return s.ref.Spec.Capabilities().Adopt
	case replica != nil:
		if _, err := findServer(replica.DataDir); err == nil {
			return replica
		}
	}
	return nil
}

// adopt takes over a running primary, or with ref.Source a running replica. It changes nothing unless all checks pass.
func (s *server) adopt(ctx context.Context, target forestall.AdoptSpec) error {
	if s.r.Adopted == nil {
		if err := s.claim(ctx, target); err != nil {
			return err
		}
	}
	ad := s.r.Adopted
	if err := os.Symlink(ad.Data, s.dir.Data()); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := cmp.Or(dbserver.SyncDir(s.dir.String()), ad.endOptionFile(writeBlock), standalone.Reclaim(ctx, ad.Unit, "KillSignal=SIGKILL")); err != nil {
		return err
	}
	s.watch.Announce(s.ref.Resource)
	usable := func(context.Context) error { return s.change(func(r *record) { r.Usable = true }) }
	if !ad.Replica {
		return s.asAdministrator(ctx, s.installRequiredPlugins, s.createSchema, s.createAccounts, s.captureOptions, s.dropUnlogged, s.captureConfig, usable)
	}
	if err := s.asAdministrator(ctx, s.installRequiredPlugins, s.sql(schema...), s.createAccounts, usable); err != nil {
		return err
	}
	return s.follow(false)(ctx)
}

// claim checks the server and records it.
func (s *server) claim(ctx context.Context, target forestall.AdoptSpec) error {
	in, err := inspect(ctx, Wanted{Spec: s.spec, DataDir: target.DataDir, Port: target.Port, Replica: s.ref.Source != "", Host: s.ref.Host})
	if err != nil {
		return err
	}
	if in.Replica && in.variables != nil {
		src, err := s.querySource(ctx, s.ref.Source)
		if err != nil {
			return err
		}
		in.checkHistory(ctx, src)
	}
	var blocking []string
	for _, f := range in.findings {
		if f.Blocks {
			blocking = append(blocking, fmt.Sprintf("%s: %s (%s): %s", f.Check, f.Found, f.Needs, f.Remedy))
		}
	}
	if len(blocking) > 0 {
		return fmt.Errorf("adoption is blocked: %s: %w", strings.Join(blocking, "; "), forestall.ErrRefused)
	}
	in.found.Unit = standalone.UnitOf(ctx, in.process.PID)
	return s.change(func(r *record) {
		if r.Adopted, r.Port, r.ServerID = &in.found, target.Port, uint32(in.variables.Int("server_id")); !in.Replica {
			r.Activated, r.Handover = (&process{Proc: in.process}).identity(), in.variables.On("rpl_semi_sync_source_enabled")
		}
	})
}

func (s *server) captureOptions(ctx context.Context) error {
	variables, err := s.changedVariables(ctx, false)
	options := maps.Clone(variables)
	if err == nil && !s.r.MariaDB { // RESET PERSIST must be able to withdraw these
		var persisted map[string]string
		persisted, err = s.pairs(ctx, persistedQuery)
		for name := range persisted {
			delete(options, name)
		}
	}
	config := sharedConfig{Options: options, Variables: variables, DeferFlush: s.r.Adopted.Displaced[relayFlush] != flushEachEvent.value}
	return cmp.Or(err, s.change(func(r *record) { r.Shared = config }))
}

// anyReplica stands for every standby in memberAccount.
const anyReplica forestall.ResourceID = "*"

// handOver lets all standbys acknowledge the commits of an adopted semi-synchronous primary, until the group has a
// synchronous standby set.
func (s *server) handOver(ctx context.Context) error {
	if !s.r.Handover {
		return nil
	}
	return s.createReplicationAccount(ctx, memberAccount(anyReplica, s.r.History))
}

// vacateAdopted moves the data and logs of a stopped adopted server aside. It removes only a copy that the driver made.
func (s *server) vacateAdopted(keep bool) error {
	ad, keep := *s.r.Adopted, keep || !s.r.Adopted.Copied
	suffix := ".before-" + time.Now().UTC().Format("20060102T150405")
	vacate := func(path string) error {
		if _, err := os.Lstat(path); !keep || errors.Is(err, fs.ErrNotExist) {
			return os.RemoveAll(path)
		}
		return os.Rename(path, path+suffix)
	}
	if err := vacate(ad.Data); err != nil {
		return err
	}
	if err := dispose.Register(s.ref, ad.Data+suffix, keptReason); err != nil {
		return err
	}
	logs := slices.Clone(ad.Indexes) // those outside the data directory remain
	for _, base := range []string{ad.Binlog, ad.RelayLog} {
		files, err := binlog.Files(base)
		if err != nil {
			return err
		}
		for _, f := range files {
			logs = append(logs, f.Path)
		}
	}
	for _, path := range logs {
		if err := prereq.AsAccount(s.account, func() error { return vacate(path) }); err != nil {
			return err
		}
	}
	if ad.Copied = true; keep {
		s.warn("the former data is kept in %s", ad.Data+suffix)
	}
	return s.change(func(r *record) { r.Adopted, r.ServerID = &ad, newServerID() })
}
