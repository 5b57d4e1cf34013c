// Package redis is the driver for Redis 7 and 8 and for Valkey, with one primary and
// asynchronous replicas. It does not use Sentinel or cluster mode.
//
// A managed server always starts as a read-only replica, even if something else starts
// it. Only Activate makes it a primary. A switchover loses no acknowledged write, but
// a failover can. The driver stops only servers that use its data directories, and
// deletes only what it created. See DESIGN.md and docs/adr/0072.
package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/contain"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
)

// Config configures a Driver.
type Config struct {
	Log *slog.Logger
}

// Driver implements drivers.Driver.
type Driver struct {
	cfg      Config
	watch    owned.Watch
	servers  contain.Tracker
	versions sync.Map // program path to installed
	reloads  sync.Map // resource directory to reloaded
	stalls   sync.Map // resource directory to stall
	marked   sync.Map // resource directory to forestall.Position; see markProgress
	tails    sync.Map // resource directory to measuredTail
	syncs    sync.Map // resource directory to syncAttempts
	drifts   sync.Map // resource directory to drift
	reached  sync.Map // the addresses of the replicas that have passed reachReplicas
	missed   sync.Map // replica address to the time of its first failure in reachReplicas
	pointing sync.Map // resource directory to the last error of repoint

	testWrites sync.Map // resource directory to *background.Check
}

// New returns a Redis driver.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Describe implements drivers.Driver.
func (d *Driver) Describe() drivers.Description {
	return drivers.Description{
		Name:  "redis",
		Kinds: []forestall.Kind{forestall.Database},
		Tiers: []forestall.Tier{forestall.Hot},
		Typical: map[forestall.TaskVerb]time.Duration{
			forestall.VerbProvision: 10 * time.Second, forestall.VerbActivate: 50 * time.Millisecond, forestall.VerbDrain: 10 * time.Millisecond,
			forestall.VerbFence: 200 * time.Millisecond, forestall.VerbRestart: time.Second, forestall.VerbDrill: 10 * time.Second,
			forestall.VerbDeprovision: time.Second,
		},
	}
}

// Check implements drivers.Driver.
func (d *Driver) Check(spec forestall.GroupSpec) error {
	var faults drivers.Faults
	r := spec.Redis
	if r == nil {
		faults.Add("redis", "", "add a redis section with at least redis.password_file")
		return faults.Err()
	}
	if _, err := exec.LookPath(r.Server); err != nil {
		faults.AddMissing("redis.server", r.Server, "install Redis or Valkey on this node, or correct the path (%v)", err)
	} else if _, err := d.version(r); errors.Is(err, errUnsupported) {
		faults.AddMissing("redis.server", r.Server, "%v", err)
	}
	if _, err := owned.AccountOf(r.OSUser, defaultOSUser); err != nil {
		faults.AddMissing("redis.os_user", r.OSUser, "use an existing user other than root: %v", err)
	}
	if _, err := password(r.PasswordFile); err != nil {
		faults.AddMissing("redis.password_file", r.PasswordFile, "create the file on this node and make it readable by the agent: %v", err)
	}
	if r.ClientPasswordFile != "" {
		if _, err := password(r.ClientPasswordFile); err != nil {
			faults.AddMissing("redis.client_password_file", r.ClientPasswordFile, "create the file on this node and make it readable by the agent: %v", err)
		}
	}
	return faults.Err()
}

// Provision implements drivers.Driver. It makes the server a replica of ref.Source.
// Without a source, it adopts the group's first server, or starts it empty or with its
// existing data.
func (d *Driver) Provision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if err := stateFile.CheckUnused(dirOf(ref.Dir).Place); err != nil {
		return drivers.Result{}, ref.Wrap("provision", err)
	}
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("provision", err)
	}
	if ref.Tier != forestall.Hot {
		return drivers.Result{}, ref.Wrap("provision", fmt.Errorf("tier %s is not supported for Redis; use hot: %w", ref.Tier, forestall.ErrRefused))
	}
	began := time.Now()
	s, err := d.provision(ctx, ref, &r)
	err = stateFile.NoteRefusal(dirOf(ref.Dir).Place, &r, err)
	return drivers.Result{
		Address: r.Address(ref.Host), Position: s.position(),
		Message: fmt.Sprintf("ready at position %s after %v", s.position(), time.Since(began).Round(time.Millisecond)),
	}, ref.Wrap("provision", err)
}

