package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// The include directive and file names of the server's configuration.
const (
	includeLine   = "include '../conf/forestall.conf' " + ourMark
	standbySignal = "standby.signal"
	mainConf      = "postgresql.conf"
	autoConf      = "postgresql.auto.conf"
	ourConf       = "forestall.conf"
	passFile      = "pgpass"
)

// members returns all processes of the resource. PostgreSQL's own processes overwrite their
// environment, so they are matched by program and working directory. Programs that they or the
// driver start are matched by the resource's marker environment variable. Session and parent
// IDs cannot be used: each child of a postmaster has its own session, and is reparented when
// the postmaster dies.
func (p resourceDir) members() ([]procset.Proc, error) { return membersOf(p) }

// membersOf returns the processes of several resources in one scan. A scan reads /proc for
// every process of the host, and clients wait for it during a fence.
func membersOf(places ...resourceDir) ([]procset.Proc, error) {
	var dirs, marks []string
	for _, p := range places {
		dirs = append(dirs, procset.Resolved(p.Data()), procset.Resolved(p.copy()))
		marks = append(marks, p.Marker())
	}
	return procset.Find(func(q procset.Proc) bool {
		return servesFrom(q, dirs...) || q.Bears(marks...)
	})
}

// listProcesses returns the postmaster and all processes of the resource.
func (p resourceDir) listProcesses() (first procset.Proc, all []procset.Proc, err error) {
	if q, ok := p.postmaster(); ok {
		first = q
	}
	all, err = p.members()
	return first, all, err
}

// kill kills all processes of the resource and returns nil once none is left. It also reaps
// them, because PostgreSQL takes a zombie for a running server that holds the socket lock.
func (p resourceDir) kill(ctx context.Context) error { return owned.Kill(ctx, p.members) }

// postmaster returns the running postmaster that postmaster.pid names.
func (p resourceDir) postmaster() (procset.Proc, bool) {
	pid, _, err := p.readPIDFile()
	if err != nil {
		return procset.Proc{}, false
	}
	q, ok := procset.Look(pid)
	if ok && q.Dead() {
		q.Reap()
	}
	return q, ok && !q.Dead() && q.Directory() == procset.Resolved(p.Data()) && filepath.Base(q.Program()) == "postgres"
}

