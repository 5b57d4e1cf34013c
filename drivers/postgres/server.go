package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/procset"
)

// The names of what the server reads and writes.
const (
	includeLine   = "include '../conf/forestall.conf' " + ourMark
	standbySignal = "standby.signal"
	mainConf      = "postgresql.conf"
	autoConf      = "postgresql.auto.conf"
	ourConf       = "forestall.conf"
	passFile      = "pgpass"
)

// members finds the whole process set: the server and its children, which
// overwrite their environment, by program and directory, and what they or we
// started, by the marker. Sessions and
// parents say nothing here: each child of a PostgreSQL server has a session of
// its own, and loses its parent with it.
func (p place) members() ([]procset.Proc, error) { return membersOf(p) }

// membersOf finds the sets of several in one look: each costs a read or two of every
// process of the host, and clients wait for it.
func membersOf(places ...place) ([]procset.Proc, error) {
	var dirs, marks []string
	for _, p := range places {
		dirs = append(dirs, procset.Resolved(p.Data()), procset.Resolved(p.copy()))
		marks = append(marks, p.Marker())
	}
	return procset.Find(func(q procset.Proc) bool {
		return slices.Contains(dirs, q.Directory()) && filepath.Base(q.Program()) == "postgres" || q.Bears(marks...)
	})
}

// look finds the whole process set, and its postmaster.
func (p place) look() (first procset.Proc, all []procset.Proc, err error) {
	if q, ok := p.server(); ok {
		first = q
	}
	all, err = p.members()
	return first, all, err
}

// kill returns nil when the whole process set was seen empty. For PostgreSQL a
// child of ours whose exit status nobody took is a server that runs, which has
// locked the socket.
func (p place) kill(ctx context.Context) error { return owned.Kill(ctx, p.members) }

// server finds the postmaster, by the file in which it names itself.
func (p place) server() (procset.Proc, bool) {
	pid, _, err := p.life()
	if err != nil {
		return procset.Proc{}, false
	}
	q, ok := procset.Look(pid)
	if ok && q.Dead() {
		q.Reap()
	}
	return q, ok && !q.Dead() && q.Directory() == procset.Resolved(p.Data()) && filepath.Base(q.Program()) == "postgres"
}

// life is the postmaster's number and the second in which it began: the first
// and third line of postmaster.pid.
func (p place) life() (pid int, began string, err error) {
	b, err := os.ReadFile(filepath.Join(p.Data(), "postmaster.pid"))
	if err != nil {
		return 0, "", err
	}
	lines := strings.Split(string(b), "\n")
	if len(lines) < 3 {
		return 0, "", errors.New("postmaster.pid is not whole")
	}
	pid, err = strconv.Atoi(lines[0])
	return pid, lines[2], err
}

// accountOf is the user that runs the server.
func accountOf(spec *forestall.PostgresSpec) (owned.Account, error) {
	return owned.AccountOf(spec.OSUser, "postgres")
}