// acquireData adopts a running server or creates the data directory, unless that is already done.
func (d *Driver) acquireData(ctx context.Context, ref drivers.Ref, p resourceDir, r *record) error {
	if r.Port == 0 {
		if err := checkCertificates(ref.Spec.Redis); err != nil {
			return err
		}
	}
	if target := adoptionTarget(ref, *r); target != nil {
		return d.adopt(ctx, ref, r, *target)
	}
	if r.Adopted != nil {
		return nil
	}
	if _, err := os.Stat(p.Data()); err == nil && !r.OwnData {
		return fmt.Errorf("%s was not created by Forestall; move it away and retry: %w", p.Data(), forestall.ErrRefused)
	}
	if err := r.change(p, func(r *record) { r.OwnData, r.Unused = true, r.Unused || !r.OwnData }); err != nil {
		return err
	}
	if err := os.Mkdir(p.Data(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

func (d *Driver) provision(ctx context.Context, ref drivers.Ref, r *record) (state, error) {
	p := dirOf(ref.Dir)
	if err := d.acquireData(ctx, ref, p, r); err != nil {
		return state{}, err
	}
	if err := d.start(ctx, ref, p, r, false); err != nil {
		return state{}, startFailure(ctx, p, err)
	}
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return state{}, err
	}
	defer c.Close()
	if err := applyReplicationTLS(ctx, ref, *r, c); err != nil {
		return state{}, drivers.Because(forestall.RepairConfiguration, "", err)
	}
	if ref.Source != "" {
		if err := d.join(ctx, ref, p, r, c); err != nil {
			return state{}, err
		}
	}
	s, err := d.awaitCatchUp(ctx, ref, p, *r, c)
	if err != nil || s.timeline == 0 {
		return s, err
	}
	return s, r.change(p, func(r *record) { r.Unused, r.Kept = false, nil })
}

// Activate implements drivers.Driver. When it returns, the server accepts writes and
// its data contains the new timeline. It fails if the server was not provisioned or
// has not reached ref.MinPosition.
func (d *Driver) Activate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("activate", err)
	}
	res, err := d.makePrimary(ctx, ref, r)
	return res, ref.Wrap("activate", err)
}

func (d *Driver) makePrimary(ctx context.Context, ref drivers.Ref, r record) (drivers.Result, error) {
	began, p := time.Now(), dirOf(ref.Dir)
	if err := d.start(ctx, ref, p, &r, false); err != nil {
		return drivers.Result{Address: r.Address(ref.Host)}, err
	}
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return drivers.Result{Address: r.Address(ref.Host)}, err
	}
	defer c.Close()
	if replicatesOverTLS(ref) {
		_ = applyReplicationTLS(ctx, ref, r, c) // it must not prevent a promotion, and Reload reports it
	}
	s, err := d.promote(ctx, ref, p, &r, c)
	res := drivers.Result{Address: r.Address(ref.Host), Position: s.position()}
	if errors.Is(err, drivers.ErrOutdated) && !res.Position.Known() {
		res.Position.Offset = 1 // ErrOutdated needs a position, and an empty server has the lowest
	}
	if err != nil {
		return res, err
	}
	res.Message = fmt.Sprintf("promoted in epoch %d at position %s after %v", ref.Epoch, s.position(), time.Since(began).Round(time.Millisecond))
	return res, nil
}

