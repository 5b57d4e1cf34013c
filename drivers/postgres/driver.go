// Package postgres is the driver for PostgreSQL 15 servers with one writer. A
// server that it owns can be started by any means and is then a read-only
// standby: the only way to a writer is a promotion that Activate ordered
// (DESIGN.md, docs/adr/0030). The package decides nothing, uses no superuser
// and no ALTER SYSTEM, puts no secret on a command line, and neither kills nor
// deletes what it did not start or create.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/pglogin"
	"github.com/forestall/forestall/internal/procset"
)

// Config is what the driver needs.
type Config struct {
	Log *slog.Logger
}

// Driver implements drivers.Driver.
type Driver struct {
	cfg   Config
	gate  string // the recovery_end_command
	watch owned.Watch
	lines lines

	archiverPatience time.Duration
	logins           pglogin.Opener
	versions         memo[string, int]    // by the fileStamp of the postgres binary
	handoffs         memo[string, func()] // ends the WAL handoff at an address
	launched         memo[place, procset.Proc]
	backlogs         memo[place, backlog]
	reloads          memo[place, reloaded]
}

// New makes the driver.
func New(cfg Config) *Driver {
	return &Driver{cfg: cfg, gate: gate, archiverPatience: archiverPatience}
}

// Describe implements drivers.Driver. It can prove a fence: what keeps a writer
// from coming back is in its data directory, and whether it is there is
// observed of each writer (forestall.DataState.Unfenceable).
func (d *Driver) Describe() drivers.Description {
	return drivers.Description{
		Name:  "postgres",
		Kinds: []forestall.Kind{forestall.Database},
		Tiers: []forestall.Tier{forestall.Warm, forestall.Hot},
		Typical: map[forestall.TaskVerb]time.Duration{
			forestall.VerbProvision: 30 * time.Second, forestall.VerbActivate: 200 * time.Millisecond, forestall.VerbDrain: time.Second,
			forestall.VerbFence: 500 * time.Millisecond, forestall.VerbRestart: time.Second, forestall.VerbDrill: 30 * time.Second,
			forestall.VerbDeprovision: time.Second,
		},
	}
}

// tools are the programs that the driver runs.
var tools = []string{"initdb", "postgres", "pg_basebackup", "pg_controldata", "pg_rewind"}

// Check implements drivers.Driver.
func (d *Driver) Check(spec forestall.GroupSpec) error {
	var faults drivers.Faults
	p := spec.Postgres
	if p == nil {
		faults.Add("postgres", "", "say how to run it: at least postgres.password_file")
		return faults.Err()
	}
	for _, name := range tools {
		path := filepath.Join(p.BinDir, name)
		if _, err := exec.LookPath(path); err != nil {
			faults.Add("postgres.bin_dir", p.BinDir, "install PostgreSQL %d to %d on this node and set this to the directory that contains %s", oldestVersion, newestVersion, name)
			break
		}
	}
	if _, err := accountOf(p); err != nil {
		faults.Add("postgres.os_user", p.OSUser, "use a user of this node other than root: %v", err)
	}
	if faults.Err() == nil {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if _, err := d.binaryVersion(ctx, spec); err != nil {
			faults.Add("postgres.bin_dir", p.BinDir, "%v", err)
		}
	}
	if p.PasswordFile != "" {
		if _, err := os.Stat(p.PasswordFile); err != nil {
			faults.Add("postgres.password_file", p.PasswordFile, "put it on this node: %v", err)
		}
	} else if len(p.PasswordCommand) == 0 {
		faults.Add("postgres.password_file", "", "name it, or a postgres.password_command")
	} else if _, err := exec.LookPath(p.PasswordCommand[0]); err != nil {
		faults.Add("postgres.password_command[0]", p.PasswordCommand[0], "install it on this node (%v)", err)
	}
	vars := hookVariables(drivers.Ref{}, "")
	for i, a := range p.BackupHook {
		if _, err := expand(a, vars); err != nil {
			faults.Add(fmt.Sprintf("postgres.backup_hook[%d]", i), a, "%v", err)
		}
	}
	for i, a := range p.Veto {
		if _, err := expand(a, map[string]string{"group": "", "resource": ""}); err != nil {
			faults.Add(fmt.Sprintf("postgres.veto[%d]", i), a, "%v", err)
		}
	}
	if len(p.Veto) > 0 {
		if _, err := exec.LookPath(p.Veto[0]); err != nil {
			faults.Add("postgres.veto[0]", p.Veto[0], "install it on this node (%v)", err)
		}
	}
	return faults.Err()
}