// readPIDFile returns the postmaster's PID and start time, which are the first and third lines
// of postmaster.pid.
func (p resourceDir) readPIDFile() (pid int, began string, err error) {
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

// accountOf returns the operating system user that runs the server.
func accountOf(spec *forestall.PostgresSpec) (owned.Account, error) {
	return owned.AccountOf(spec.OSUser, "postgres")
}

// layOut creates the directories and the password file that the server and its tools need.
func (s *server) layOut(ctx context.Context) (owned.Account, error) {
	a, err := accountOf(s.ref.Spec.Postgres)
	if err != nil {
		return a, err
	}
	if err := dbserver.LayOut(s.dir.Place, a); err != nil {
		return a, err
	}
	_, missing := os.Stat(filepath.Join(s.dir.Run(), passFile))
	if missing == nil { // fall back to the existing file, because the secret store may be down
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
	}
	secret, err := password(ctx, s.ref.Spec.Postgres)
	switch {
	case err == nil:
		return a, writePassFile(s.ref.Spec.Postgres, s.dir, a, secret)
	case missing == nil:
		return a, nil
	}
	return a, err
}

// writePassFile stores the password for the WAL receiver and PostgreSQL's tools.
func writePassFile(spec *forestall.PostgresSpec, p resourceDir, a owned.Account, secret string) error {
	if passFileHas(spec, p, secret) {
		return nil
	}
	return a.Write(p.Run(), passFile, []byte(passLine(spec, secret)))
}

func passLine(spec *forestall.PostgresSpec, secret string) string {
	return "*:*:*:" + spec.User + ":" + strings.NewReplacer(`\`, `\\`, ":", `\:`).Replace(secret) + "\n"
}

func passFileHas(spec *forestall.PostgresSpec, p resourceDir, secret string) bool {
	old, err := readInside(p.Run(), passFile)
	return err == nil && string(old) == passLine(spec, secret)
}

// command returns a command that runs a PostgreSQL program or a hook as the server's user.
func (s *server) command(ctx context.Context, a owned.Account, args ...string) *exec.Cmd {
	path := args[0]
	if !filepath.IsAbs(path) {
		path = filepath.Join(s.ref.Spec.Postgres.BinDir, path)
	}
	cmd := dbserver.Command(ctx, s.ref, s.dir.Place, a, path, args[1:]...)
	cmd.Env = append(cmd.Env, "TZ=UTC", "PGPASSFILE="+filepath.Join(s.dir.Run(), passFile), "PGCONNECT_TIMEOUT=5")
	return cmd
}

// run runs cmd and returns its standard output. An error includes the end of the command's
// output.
func run(cmd *exec.Cmd) (string, error) {
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", filepath.Base(cmd.Path), err, forestall.QuoteOutput(errorSummary(stderr.String()+string(out))))
	}
	return string(out), err
}

// gate is the recovery_end_command that blocks promotions outside Forestall. The server runs
// it after removing standby.signal and before accepting writes. It durably recreates that
// file, and then deletes the permit named after this postmaster's PID and start time. If a
// step fails, the exit status above 125 stops the server (docs/adr/0030). While pausedPromotion
// exists, it waits up to 10 s for the permit. It does nothing once releasedFile exists.
const gate = `[ ! -e ../run/` + releasedFile + ` ] || exit 0; : >> standby.signal && sync standby.signal . && { read pid; read dir; read began; } < postmaster.pid && ` +
	`{ n=0; while [ -e ../run/` + pausedPromotion + ` ] && [ ! -e ../run/promote.$pid.$began ] && [ $((n += 1)) -le 100 ]; do sleep 0.1; done; } && ` +
	`rm ../run/promote.$pid.$began || exit 200`

// gateSettings returns the settings that block a promotion outside Forestall. They are set in
// forestall.conf and on the server's command line, which ALTER SYSTEM cannot override.
func (s *server) gateSettings() [][2]string {
	command := s.gate
	if s.r.Adopted != nil { // its data is elsewhere, so use an absolute path; PostgreSQL expands %
		run := "'" + strings.ReplaceAll(strings.ReplaceAll(s.dir.Run(), "'", `'\''`), "%", "%%") + "'"
		command = strings.ReplaceAll(command, "../run", run)
	}
	return [][2]string{{"recovery_end_command", command}, {"restart_after_crash", "off"}}
}

// grace returns how long a graceful stop may take.
func grace(ctx context.Context, ref drivers.Ref) time.Duration {
	return owned.Grace(ctx, ref.Spec.Postgres.StopGrace.D())
}

// stop tries a fast shutdown for up to grace, and then kills the server. It returns nil once
// no process of the resource is left.
func (s *server) stop(ctx context.Context, grace time.Duration) error {
	s.stopFast(ctx, grace, stopPlan{})
	return Stop(ctx, s.dir.String())
}

// Stop kills all processes of the resource in dir and returns nil once none is left.
// The guardian uses it to fence a server: it needs no agent, epoch or state file. It
// can block on a hung disk, so the guardian also runs the Killer from Locate.
func Stop(ctx context.Context, dir string) error {
	p := dirOf(drivers.Ref{Dir: dir})
	drill := resourceDir{p.Drill()} // a crashed agent may have left a drill running
	if err := owned.Kill(ctx, func() ([]procset.Proc, error) { return membersOf(p, drill) }); err != nil {
		return fmt.Errorf("stop %s: %w", p, err)
	}
	return dropPermits(p)
}

var (
	errorLine = regexp.MustCompile(`FATAL|ERROR|PANIC|error:`)
	// PostgreSQL logs the cause of a configuration error at level LOG.
	causeLine = regexp.MustCompile(`LOG: .*(parameter "|syntax error|could not (bind|open))`)
	// noiseLine matches the log line for a connection that was rejected during recovery, such as
	// one of the driver's own.
	noiseLine = regexp.MustCompile(`FATAL: +the database system is`)
)

// errorSummary returns the errors at the end of a program's output, with their details, or
// else the last line.
func errorSummary(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	lines = lines[max(0, len(lines)-20):]
	var kept []string
	keep := false
	for i, l := range lines {
		if strings.Contains(l, "starting PostgreSQL") {
			kept = nil // discard the errors of an earlier start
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

func (p resourceDir) logSummary() string {
	lines := p.LastLines()
	if len(lines) == 0 {
		return "[empty]"
	}
	return forestall.QuoteOutput(errorSummary(strings.Join(lines, "\n")))
}