// promote makes the running server the primary. It can be interrupted at any point and
// repeated. A server that is already the primary in this epoch keeps its timeline.
func (d *Driver) promote(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, c *resp.Conn) (state, error) {
	s, err := queryState(ctx, c)
	if err != nil {
		return s, err
	}
	writes := s.writer && !s.stray
	ended := r.Ended // if an interrupted promotion has already allowed writes
	if ended.Timeline != s.timeline {
		ended = extent{Timeline: s.timeline, Whole: true}
	}
	if !writes {
		if s, ended, err = d.awaitMinPosition(ctx, ref, p, *r, c); err != nil {
			return s, err
		}
		if err := checkNotBehind(ctx, ref, *r, ended); err != nil {
			return s, err
		}
		if r.Source != "" && ref.MinPosition.Known() && ref.Spec.Capabilities().Volatile {
			if err := d.saveBeforePromotion(ctx, ref, p, c); err != nil {
				return s, err
			}
		}
	}
	if writes && uint64(s.timeline/timelinesPerEpoch) == ref.Epoch && r.Writer {
		if _, err := c.Do(ctx, "CLIENT", "UNPAUSE"); err != nil { // after an interrupted fence
			return s, err
		}
		return s, finishPromotion(ctx, ref, p, r, c)
	}
	timeline, err := nextTimeline(max(s.timeline, r.Timeline), ref.Epoch)
	if err != nil {
		return s, err
	}
	if err := r.change(p, func(r *record) {
		r.Writer, r.Fenced, r.Source, r.Final, r.FinalLog = true, false, "", forestall.Position{}, ""
		r.Timeline, r.Ended, r.Unused = timeline, ended, false
	}); err != nil {
		return s, err
	}
	if ref.MayWrite != nil {
		if err := ref.MayWrite(ctx); err != nil {
			return s, err
		}
	}
	// Clear min-replicas-to-write, which blocks writes, as the last step before the timeline is
	// written.
	if err := run(ctx, c, append(replicaOf("NO", "ONE"), []string{"CLIENT", "UNPAUSE"}, []string{"CONFIG", "SET", minReplicas, "0"})...); err != nil {
		return s, err
	}
	if err := writeTimeline(ctx, p, r, c); err != nil {
		return s, err
	}
	if err := finishPromotion(ctx, ref, p, r, c); err != nil {
		return s, err
	}
	if s, err = queryState(ctx, c); err != nil {
		return s, err
	}
	if !s.writer || s.timeline != timeline {
		return s, fmt.Errorf("the server is not a primary on timeline %d after its promotion: %+v", timeline, s)
	}
	return s, nil
}

// errReplayBehind means that a replica has not reached ref.MinPosition.
var errReplayBehind = errors.New("the replica has not replayed the former primary's final position")

// awaitMinPosition waits until the server has reached ref.MinPosition, and returns its extent. It returns
// forestall.ErrRefused if the replication link is down, a full sync is running, or the offset
// stops advancing.
func (d *Driver) awaitMinPosition(ctx context.Context, ref drivers.Ref, p resourceDir, r record, c *resp.Conn) (s state, own extent, err error) {
	var was uint64
	since := time.Now()
	for {
		if s, err = queryState(ctx, c); err != nil {
			return s, own, err
		}
		if r.Source != "" && s.position().Contains(ref.MinPosition) { // the former primary's final position
			return s, extent{Timeline: s.timeline, Whole: true}, nil
		}
		if own, err = d.measure(ctx, p, r, c, s); err != nil {
			return s, own, err
		}
		at := own.position()
		switch {
		case s.syncing || s.loading || r.Source != "" && s.timeline == 0:
			err = fmt.Errorf("the full synchronization from %s is incomplete: %w", r.Source, forestall.ErrRefused)
		// Replication pings can advance a replica's offset beyond the last write.
		case !at.Less(ref.MinPosition), own.Whole && at.Timeline == ref.MinPosition.Timeline:
			return s, own, nil
		case r.Source == "":
			err = fmt.Errorf("the server restarted at position %s, behind a replica at %s; fail over instead: %w", at, ref.MinPosition, drivers.ErrOutdated)
		default:
			err = fmt.Errorf("%w: replayed %s, needed %s: %w", errReplayBehind, at, ref.MinPosition, forestall.ErrRefused)
		}
		if s.offset != was {
			was, since = s.offset, time.Now()
		}
		if !s.linked || s.syncing || time.Since(since) > 2*time.Second {
			return s, own, err
		}
		ref.Report(30, err.Error())
		if serr := owned.Sleep(ctx, 5*time.Millisecond); serr != nil {
			return s, own, errors.Join(err, serr)
		}
	}
}