// Activate implements drivers.Driver: the server is the writer when it returns,
// and has said so in its data. It refuses when ref.MinPosition was not replayed,
// and where nothing was provisioned: an empty database is never made on the way.
func (d *Driver) Activate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(&ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("activate", err)
	}
	res, err := d.write(ctx, ref, r)
	return res, ref.Wrap("activate", err)
}

// write makes the resource the writer, whatever it was.
func (d *Driver) write(ctx context.Context, ref drivers.Ref, r record) (drivers.Result, error) {
	began, p := time.Now(), placeOf(ref)
	found, ran := p.server()
	at, err := d.upAndPromote(ctx, ref, p, &r)
	if !ran && err != nil && strings.Contains(p.lastWords(), "insufficient parameter settings") {
		found, ran = d.launched.get(p)
	}
	if err != nil && ran && !errors.Is(err, forestall.ErrRefused) && !errors.Is(err, forestall.ErrStaleEpoch) && d.ends(ctx, ref, p, r.Port, found) {
		// The server exits if an interrupted promotion finds its permit gone, or if the
		// last of the WAL raises a limit. A new start repairs both.
		at, err = d.upAndPromote(ctx, ref, p, &r)
	}
	res := drivers.Result{Address: r.Address(ref.Host), Position: at.position}
	if err != nil {
		return res, err
	}
	res.Message = fmt.Sprintf("primary for epoch %d at %s after %v%s", ref.Epoch, at.position, time.Since(began).Round(time.Millisecond), at.note)
	return res, nil
}

// upAndPromote starts the server if necessary and promotes it.
func (d *Driver) upAndPromote(ctx context.Context, ref drivers.Ref, p place, r *record) (promotion, error) {
	q, runs := p.server()
	if !runs {
		if err := d.lowerLimits(ctx, ref, p, r); err != nil {
			return promotion{}, err
		}
	}
	for runs = runs && !lowering(q); ; runs = false {
		if !runs {
			if err := d.recoverData(ctx, ref, p, r); errors.Is(err, errNoHotStandby) {
				return d.promoteWithoutSession(ctx, ref, p, r, mode{})
			} else if err != nil {
				return promotion{}, err
			}
		}
		done, err := d.promote(ctx, ref, p, r, mode{})
		if !errors.Is(err, errRestarted) && (!runs || !errors.Is(err, errNoSession)) {
			return done, err
		}
	}
}

// ends waits until q, whose server has just failed us, has ended, and reports
// that; false: it answers, or ctx ended. A server that loses its startup process
// takes as long to end as its children do, and refuses whoever comes meanwhile.
func (d *Driver) ends(ctx context.Context, ref drivers.Ref, p place, port int, q procset.Proc) bool {
	for {
		soon, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		err := q.Ended(soon)
		cancel()
		var one int
		switch {
		case ctx.Err() != nil:
			return false
		case err == nil:
			return true
		case ask(ctx, ref, p, port, "SELECT 1", &one) == nil:
			return false
		}
	}
}

// Restart implements drivers.Driver: a writer becomes one again, by a new
// promotion; anything else comes back as the standby that it was.
func (d *Driver) Restart(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(&ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("restart", err)
	}
	if r.Writer {
		res, err := d.write(ctx, ref, r)
		return res, ref.Wrap("restart", err)
	}
	p := placeOf(ref)
	err = d.start(ctx, ref, p, &r, mode{})
	res := drivers.Result{Address: r.Address(ref.Host), Message: "runs as a standby"}
	if s, lerr := look(ctx, ref, p, r.Port); err == nil && lerr == nil {
		res.Position = s.data.Replayed
		_, err = d.raiseLimits(ctx, ref, p, &r, s)
	}
	return res, ref.Wrap("restart", err)
}

