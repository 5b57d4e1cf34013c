package guardian

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/host/procset"
)

// roles are the processes of a node. The test binary runs as one of them according to its
// first argument. Separate processes are needed to show that a writer is stopped even if the
// agent or the guardian is killed or frozen.
var roles = map[string]func(dir string) error{
	"guardian": func(dir string) error {
		Harden("test-guard", "", slog.Default())
		return Serve(context.Background(), filepath.Join(dir, "s"), Config{
			Dir: dir, Stop: stopWriter(dir), Mate: []string{os.Args[0], "backup", dir}, Log: slog.Default(),
		})
	},
	"backup": func(dir string) error {
		Harden("test-backup", "", slog.Default())
		return Backup(context.Background(), Config{Dir: dir, Page: OpenPage(os.NewFile(PageFD, "page")), Stop: stopWriter(dir), Log: slog.Default()})
	},
	"agent":  renewForever,
	"writer": appendForever,
}

const leaseOfProcesses = time.Second

func TestMain(m *testing.M) {
	if len(os.Args) == 3 {
		if role := roles[os.Args[1]]; role != nil {
			if err := role(os.Args[2]); err != nil {
				fmt.Fprintln(os.Stderr, os.Args[1], err)
				os.Exit(1)
			}
			return
		}
	}
	os.Exit(m.Run())
}

func markOf(dir string) string { return "FORESTALL_DIR=" + dir }

// nodeOf returns the environment marker of all of a node's processes, including a backup
// guardian that has not written its PID file yet.
func nodeOf(dir string) string { return "TEST_NODE=" + dir }

func writers(dir string) ([]procset.Proc, error) {
	return procset.Find(func(p procset.Proc) bool { return p.Bears(markOf(dir)) })
}

// stopWriter kills the known writers first, as the agent's fencer does, because a scan of all processes is slow on a busy host.
func stopWriter(dir string) func(context.Context, forestall.ResourceID) error {
	return func(ctx context.Context, _ forestall.ResourceID) error {
		known, _ := os.ReadFile(filepath.Join(dir, "writers")) // the scan finds any others
		for field := range strings.FieldsSeq(string(known)) {
			pid, _ := strconv.Atoi(field)
			if p, ok := procset.Look(pid); ok && p.Bears(markOf(dir)) {
				_ = p.Signal(syscall.SIGKILL)
			}
		}
		return procset.Kill(ctx, func() ([]procset.Proc, error) { return writers(dir) })
	}
}

// appendTime appends a time since boot to a file, as one line in a single write.
func appendTime(f *os.File, at time.Duration) error {
	_, err := fmt.Fprintf(f, "%d\n", at)
	return err
}