// Drain implements drivers.Driver. Redis has no open transactions to wait for, and the
// routers queue new connections, so Drain only checks that a stop would lose no unsaved write.
func (d *Driver) Drain(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := stateFile.Admit(ref)
	if err == nil && r.Writer {
		err = awaitCopyOfUnsaved(ctx, ref, dirOf(ref.Dir))
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: "nothing to drain; the routers queue new connections"}, ref.Wrap("drain", err)
}

// Fence implements drivers.Driver. The result has a final position only if a primary
// completed a graceful shutdown.
func (d *Driver) Fence(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if err := stateFile.CheckFence(ref); err != nil {
		return drivers.Result{}, err
	}
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("fence", err)
	}
	began, p := time.Now(), dirOf(ref.Dir)
	if ref.Restarting && r.Writer {
		if err := persist(ctx, ref, p); err != nil {
			return drivers.Result{}, ref.Wrap("fence", fmt.Errorf("save the data before the restart: %w", err))
		}
	}
	stopGrace := time.Duration(0)
	if ref.How != forestall.FenceImmediate {
		stopGrace = grace(ctx, ref)
	}
	var saved forestall.Position
	if stopGrace > 0 && r.Writer && ref.Spec.Capabilities().Volatile {
		if saved, err = d.saveForRollback(ctx, ref, p); err != nil {
			return drivers.Result{}, ref.Wrap("fence", err)
		}
		stopGrace = grace(ctx, ref)
	}
	if stopGrace > 0 && r.Writer {
		skipFinalSnapshot(ctx, ref, p, saved.Known())
	}
	var final forestall.Position
	err = d.servers.Stop(ctx, instance(ref, p, r), func() (err error) {
		final, err = d.stop(ctx, ref, p, stopGrace)
		return err
	})
	if err != nil {
		return drivers.Result{}, ref.Wrap("fence", err)
	}
	// Update the state file only after the server has stopped, so that a slow disk cannot delay
	// the stop.
	if err := r.change(p, func(r *record) {
		if r.Writer {
			r.Fenced, r.Writer, r.Source, r.Final, r.Saved = true, false, "", final, saved
			if final.Known() {
				r.FinalLog = readAppendLog(p, *r, false).end
			}
		}
	}); err != nil {
		return drivers.Result{Address: r.Address(ref.Host), Empty: true}, ref.Wrap("fence", err)
	}
	return drivers.Result{
		Address: r.Address(ref.Host), Empty: true, Position: r.Final,
		Message: fmt.Sprintf("all processes stopped after %v, final position %s", time.Since(began).Round(time.Millisecond), r.Final),
	}, nil
}

// Restart implements drivers.Driver. A primary is promoted again, and a replica
// reconnects to its source.
func (d *Driver) Restart(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("restart", err)
	}
	if r.Writer {
		res, err := d.makePrimary(ctx, ref, r)
		return res, ref.Wrap("restart", err)
	}
	p := dirOf(ref.Dir)
	err = d.start(ctx, ref, p, &r, false)
	res := drivers.Result{Address: r.Address(ref.Host), Message: "running as a replica"}
	if err == nil {
		res.Position, err = d.resume(ctx, ref, p, &r)
	}
	return res, ref.Wrap("restart", err)
}

// wantedMinReplicas returns the spec's min-replicas-to-write, which defaults to 0.
func wantedMinReplicas(ref drivers.Ref) string {
	return cmp.Or(settings(ref)[minReplicas], "0")
}

// Drill implements drivers.Driver. It saves a snapshot, loads it into a temporary
// server, writes a key there and removes that server.
func (d *Driver) Drill(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := stateFile.Admit(ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("drill", err)
	}
	scratch := resourceDir{dirOf(ref.Dir).Drill()}
	message, err := d.drill(ctx, ref, scratch)
	after, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	if serr := removeScratch(after, scratch); serr != nil {
		err = errors.Join(err, serr)
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: message}, ref.Wrap("drill", err)
}

