package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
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
		return servesFrom(q, dirs...) || q.Bears(marks...)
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
		return 0, "", errors.New("postmaster.pid is incomplete")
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
	for dir, mode := range map[string]fs.FileMode{p.Run(): 0o700, p.Log(): 0o700} {
		if err := os.MkdirAll(dir, mode); err != nil {
			return a, err
		}
		if err := os.Chmod(dir, mode); err != nil { // the umask may have taken from it
			return a, err
		}
	}
	if err := errors.Join(a.Own(p.Run()), protectConf(p, a)); err != nil {
		return a, err
	}
	if err := os.Chmod(p.String(), 0o711); err != nil { // the account passes through, and reads nothing of ours
		return a, err
	}
	if err := a.Enter(p.String()); err != nil {
		return a, err
	}
	_, missing := os.Stat(filepath.Join(p.Run(), passFile))
	if missing == nil { // the secret store may be down just when a server must start
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
	}
	word, err := password(ctx, ref.Spec.Postgres)
	switch {
	case err == nil:
		return a, writePassFile(ref.Spec.Postgres, p, a, word)
	case missing == nil:
		return a, nil
	}
	return a, err
}

// writePassFile stores the password for the WAL receiver and PostgreSQL's tools.
func writePassFile(spec *forestall.PostgresSpec, p place, a owned.Account, word string) error {
	line := "*:*:*:" + spec.User + ":" + strings.NewReplacer(`\`, `\\`, ":", `\:`).Replace(word) + "\n"
	if old, err := readInside(p.Run(), passFile); err == nil && string(old) == line {
		return nil
	}
	return a.Write(p.Run(), passFile, []byte(line))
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

// stopFast asks for a fast shutdown, which ends all sessions and sends all WAL to the
// connected standbys. It reports whether that completed within grace. A stuck archiver
// is not waited for, so the caller must kill what remains.
func (d *Driver) stopFast(ctx context.Context, p place, grace time.Duration) bool {
	q, ok := p.server()
	if !ok || q.State == 'T' || grace <= 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	defer d.backlogs.delete(p)
	if q.Signal(unix.SIGINT) != nil {
		return false
	}
	for ctx.Err() == nil {
		soon, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		err := q.Ended(soon)
		cancel()
		if err == nil {
			q.Reap()
			return true
		}
		if d.heldByArchiver(p) {
			return true
		}
	}
	return false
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

// Stop kills all processes of the resource in dir and returns nil once none is left.
// The guardian uses it to fence a server: it needs no agent, epoch or state file. It
// can block on a hung disk, so the guardian also runs the Killer from Locate.
func Stop(ctx context.Context, dir string) error {
	p := placeOf(drivers.Ref{Dir: dir})
	drill := place{p.Drill()} // that its agent left behind
	if err := owned.Kill(ctx, func() ([]procset.Proc, error) { return membersOf(p, drill) }); err != nil {
		return fmt.Errorf("stop %s: %w", p, err)
	}
	return dropPermits(p)
}

var (
	errorLine = regexp.MustCompile(`FATAL|ERROR|PANIC|error:`)
	// PostgreSQL logs the cause of a configuration error at level LOG.
	causeLine = regexp.MustCompile(`LOG: .*(parameter "|syntax error|could not (bind|open))`)
	// noiseLine is the rejection of a connection, such as the driver's own, during recovery.
	noiseLine = regexp.MustCompile(`FATAL: +the database system is`)
)

// last returns the errors at the end of a program's output, with their details, or
// else the last line.
func last(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	lines = lines[max(0, len(lines)-20):]
	var kept []string
	keep := false
	for i, l := range lines {
		if strings.Contains(l, "starting PostgreSQL") {
			kept = nil // those were of an earlier run
		}
		inFile := i+1 < len(lines) && strings.Contains(lines[i+1], "of configuration file")
		detail := keep && (strings.Contains(l, "DETAIL:") || strings.Contains(l, "CONTEXT:"))
		if keep = inFile || detail || causeLine.MatchString(l) || errorLine.MatchString(l) && !noiseLine.MatchString(l); keep {
			kept = append(kept, logPrefix.ReplaceAllString(l, ""))
		}
	}
	if len(kept) == 0 {
		kept = lines[len(lines)-1:]
	}
	out := strings.Join(slices.Compact(kept), "; ")
	return strings.ToValidUTF8(out[max(0, len(out)-600):], "")
}

// logPrefix matches PostgreSQL's default log_line_prefix.
var logPrefix = regexp.MustCompile(`^\d{4}-[\d :.-]+\S+ \[\d+\] `)

func (p place) lastWords() string {
	lines := p.LastLines()
	if len(lines) == 0 {
		return "none"
	}
	return last(strings.Join(lines, "\n"))
}
