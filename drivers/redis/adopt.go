package redis

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/host/procset"
)

// adopted describes a server that Forestall did not create, as it was before the adoption. Its
// files stay in place, and the resource's data directory is a symbolic link (docs/adr/0316).
type adopted struct {
	Data   string `json:"data"`
	Config string `json:"config"` // the operator's redis.conf
	Host   string `json:"host"`   // the node's address
	// PID and Start identify the operator's process, which has no socket in the resource's
	// directory.
	PID   int    `json:"pid"`
	Start uint64 `json:"start"`
	// Source is the address of the group's primary for a replica, and empty for the primary.
	Source   string                 `json:"source,omitempty"`
	Settings map[string]string      `json:"settings"` // the values of recordedSettings
	Users    map[string]adoptedUser `json:"users"`
	// Output is the file that received the server's standard output, if any.
	Output string `json:"output,omitempty"`
	// Unit is the systemd unit that ran the server, if any.
	Unit string `json:"unit,omitempty"`
}

// recordedSettings are needed to restart an adopted server on its data, to read its log, or to release it.
var recordedSettings = []string{"dbfilename", "appenddirname", "appendfilename", "bind", "masteruser", "appendonly", "logfile"}

// adoptedUser is an ACL user as it was before the adoption.
type adoptedUser struct {
	Commands string `json:"commands"` // its command rules on the server
	Declared string `json:"declared"` // its rules in the spec
	// Replicates is true if it could run PSYNC. It keeps that right, because replicas that are
	// not adopted yet log in with it.
	Replicates bool `json:"replicates,omitempty"`
}

// runs reports whether the operator's process is still running. a may be nil.
func (a *adopted) runs() bool { return a != nil && procset.Proc{PID: a.PID, Start: a.Start}.Alive() }

// adoptionPending reports whether an adopted server has not yet become the group's primary or
// standby. Removing the resource must not stop such a server.
func (r *record) adoptionPending() bool {
	return r.Adopted != nil && (r.Adopting || !r.Writer && !r.Fenced && r.Source == "")
}

// startedByOperator reports whether q was started with the operator's redis.conf after the
// adoption. Such a server rejects writes, and the agent cannot log in to it.
func (r *record) startedByOperator(p resourceDir, q procset.Proc) bool {
	return r.Adopted != nil && !r.Adopted.runs() && !q.Bears(p.Marker())
}

// adoptionTarget returns the server that Provision must adopt, or nil.
func adoptionTarget(ref drivers.Ref, r record) *forestall.RedisAdoptSpec {
	spec := ref.Spec.Redis
	switch {
	case r.OwnData || spec.Adopt == nil || r.Adopted != nil && !r.Adopting:
		return nil
	case ref.Source == "":
		return spec.Adopt // never fall back to an empty primary
	}
	i := slices.IndexFunc(spec.AdoptReplicas, func(a forestall.RedisAdoptSpec) bool { return a.Node == ref.Node })
	if i < 0 {
		return nil
	}
	// The entry stays in the spec. Once that replica has been removed, make a new copy instead.
	target := spec.AdoptReplicas[i]
	if _, _, err := findServer(target); err != nil && r.Adopted == nil && (ref.Epoch > 1 || hasWriteBlock(target.ConfigFile)) {
		return nil
	}
	return &target
}

// adopt takes over a running server without restarting it or closing a connection. It changes
// nothing unless every check passes. After an error, it can be repeated or undone by Deprovision.
func (d *Driver) adopt(ctx context.Context, ref drivers.Ref, r *record, target forestall.RedisAdoptSpec) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	p := dirOf(ref.Dir)
	if r.Adopted == nil {
		ref.Report(10, "checking the running server")
		found, problems, err := d.survey(ctx, ref, target, ref.Source != "")
		if err != nil {
			return err
		}
		if len(problems) > 0 {
			return fmt.Errorf("adoption is blocked: %s: %w", strings.Join(problems, "; "), forestall.ErrRefused)
		}
		found.Unit = standalone.UnitOf(ctx, found.PID)
		if err := r.change(p, func(r *record) {
			r.Adopted, r.Adopting, r.Port, r.Server, r.AgentPassword = &found, true, target.Port, ref.Spec.Redis.Server, rand.Text()
		}); err != nil {
			return err
		}
	}
	if !r.Adopted.runs() {
		return fmt.Errorf("the server stopped during its adoption: %w", forestall.ErrRefused)
	}
	ref.Report(40, "taking over the running server")
	if err := d.takeOver(ctx, ref, p, r); err != nil {
		return err
	}
	d.watch.Announce(ref.Resource)
	return r.change(p, func(r *record) { r.Adopting = false })
}

func (d *Driver) takeOver(ctx context.Context, ref drivers.Ref, p resourceDir, r *record) error {
	if err := os.Symlink(r.Adopted.Data, p.Data()); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if _, err := d.layOut(ref, p, *r, false); err != nil {
		return err
	}
	if err := createAdmin(ctx, ref, *r); err != nil {
		return err
	}
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return err
	}
	defer c.Close()
	// The users lose CONFIG REWRITE first, because it would remove the write block.
	if err := applyUsers(ctx, ref, *r, c, ""); err != nil {
		return err
	}
	if err := errors.Join(addWriteBlock(r.Adopted.Config), standalone.Reclaim(ctx, r.Adopted.Unit)); err != nil {
		return err
	}
	if ref.Source != "" {
		return d.join(ctx, ref, p, r, c)
	}
	return forgetTimeline(ctx, c)
}

// createAdmin creates Forestall's user through one of the operator's.
func createAdmin(ctx context.Context, ref drivers.Ref, r record) error {
	all, err := users(ref.Spec.Redis, r)
	if err != nil {
		return err
	}
	c, err := loginAsAdministrator(ctx, ref.Spec.Redis, r.Address(ref.Host))
	if err != nil {
		return err
	}
	defer c.Close()
	return run(ctx, c, append([]string{"ACL", "SETUSER", adminUser, "reset"}, all[adminUser]...))
}

// forgetTimeline deletes the timeline of an earlier group, whose epoch would block the activation.
func forgetTimeline(ctx context.Context, c *resp.Conn) error {
	if timeline, _, err := readTimeline(ctx, c); err != nil || timeline == 0 {
		return err
	}
	_, _ = c.Do(ctx, "FUNCTION", "DELETE", progressLibrary) // these may not exist
	_, _ = c.Do(ctx, "FUNCTION", "DELETE", historyLibrary)
	return run(ctx, c, []string{"FUNCTION", "DELETE", library})
}