// removeScratch kills a temporary server and removes its directory. It also cleans up after an
// interrupted drill.
func removeScratch(ctx context.Context, scratch resourceDir) error {
	if err := scratch.kill(ctx); err != nil {
		return err
	}
	return os.RemoveAll(scratch.String())
}

func (d *Driver) drill(ctx context.Context, ref drivers.Ref, scratch resourceDir) (string, error) {
	began := time.Now()
	if err := removeScratch(ctx, scratch); err != nil {
		return "", err
	}
	if err := os.MkdirAll(scratch.Data(), 0o711); err != nil {
		return "", err
	}
	other := ref
	other.Dir = scratch.String()
	before, err := save(ctx, ref, dirOf(ref.Dir))
	if err == nil {
		err = takeSnapshot(ref, dirOf(ref.Dir), scratch)
	}
	if err != nil {
		return "", fmt.Errorf("save a snapshot for the drill: %w", err)
	}
	if err := d.start(ctx, other, scratch, &record{}, true); err != nil {
		return "", err
	}
	c, err := connectLocal(ctx, other, scratch)
	if err != nil {
		return "", err
	}
	defer c.Close()
	s, err := queryState(ctx, c)
	if err != nil {
		return "", err
	}
	if s.timeline < before.timeline {
		return "", fmt.Errorf("the copy has timeline %d, but the original has %d", s.timeline, before.timeline)
	}
	test := append(replicaOf("NO", "ONE"), []string{"CONFIG", "SET", minReplicas, "0", "maxmemory", "0"}, []string{"SET", "forestall:drill", "1"})
	if err := run(ctx, c, test...); err != nil {
		return "", fmt.Errorf("test the copy: %w", err)
	}
	n, err := c.Do(ctx, "DBSIZE")
	if err != nil {
		return "", fmt.Errorf("test the copy: %w", err)
	}
	return fmt.Sprintf("a copy of timeline %d loaded, accepted a write and has %v keys, after %v", s.timeline, n, time.Since(began).Round(time.Millisecond)), nil
}

// save runs BGSAVE on the server in p and waits for it. A copy cannot be made
// by replication, because a replica whose link is down does not serve other replicas.
func save(ctx context.Context, ref drivers.Ref, p resourceDir) (state, error) {
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return state{}, err
	}
	defer c.Close()
	s, err := queryState(ctx, c)
	if err != nil {
		return s, err
	}
	saves := func() (busy bool, done, status string, err error) {
		text, err := c.Text(ctx, "INFO", "persistence")
		info := resp.Info(text)
		return info["rdb_bgsave_in_progress"] == "1", info["rdb_saves"], info["rdb_last_bgsave_status"], err
	}
	for asked, had := false, ""; ; {
		busy, done, status, err := saves()
		switch {
		case err != nil:
			return s, err
		case busy: // perhaps from an interrupted drill; Redis rejects a concurrent BGSAVE
		case !asked:
			if _, err := c.Do(ctx, "BGSAVE", "SCHEDULE"); err != nil {
				return s, err
			}
			asked, had = true, done
		case status != "ok":
			return s, fmt.Errorf("BGSAVE finished with status %q; server log: %s", status, p.logSummary())
		case done != had:
			return s, nil
		}
		ref.Report(30, "saving")
		if err := owned.Sleep(ctx, 5*time.Millisecond); err != nil {
			return s, err
		}
	}
}

// takeSnapshot moves the snapshot in p to scratch. It leaves one in place that the server needs at
// its next start, or that the operator's backups may read.
func takeSnapshot(ref drivers.Ref, p, scratch resourceDir) error {
	r, err := stateFile.Read(p.Place)
	if err != nil {
		return err
	}
	from, to := p.snapshot(r), filepath.Join(scratch.Data(), dumpFile)
	if r.Adopted != nil || hasSavePoints(ref) {
		return linkOrCopy(from, to)
	}
	return os.Rename(from, to)
}