// layOut makes the directories that the server and its tools need.
func (d *Driver) layOut(ctx context.Context, ref drivers.Ref, p place) (owned.Account, error) {
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return a, err
	}
	for dir, mode := range map[string]fs.FileMode{p.Run(): 0o700, p.Log(): 0o700, p.Conf(): 0o755} {
		if err := os.MkdirAll(dir, mode); err != nil {
			return a, err
		}
		if err := os.Chmod(dir, mode); err != nil { // the umask may have taken from it
			return a, err
		}
	}
	if err := a.Own(p.Run()); err != nil {
		return a, err
	}
	if err := os.Chmod(p.String(), 0o711); err != nil { // the account passes through, and reads nothing of ours
		return a, err
	}
	if err := a.Enter(p.String()); err != nil {
		return a, err
	}
	word, err := password(ctx, ref.Spec.Postgres)
	if err != nil {
		// What keeps the secrets may be down just when a server must come up.
		if _, have := os.Stat(filepath.Join(p.Run(), passFile)); have == nil {
			return a, nil
		}
		return a, err
	}
	line := "*:*:*:" + ref.Spec.Postgres.User + ":" + strings.NewReplacer(`\`, `\\`, ":", `\:`).Replace(word) + "\n"
	return a, a.Write(p.Run(), passFile, []byte(line))
}

// command is a program of PostgreSQL, or a hook, as the account. It bears the
// marker, holds nothing of our environment, and ends with ctx.
func (d *Driver) command(ctx context.Context, ref drivers.Ref, p place, a owned.Account, args ...string) *exec.Cmd {
	path := args[0]
	if !filepath.IsAbs(path) {
		path = filepath.Join(ref.Spec.Postgres.BinDir, path)
	}
	cmd := exec.CommandContext(ctx, path, args[1:]...)
	cmd.Dir = "/"
	cmd.Env = []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8", "TZ=UTC", "PGPASSFILE=" + filepath.Join(p.Run(), passFile), "PGCONNECT_TIMEOUT=5",
		p.Marker(), "FORESTALL_RESOURCE=" + string(ref.Resource), "FORESTALL_GROUP=" + string(ref.Group),
	}
	cmd.SysProcAttr = a.Attributes()
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) } // its own session: its children too
	cmd.WaitDelay = time.Second
	return cmd
}

// run runs a command to its end; an error has its last words.
func run(cmd *exec.Cmd) (string, error) {
	var words strings.Builder
	cmd.Stderr = &words
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, last(words.String()+string(out)))
	}
	return string(out), err
}

func (d *Driver) control(ctx context.Context, ref drivers.Ref, p place) (control, error) {
	cmd := d.command(ctx, ref, p, owned.Account{}, "pg_controldata", "-D", p.Data())
	// It only reads, and is of no process set: a guardian that stops what is left of
	// a writer must not keep us from learning where its data ends.
	cmd.Env = slices.DeleteFunc(cmd.Env, func(s string) bool { return s == p.Marker() })
	out, err := run(cmd)
	if err != nil {
		return control{}, err
	}
	return parseControl(out)
}

// gate is the command that ends every recovery. The server runs it after it has
// removed standby.signal and before it lets anybody write: it puts the file
// back, on disk, and then takes the permit that names this very life of the
// server. An exit status above 125 ends the server instead (docs/adr/0030).
const gate = `: >> standby.signal && sync standby.signal . && { read pid; read dir; read began; } < postmaster.pid && rm ../run/promote.$pid.$began || exit 200`

// lastly are the settings on which the gate rests. They stand in the file and
// on the server's command line, which no ALTER SYSTEM can overrule.
func (d *Driver) lastly(p place, r record) [][2]string {
	command := d.gate
	if r.Adopted != nil { // its data is elsewhere; for the server % begins a variable
		run := "'" + strings.ReplaceAll(strings.ReplaceAll(p.Run(), "'", `'\''`), "%", "%%") + "'"
		command = strings.ReplaceAll(command, "../run", run)
	}
	return [][2]string{{"recovery_end_command", command}, {"restart_after_crash", "off"}}
}

// start brings the server up as a standby of r.Source, or of nobody, and
// returns when it answers. It is never a writer by starting.
func (d *Driver) start(ctx context.Context, ref drivers.Ref, p place, r *record, m mode) error {
	if r.Rewinding {
		return fmt.Errorf("a rewind of its data was cut short: provision it again: %w", forestall.ErrRefused)
	}
	if !p.exists() {
		return fmt.Errorf("there is no data in %s: provision it first: %w", p.Data(), forestall.ErrRefused)
	}
	if _, ok := p.server(); ok {
		return d.answering(ctx, ref, p, r.Port)
	}
	// Without their server its processes can only be in the way.
	if err := p.kill(ctx); err != nil {
		return err
	}
	a, err := d.layOut(ctx, ref, p)
	if err != nil {
		return err
	}
	auto, err := os.ReadFile(filepath.Join(p.Data(), autoConf))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	names := decided
	if r.Adopted == nil {
		names = append(slices.Clone(names), "port", "listen_addresses")
	}
	if names := overruled(string(auto), names); len(names) > 0 {
		return fmt.Errorf("ALTER SYSTEM has set %s: reset it (remove the line from postgresql.auto.conf): %w", strings.Join(names, ", "), forestall.ErrRefused)
	}
	if !m.drill {
		port, err := owned.FreePort(ref, ref.Spec.Postgres.Port, r.Port)
		if err != nil {
			return err
		}
		if err := r.change(p, func(r *record) {
			r.Port, r.RestedAt, r.RestsAt, r.Settled = port, time.Time{}, forestall.Position{}, true // each process of it begins with this synchrony
		}); err != nil {
			return err
		}
	}
	if err := dropPermits(p); err != nil {
		return err
	}
	// In this order: the file that makes it a standby, then a configuration that lets it start.
	if err := a.Write(p.Data(), standbySignal, nil); err != nil {
		return err
	}
	data, sockets, more := p.Data(), p.Run(), []string(nil)
	if r.Adopted == nil {
		err = include(data, a)
	} else {
		data, sockets, more = r.Adopted.Data, r.Adopted.Sockets, []string{"-c", "config_file=" + r.Adopted.Config}
		err = r.Adopted.arrange(ref.Spec.Postgres, p, a, false)
	}
	if err != nil {
		return err
	}
	if err := d.configure(ref, p, *r, a, m); err != nil {
		return err
	}
	// Their numbers may be another process's by now, and the set was seen empty.
	for _, lock := range []string{filepath.Join(sockets, fmt.Sprintf(".s.PGSQL.%d.lock", r.Port)), filepath.Join(p.Data(), "postmaster.pid")} {
		if err := os.Remove(lock); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	args := append([]string{"postgres", "-D", data, "-c", "data_directory=" + data}, more...)
	for _, s := range d.lastly(p, *r) {
		args = append(args, "-c", s[0]+"="+s[1])
	}
	cmd := d.command(context.Background(), ref, p, a, args...) // it outlives ctx and us
	cmd.Cancel = nil
	child, err := d.watch.Launch(ref.Resource, p.Place, cmd)
	if err != nil {
		return err
	}
	if err := d.answering(ctx, ref, p, r.Port); err != nil {
		if ctx.Err() == nil && ref.Spec.Postgres.Port == 0 && strings.Contains(err.Error(), "Address already in use") {
			r.change(p, func(r *record) { r.Port = 0 }) //nolint:errcheck // only a better chance for the next try
		}
		child.Reap()
		return err
	}
	return nil
}

// answering waits until the server answers a query; it ends early when the
// server does, with what it last said.
func (d *Driver) answering(ctx context.Context, ref drivers.Ref, p place, port int) error {
	began := time.Now()
	for wait := 2 * time.Millisecond; ; wait = min(2*wait, 100*time.Millisecond) {
		var one int
		err := ask(ctx, ref, p, port, "SELECT 1", &one)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no answer after %v (%w): its log says: %s", time.Since(began).Round(time.Millisecond), ctx.Err(), p.lastWords())
		}
		if set, err := p.members(); err == nil && len(set) == 0 {
			return fmt.Errorf("the server ended before it answered; its last words: %s", p.lastWords())
		}
		if starting(err) {
			err = errNotYet
		}
		ref.Report(90, fmt.Sprintf("no answer for %v: %v", time.Since(began).Round(time.Second), err))
		if err := owned.Sleep(ctx, wait); err != nil {
			continue // and say so
		}
	}
}

// stopFast has the server end its sessions, hand all its log to the standbys
// that are connected, and end: at most for grace. false: it did not.
func (d *Driver) stopFast(ctx context.Context, p place, grace time.Duration) bool {
	q, ok := p.server()
	if !ok || q.State == 'T' || grace <= 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	if q.Signal(unix.SIGINT) != nil || q.Ended(ctx) != nil {
		return false
	}
	q.Reap()
	return true
}

// grace is how long a graceful stop may take.
func grace(ctx context.Context, ref drivers.Ref) time.Duration {
	return owned.Grace(ctx, ref.Spec.Postgres.StopGrace.D())
}

// stop ends the server, fast or at once, and returns when its whole process set
// was seen empty.
func (d *Driver) stop(ctx context.Context, p place, grace time.Duration) error {
	d.stopFast(ctx, p, grace)
	return Stop(ctx, p.String())
}

// Stop kills the whole process set of the resource in dir at once and returns
// nil when it was seen empty. It is the guardian's way to stop: it needs no
// agent, no epoch, no record and, to kill, no disk; the permit to write is taken
// back after.
func Stop(ctx context.Context, dir string) error {
	p := placeOf(drivers.Ref{Dir: dir})
	drill := place{p.Drill()} // that its agent left behind
	if err := owned.Kill(ctx, func() ([]procset.Proc, error) { return membersOf(p, drill) }); err != nil {
		return fmt.Errorf("stop %s: %w", p, err)
	}
	return dropPermits(p)
}

// last is the end of what a program said, for people.
func last(words string) string {
	lines := strings.Split(strings.TrimSpace(words), "\n")
	var kept []string
	for _, l := range lines[max(0, len(lines)-20):] {
		if strings.Contains(l, "FATAL") || strings.Contains(l, "ERROR") || strings.Contains(l, "PANIC") || strings.Contains(l, "error:") {
			kept = append(kept, l)
		}
	}
	if len(kept) == 0 {
		kept = lines[len(lines)-1:]
	}
	out := strings.Join(kept, "; ")
	return out[max(0, len(out)-400):]
}

func (p place) lastWords() string {
	lines := p.LastLines()
	if len(lines) == 0 {
		return "none"
	}
	return last(strings.Join(lines, "\n"))
}