// renewForever simulates an agent whose leader grants every lease. It starts the writer once
// that is allowed, and records when each granted request was sent.
func renewForever(dir string) error {
	sent, err := os.OpenFile(filepath.Join(dir, "sent"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	ctx, c := context.Background(), Dial(filepath.Join(dir, "s"))
	every := time.NewTicker(leaseOfProcesses / 3)
	began := false
	for ; ; <-every.C {
		at := Now().Boot
		ticket, err := c.Ticket(ctx, "pg")
		if err == nil {
			err = c.Grant(ctx, "pg", ticket, "db-1", 1, leaseOfProcesses)
		}
		if err != nil {
			continue
		}
		if err := appendTime(sent, at); err != nil {
			return err
		}
		if !began && c.MayWrite(ctx, "pg", "db-1", 1) {
			cmd := exec.Command(os.Args[0], "writer", dir)
			cmd.Env = []string{markOf(dir), nodeOf(dir)}
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			if err := cmd.Start(); err != nil {
				return err
			}
			began = true
		}
	}
}

// appendForever appends timestamps to a file, and starts a child process that does the same.
func appendForever(dir string) error {
	if os.Getenv("CHILD") == "" {
		cmd := exec.Command(os.Args[0], "writer", dir)
		cmd.Env = append(os.Environ(), "CHILD=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		if err := cmd.Start(); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, "writers"), fmt.Appendln(nil, os.Getpid(), cmd.Process.Pid), 0o600); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(filepath.Join(dir, "written"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	for every := time.NewTicker(time.Millisecond); ; <-every.C {
		if err := appendTime(f, Now().Boot); err != nil {
			return err
		}
	}
}

// node is a guardian, a backup guardian, an agent and a writer.
type node struct {
	t   *testing.T
	dir string
	pid map[string]int
}

func newNode(t *testing.T) *node {
	n := &node{t: t, dir: t.TempDir(), pid: map[string]int{}}
	t.Cleanup(func() {
		if err := procset.Kill(context.Background(), func() ([]procset.Proc, error) {
			return procset.Find(func(p procset.Proc) bool { return p.Bears(nodeOf(n.dir)) })
		}); err != nil {
			t.Error(err)
		}
		if output, err := os.ReadFile(filepath.Join(n.dir, "output")); err == nil && t.Failed() {
			t.Logf("process output:\n%s", output)
		}
	})
	n.start("guardian")
	n.until("a backup guardian", func() bool { _, err := n.backupPID(); return err == nil })
	n.start("agent")
	n.until("two running writers", func() bool {
		all, err := writers(n.dir)
		return err == nil && len(all) == 2 && len(n.lines("written")) > 10 && len(n.lines("sent")) > 1
	})
	return n
}

func (n *node) start(role string) {
	n.t.Helper()
	cmd := exec.Command(os.Args[0], role, n.dir)
	output, err := os.OpenFile(filepath.Join(n.dir, "output"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer output.Close()
	cmd.Stdout, cmd.Stderr = output, output
	cmd.Env = append(os.Environ(), nodeOf(n.dir))
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.pid[role] = cmd.Process.Pid
	n.t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
}

func (n *node) backupPID() (int, error) {
	b, err := os.ReadFile(filepath.Join(n.dir, backupPIDFile))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(b))
}

func (n *node) signal(role string, sig syscall.Signal) {
	if err := unix.Kill(n.pid[role], sig); err != nil && err != unix.ESRCH {
		n.t.Errorf("%v to %s: %v", sig, role, err)
	}
}

func (n *node) until(what string, f func() bool) {
	n.t.Helper()
	if err := local.Until(n.t.Context(), 30*time.Second, what, func(context.Context) (bool, error) { return f(), nil }); err != nil {
		n.t.Fatal(err)
	}
}

// lines returns the timestamps in a file.
func (n *node) lines(name string) (at []time.Duration) {
	data, err := os.ReadFile(filepath.Join(n.dir, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.t.Fatal(err)
	}
	for line := range bytes.Lines(data) {
		v, err := strconv.ParseInt(strings.TrimSpace(string(line)), 10, 64)
		if err != nil {
			n.t.Fatal(err)
		}
		at = append(at, time.Duration(v))
	}
	return at
}

// waitForWriters waits until every writer has exited.
func (n *node) waitForWriters() {
	n.t.Helper()
	all, err := writers(n.dir)
	if err != nil {
		n.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
	defer cancel()
	for _, p := range all {
		if err := p.Ended(ctx); err != nil {
			n.t.Fatalf("writer %d outlives every lease: %v", p.PID, err)
		}
	}
}

// checkNoLateWrites checks that nothing was written after the last lease expired, and returns
// the margin.
func (n *node) checkNoLateWrites() (left time.Duration) {
	n.t.Helper()
	sent, written := n.lines("sent"), n.lines("written")
	end := sent[len(sent)-1] + leaseOfProcesses
	last := written[0]
	for _, at := range written {
		last = max(last, at)
	}
	if last > end {
		n.t.Errorf("written %v after the lease had ended", last-end)
	}
	return end - last
}

func TestNoWritesAfterLeaseWhenProcessesDieOrFreeze(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes one lease of a second each")
	}
	type fault struct {
		role string
		sig  syscall.Signal
	}
	for name, faults := range map[string][]fault{
		"agent killed":                      {{"agent", unix.SIGKILL}},
		"agent stopped":                     {{"agent", unix.SIGSTOP}},
		"guardian killed":                   {{"guardian", unix.SIGKILL}},
		"guardian stopped":                  {{"guardian", unix.SIGSTOP}},
		"both killed":                       {{"agent", unix.SIGKILL}, {"guardian", unix.SIGKILL}},
		"both stopped":                      {{"agent", unix.SIGSTOP}, {"guardian", unix.SIGSTOP}},
		"agent stopped and guardian killed": {{"agent", unix.SIGSTOP}, {"guardian", unix.SIGKILL}},
		"agent killed and guardian stopped": {{"agent", unix.SIGKILL}, {"guardian", unix.SIGSTOP}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			rand.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
			for _, b := range faults {
				n.signal(b.role, b.sig)
			}
			n.waitForWriters()
			left := n.checkNoLateWrites()
			granted, written := len(n.lines("sent")), len(n.lines("written"))
			killed := map[string]bool{}
			rand.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
			for _, b := range faults { // resume the frozen processes
				killed[b.role] = b.sig == unix.SIGKILL
				n.signal(b.role, unix.SIGCONT)
			}
			if killed["guardian"] {
				n.start("guardian")
			}
			n.until("guardian without leases", func() bool {
				held, err := Dial(filepath.Join(n.dir, "s")).Leases(t.Context())
				return err == nil && len(held) == 0
			})
			if !killed["agent"] { // the agent keeps requesting leases, which must all be refused
				c := Dial(filepath.Join(n.dir, "s"))
				ticket, err := c.Ticket(t.Context(), "pg")
				if err != nil {
					t.Fatal(err)
				}
				if err := c.Grant(t.Context(), "pg", ticket, "db-1", 1, leaseOfProcesses); !errors.Is(err, ErrRevoked) {
					t.Errorf("the revoked epoch was granted again: %v", err)
				}
			}
			if g, w := len(n.lines("sent")), len(n.lines("written")); g != granted || w != written {
				t.Errorf("after SIGCONT: %d more grants, %d more writes", g-granted, w-written)
			}
			t.Logf("last write %v before the end of the lease", left)
		})
	}
}

func TestLeaseSurvivesGuardianAndBackupRestarts(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes some leases of a second")
	}
	n := newNode(t)
	for range 3 {
		n.signal("guardian", unix.SIGKILL)
		n.start("guardian")
		granted := len(n.lines("sent"))
		n.until("renewals by the next guardian", func() bool { return len(n.lines("sent")) >= granted+4 })
		backup, err := n.backupPID()
		if err != nil {
			t.Fatal(err)
		}
		if err := unix.Kill(backup, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		n.until("another backup guardian", func() bool { now, err := n.backupPID(); return err == nil && now != backup })
	}
	if all, err := writers(n.dir); err != nil || len(all) != 2 {
		t.Fatalf("writers %v, %v: a restart stopped them", all, err)
	}
	n.signal("agent", unix.SIGKILL)
	n.signal("guardian", unix.SIGKILL)
	n.waitForWriters() // stopped by the last backup guardian
	n.checkNoLateWrites()
}