// Deprovision implements drivers.Driver. It does not touch a directory that has no
// state file or belongs to another resource. An adopted server keeps its data and its
// write block.
func (d *Driver) Deprovision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if revertsAdoption(ref) {
		ref.Role = forestall.RoleNone
		return d.Release(ctx, ref)
	}
	keptAt, err := d.remove(ctx, ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("deprovision", err)
	}
	return drivers.Result{Empty: true, Message: "all processes stopped and directory removed" + dispose.Note(keptAt)}, nil
}

// remove stops the resource's processes and deletes the files that the driver created, except data that
// may have no other copy. It deletes the state file last, so an interrupted call can be repeated.
func (d *Driver) remove(ctx context.Context, ref drivers.Ref) (keptAt string, err error) {
	r, there, err := stateFile.Leave(ref)
	if err != nil {
		return "", err
	}
	p := dirOf(ref.Dir)
	if !there {
		return "", Stop(ctx, ref.Dir)
	}
	ref.DiscardData = ref.DiscardData && !r.Refused
	unused, err := prepareRemoval(ctx, ref, p, r)
	if err == nil {
		err = r.change(p, func(r *record) { r.Unused = r.Unused && unused })
	}
	if err != nil {
		return "", err
	}
	if err := d.servers.Stop(ctx, instance(ref, p, r), func() error { _, err := d.stop(ctx, ref, p, grace(ctx, ref)); return err }); err != nil {
		return "", err
	}
	d.servers.Forget(ref)
	d.reloads.Delete(ref.Dir)
	d.stalls.Delete(p.String())
	d.testWrites.Delete(p.String())
	d.marked.Delete(p.String())
	d.tails.Delete(p.String())
	d.syncs.Delete(p.String())
	d.drifts.Delete(p.String())
	closeReserve(p)
	if r.OwnData && !unused {
		if keptAt, err = dispose.Retired(ref, p.Data()); err != nil {
			return "", err
		}
	}
	paths := []string{p.Drill().String(), p.staging(), p.Run(), p.Conf(), p.Log()}
	if r.OwnData || r.Adopted != nil { // for an adopted server, this removes only the link
		paths = append([]string{p.Data()}, paths...)
	}
	return keptAt, stateFile.Remove(p.Place, paths...)
}

// Monitor implements drivers.Driver. A server that does not respond is reported as
// not ready, with an unknown role and position. It counts as running unless it is
// suspended or its storage hangs.
func (d *Driver) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	p := dirOf(ref.Dir)
	r, o, err := stateFile.Observe(ref)
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	pids, err := d.pids(ref, p)
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	o.PIDs, o.Running = len(pids), "yes"
	if len(pids) == 0 {
		o.Running, o.ReadyWhy = "no", "not running; server log: "+p.logSummary()
		d.servers.Observe(ctx, instance(ref, p, r), &o)
		return o, nil
	}
	if server, ok := p.server(); ok && server.Stopped() { // if it resumed during the query, it would seem busy
		o.Running, o.ReadyWhy = "unknown", suspended
	} else {
		d.observeRunning(ctx, ref, p, r, &o)
	}
	d.servers.Observe(ctx, instance(ref, p, r), &o)
	return o, nil
}

func (d *Driver) observeRunning(ctx context.Context, ref drivers.Ref, p resourceDir, r record, o *forestall.Observed) {
	began := time.Now()
	d.checkReadiness(ctx, ref, p, r, o)
	if r.Writer && time.Since(began) > slowStatus {
		o.Commits = o.Commits || d.commits(ctx, ref, p)
	} else { // a test write of this stall must not count in the next one
		d.testWrites.Delete(p.String())
	}
	if o.Data != nil || o.Commits {
		d.stalls.Delete(p.String())
	} else if why := d.halted(p); why != "" {
		o.Running, o.ReadyWhy = "unknown", why
	}
}