// Fence implements drivers.Driver. The final position is known after a graceful
// fence of a writer that was not cut short.
func (d *Driver) Fence(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(&ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("fence", err)
	}
	began, p := time.Now(), placeOf(ref)
	patience := time.Duration(0)
	if ref.How != forestall.AtOnce {
		patience = grace(ctx, ref)
	}
	if err := d.stop(ctx, p, patience); err != nil {
		return drivers.Result{}, ref.Wrap("fence", err)
	}
	res := drivers.Result{Address: r.Address(ref.Host), Empty: true}
	// Stopped first, stored after.
	if err := r.change(p, func(r *record) {
		if r.Writer {
			r.Fenced, r.Writer, r.Source = true, false, ""
		}
	}); err != nil {
		return res, ref.Wrap("fence", err)
	}
	if r.Fenced && ref.How == forestall.AtOnce && p.exists() {
		d.offerWAL(ref, p, res.Address)
	}
	why := ""
	if _, shutDown, err := p.controlHeader(); err == nil && !shutDown {
		why = " (no clean shutdown)"
	} else if p.exists() {
		switch c, err := d.control(ctx, ref, p); {
		case err != nil:
			why = fmt.Sprintf(" (%v)", err)
		case c.cleanWriter():
			res.Position, why = c.Checkpoint, p.archiveWarning()
		default:
			why = fmt.Sprintf(" (it was %s)", c.State)
		}
	}
	res.Message = fmt.Sprintf("whole process set seen empty after %v, final position %s%s", time.Since(began).Round(time.Millisecond), res.Position, why)
	return res, nil
}

// Deprovision implements drivers.Driver. A directory without our record, or
// with another's, is left alone. An adopted server that was ordered nothing yet
// runs on, as it did before.
func (d *Driver) Deprovision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	said, err := d.remove(ctx, ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("deprovision", err)
	}
	return drivers.Result{Empty: true, Message: "process set empty, directory removed" + said}, nil
}

// remove stops ref's set, then takes away what the driver made: the record
// last, so that it can be repeated.
func (d *Driver) remove(ctx context.Context, ref drivers.Ref) (said string, err error) {
	r, there, err := book.Leave(ref)
	if err != nil {
		return "", err
	}
	p := placeOf(ref)
	if !there {
		return "", Stop(ctx, ref.Dir)
	}
	if r.theirs() {
		if err := d.undo(ctx, ref, p, &r); err != nil {
			return "", err
		}
	}
	if err := d.stop(ctx, p, grace(ctx, ref)); err != nil {
		return "", err
	}
	if r.Source != "" {
		soon, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		if err := dropSlot(soon, ref, r.Source); err != nil {
			said = fmt.Sprintf("; its slot may be left at %s, where it holds at most %s (%v)", r.Source, ref.Spec.Postgres.MaxSlotWAL, err)
		}
	}
	if err := Stop(ctx, p.Drill().String()); err != nil {
		return "", err
	}
	if r.Adopted != nil {
		if err := d.leave(ref, p, r); err != nil {
			return "", err
		}
		said += fmt.Sprintf("; the data that was there before is left in %s, read-only for as long as %s is in it", r.Adopted.Data, standbySignal)
	}
	paths := []string{p.copy(), p.Drill().String(), p.Run(), p.Conf(), p.Log()}
	if err := discardData(ref, p, &r); err != nil {
		return "", err
	}
	d.endHandoff(r.Address(ref.Host))
	d.launched.delete(p)
	d.backlogs.delete(p)
	d.reloads.delete(p)
	return said, book.Remove(p.Place, paths...)
}

// Processes implements drivers.Driver.
func (d *Driver) Processes(ref drivers.Ref) []int {
	pids, _, err := d.pids(ref, placeOf(ref))
	if err != nil {
		return nil
	}
	return pids
}

// pids gives the set, and whether there is a server.
func (d *Driver) pids(ref drivers.Ref, p place) (pids []int, whole bool, err error) {
	_, whole = p.server()
	pids, err = d.watch.PIDs(ref.Resource, p.look)
	return pids, whole, err
}

// Gone implements drivers.Driver.
func (d *Driver) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return d.watch.Gone(ctx, ref.Resource, placeOf(ref).look)
}