// queryStatus returns the state and link of the server in p. A primary must accept a new connection, as for its clients.
func (d *Driver) queryStatus(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (state, link, error) {
	connect := connectLocal
	if r.Writer {
		connect = loginLocal
	}
	c, err := connect(ctx, ref, p)
	if err != nil {
		return state{}, link{}, err
	}
	defer c.Close()
	s, err := queryState(ctx, c)
	if err != nil || s.writer && !s.stray {
		return s, link{position: s.position()}, err
	}
	l, err := d.checkLink(ctx, ref, p, r, c, s, queryTimeout/3)
	if err != nil { // the server has responded, so report what is known
		l = link{position: s.position(), fault: err}
	}
	return s, l, nil
}

// checkReadiness queries the running server in p, and sets o.Data, o.Ready and o.ReadyWhy.
func (d *Driver) checkReadiness(ctx context.Context, ref drivers.Ref, p resourceDir, r record, o *forestall.Observed) {
	s, l, err := d.queryStatus(ctx, ref, p, r)
	if errors.Is(err, resp.ErrMaxClients) {
		// The server is still serving its existing clients, because the thread that rejected this
		// connection also handles theirs.
		o.Commits, o.ReadyWhy = r.Writer, "maxclients is reached, so the server rejects new connections"
		return
	}
	if err != nil {
		o.ReadyWhy = "no response: " + err.Error()
		return
	}
	at := l.position
	o.Version = s.version
	if s.saveFailed {
		o.Fault, o.FaultWhy = persistenceFault(ctx, ref, p)
	}
	o.Data = &forestall.DataState{Role: forestall.RoleStandby, Received: at, Replayed: at, Overridden: d.overridden(p, s)}
	if s.writer && !s.stray {
		o.Data.Role = forestall.RoleWriter
		o.Data.Unfenceable = missingWriteBlock(p, r)
	} else if s.linked {
		o.Data.Source, o.Data.LagBytes = r.sourceIn(s), l.lag
	}
	var why string
	switch {
	case o.Data.Role == forestall.RoleWriter && !r.Writer && !r.adoptionPending():
		why = "the server accepts writes, but Forestall did not promote it"
	case o.Data.Role == forestall.RoleWriter:
		if r.Writer && !r.adoptionPending() {
			d.markProgress(ctx, ref, p, s)
		}
	case s.loading && !s.syncing:
		why = "the server is loading its data"
	case r.Writer:
		why = "the server should be the primary but does not accept writes"
	case s.stray:
		why = "the server was promoted outside Forestall and rejects writes"
	case r.Fenced:
		why = "the former primary is fenced and has not rejoined as a replica"
	case r.Source != "":
		why = l.unready(ref, r, s)
	}
	if o.Ready, o.ReadyWhy = why == "", why; o.Ready {
		o.ReadyWhy = fmt.Sprintf("%s at %s", o.Data.Role, at)
	}
}

// missingWriteBlock describes which of the directives that block writes at startup are missing
// from redis.conf. It returns "" if none is.
func missingWriteBlock(p resourceDir, r record) string {
	if r.Adopted != nil {
		if content, _, err := adoption.ReadFile(r.Adopted.Config); err == nil && !strings.Contains(content, writeBlock) {
			return r.Adopted.Config + " lacks Forestall's write block, so a start outside Forestall could create a second primary"
		}
	}
	b, err := os.ReadFile(filepath.Join(p.Conf(), "redis.conf"))
	if err != nil {
		return err.Error()
	}
	for _, line := range []string{"replicaof " + placeholderHost + " " + placeholderPort, "min-replicas-to-write " + blockingMinReplicas} {
		if !bytes.Contains(b, []byte("\n"+line+"\n")) {
			return fmt.Sprintf("conf/redis.conf lacks %q, so a start outside Forestall could create a second primary", line)
		}
	}
	return ""
}

// Processes implements drivers.Driver.
func (d *Driver) Processes(ref drivers.Ref) []int {
	pids, err := d.pids(ref, dirOf(ref.Dir))
	if err != nil {
		return nil
	}
	return pids
}

func (d *Driver) pids(ref drivers.Ref, p resourceDir) ([]int, error) {
	return d.watch.PIDs(ref.Resource, p.listProcesses)
}

// Gone implements drivers.Driver.
func (d *Driver) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return d.watch.Gone(ctx, ref.Resource, dirOf(ref.Dir).listProcesses)
}
