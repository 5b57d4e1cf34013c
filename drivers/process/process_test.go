package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/conformance"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
	probehttp "github.com/forestall/forestall/probes/http"
)

// The test binary is also the helper, the workload, and an agent to be killed.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "exec-with-limits":
			fmt.Fprintln(os.Stderr, ExecWithLimits(os.Args[2:]))
			os.Exit(1)
		case "workload":
			workload(os.Args[2], os.Args[3])
		case "agent":
			agent(os.Args[2:])
		}
	}
	os.Exit(m.Run())
}

// workload is a small server: each path is something that a test asks of it.
func workload(address, data string) {
	f, err := os.OpenFile(filepath.Join(data, "starts"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		panic(err)
	}
	fmt.Fprintf(f, "%d\n", os.Getpid())
	f.Close()
	if os.Getenv("STUBBORN") != "" {
		signal.Ignore(syscall.SIGTERM)
	}
	http.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ready") })
	http.HandleFunc("/drain", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "drained") })
	http.HandleFunc("/work", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "worked") })
	http.HandleFunc("/env", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, strings.Join(os.Environ(), "\n")) })
	http.HandleFunc("/leak", func(w http.ResponseWriter, r *http.Request) { // until the limit, which must kill it
		debug.SetGCPercent(-1)
		var held [][]byte
		for n := 0; n < 1<<30; n += 1 << 20 {
			b := make([]byte, 1<<20)
			for i := range b {
				b[i] = 1
			}
			held = append(held, b)
		}
		fmt.Fprintf(w, "still here with %d", len(held))
	})
	http.HandleFunc("/files", func(w http.ResponseWriter, _ *http.Request) {
		for n := 0; ; n++ {
			if _, err := os.Open("/dev/null"); err != nil {
				fmt.Fprint(w, n)
				return
			}
		}
	})
	// A child in a session of its own, and one in ours that has lost its environment.
	http.HandleFunc("/fork", func(w http.ResponseWriter, _ *http.Request) {
		for _, attr := range []*syscall.SysProcAttr{{Setsid: true}, {}} {
			c := exec.Command("sleep", "600")
			c.SysProcAttr = attr
			if !attr.Setsid {
				c.Env = []string{"PATH=" + os.Getenv("PATH")}
			}
			if err := c.Start(); err != nil {
				panic(err)
			}
		}
		io.WriteString(w, "forked")
	})
	// A child that nothing ties to us but its control group.
	http.HandleFunc("/escape", func(w http.ResponseWriter, _ *http.Request) {
		c := exec.Command("sleep", "600")
		c.SysProcAttr, c.Env, c.Dir = &syscall.SysProcAttr{Setsid: true}, []string{"PATH=" + os.Getenv("PATH")}, "/"
		if err := c.Start(); err != nil {
			panic(err)
		}
		fmt.Fprint(w, c.Process.Pid)
	})
	fmt.Fprintln(os.Stderr, "listening on", address)
	panic(http.ListenAndServe(address, nil))
}

// agent carries out one verb, as an agent does that may be killed at any line.
func agent(args []string) {
	verb, dir := args[0], args[1]
	ref := refIn(dir, "killed")
	var err error
	d := driver()
	switch verb {
	case "activate":
		_, err = d.Activate(context.Background(), ref)
	case "fence":
		_, err = d.Fence(context.Background(), ref)
	case "deprovision":
		_, err = d.Deprovision(context.Background(), ref)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func self() string {
	exe, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return exe
}

func driver() *Driver {
	return New(Config{Helper: []string{self(), "exec-with-limits"}, Check: probehttp.Check, Log: slog.New(slog.DiscardHandler)})
}

func refIn(dir, name string) drivers.Ref {
	spec := forestall.GroupSpec{
		ID: "shop", Driver: "process",
		Process: &forestall.ProcessSpec{
			Command:   []string{self(), "workload", "${address}", "${data}"},
			Ready:     &forestall.HTTPCheck{Path: "/ready", Body: "ready"},
			Drain:     &forestall.HTTPCheck{Path: "/drain", Body: "drained", Method: "POST"},
			StopGrace: forestall.Duration(2 * time.Second),
		},
		Probes: []forestall.ProbeSpec{{Name: "work", Type: "http", HTTP: &forestall.HTTPCheck{Path: "/work", Body: "worked"}}},
	}
	return drivers.Ref{
		Task: "t/1", Group: "shop", Resource: forestall.ResourceID(name), Epoch: 1, Spec: spec.WithDefaults(),
		Dir: filepath.Join(dir, name), Host: "127.0.0.1", Tier: forestall.Hot,
	}
}

// instances counts the workloads whose data is below dir, from outside.
func instances(t *testing.T, dir string) (pids []int) {
	t.Helper()
	names, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range names {
		b, err := os.ReadFile(n)
		f := strings.Split(string(b), "\x00")
		if err == nil && len(f) >= 4 && f[1] == "workload" && f[3] == filepath.Join(dir, "data") {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(n)))
			if s, ok := procset.Look(pid); err == nil && ok && !s.Dead() {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// started makes a resource that runs and is gone when the test ends.
func started(t *testing.T, name string, change func(*forestall.ProcessSpec)) (*Driver, drivers.Ref) {
	t.Helper()
	d, ref := driver(), refIn(t.TempDir(), name)
	if change != nil {
		change(ref.Spec.Process)
	}
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	return d, ref
}

func cleanup(t *testing.T, d *Driver, ref drivers.Ref) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if _, err := d.Deprovision(ctx, ref); err != nil {
		t.Error(err)
	}
}

func get(t *testing.T, d *Driver, ref drivers.Ref, path string) (string, error) {
	t.Helper()
	r, err := book.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.Get("http://" + r.Address(ref.Host) + path)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return string(b), err
}

func TestTheDriverKeepsTheContract(t *testing.T) {
	dir := t.TempDir()
	conformance.Run(t, conformance.Subject{
		Owns:      Owns,
		Stop:      func(ctx context.Context, dir string) error { return Stop(ctx, dir, "", "") },
		New:       func(*testing.T) drivers.Driver { return driver() },
		Ref:       func(_ *testing.T, name string) drivers.Ref { return refIn(dir, name) },
		Instances: func(t *testing.T, ref drivers.Ref) int { return len(instances(t, ref.Dir)) },
		Crash: func(t *testing.T, d drivers.Driver, ref drivers.Ref) {
			for _, pid := range instances(t, ref.Dir) {
				s, ok := procset.Look(pid)
				if !ok {
					continue
				}
				kill(t, s)
			}
		},
		BadSpecs: map[string]forestall.GroupSpec{
			"no process section":   {},
			"an unknown variable":  {Process: &forestall.ProcessSpec{Command: []string{"sleep", "${nonsense}"}}},
			"an unclosed variable": {Process: &forestall.ProcessSpec{Command: []string{"sleep", "${port"}}},
			"a missing program":    {Process: &forestall.ProcessSpec{Command: []string{"/no/such/program"}}},
			"a relative program":   {Process: &forestall.ProcessSpec{Command: []string{"./sleep"}}},
			"no command":           {Process: &forestall.ProcessSpec{}},
			"a log outside":        {Process: &forestall.ProcessSpec{Command: []string{"sleep"}, Log: "../../etc/passwd"}},
			"our own variables":    {Process: &forestall.ProcessSpec{Command: []string{"sleep"}, Env: map[string]string{"FORESTALL_RESOURCE": "x"}}},
		},
	})
}

// kill ends one process from outside and waits for it.
func kill(t *testing.T, s procset.Proc) {
	t.Helper()
	send(s, unix.SIGKILL)
	if err := s.Ended(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestAnAgentKilledAtAnyMomentLeavesOneInstanceOrNone(t *testing.T) {
	dir := t.TempDir()
	ref := refIn(dir, "killed")
	d := driver()
	t.Cleanup(func() { cleanup(t, d, ref) })
	for _, verb := range []string{"activate", "fence", "activate", "deprovision"} {
		for delay := 500 * time.Microsecond; delay < 200*time.Millisecond; delay *= 2 {
			cmd := exec.Command(self(), "agent", verb, dir)
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			timer := time.AfterFunc(delay, func() { cmd.Process.Kill() })
			cmd.Wait() // killed or done: both are right
			timer.Stop()
			if got := instances(t, ref.Dir); len(got) > 1 {
				t.Fatalf("%s killed after %v: instances %v", verb, delay, got)
			}
		}
		cmd := exec.Command(self(), "agent", verb, dir)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s again: %v: %s", verb, err, out)
		}
		want := 0
		if verb == "activate" {
			want = 1
		}
		if got := instances(t, ref.Dir); len(got) != want {
			t.Fatalf("%s again: instances %v, want %d", verb, got, want)
		}
	}
}

func TestTheProcessOutlivesTheAgentThatStartedIt(t *testing.T) {
	dir := t.TempDir()
	ref := refIn(dir, "killed")
	d := driver()
	t.Cleanup(func() { cleanup(t, d, ref) })
	if out, err := exec.Command(self(), "agent", "activate", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	before := instances(t, ref.Dir)
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if after := instances(t, ref.Dir); len(before) != 1 || !cmp.Equal(before, after) {
		t.Errorf("before %v, after %v", before, after)
	}
	if s, ok := procset.Look(before[0]); !ok || s.Session != before[0] {
		t.Errorf("not in a session of its own: %+v", s)
	}
	if b, err := os.ReadFile(filepath.Join(ref.Dir, "data", "starts")); err != nil || bytes.Count(b, []byte("\n")) != 1 {
		t.Errorf("started %q %v", b, err)
	}
}

func TestAMemoryLimitReallyKills(t *testing.T) {
	if raced {
		t.Skip("not with the race detector: its memory is counted too")
	}
	d, ref := started(t, "leaky", func(p *forestall.ProcessSpec) { p.Limits.Memory = 256 << 20 })
	gone := d.Gone(t.Context(), ref)
	if said, err := get(t, d, ref, "/leak"); err == nil {
		t.Fatalf("it lives: %s", said)
	}
	<-gone
	o, err := d.Monitor(t.Context(), ref)
	if err != nil || o.Running != "no" || !strings.Contains(o.ReadyWhy, "exited with status 2") {
		t.Errorf("%+v %v", o, err)
	}
	if b, err := os.ReadFile(filepath.Join(ref.Dir, "log", "stderr")); err != nil || !strings.Contains(string(b), "out of memory") {
		t.Errorf("its last words: %q %v", b, err)
	}
}

func TestALimitOnOpenFilesHolds(t *testing.T) {
	d, ref := started(t, "greedy", func(p *forestall.ProcessSpec) { p.Limits.OpenFiles = 64 })
	said, err := get(t, d, ref, "/files")
	if n, _ := strconv.Atoi(said); err != nil || n < 30 || n > 64 {
		t.Errorf("%q files opened, %v", said, err)
	}
}

func TestTheEnvironmentIsExpandedAndHoldsNothingOfTheAgents(t *testing.T) {
	t.Setenv("SECRET_OF_THE_AGENT", "x")
	d, ref := started(t, "env", func(p *forestall.ProcessSpec) {
		p.Env = map[string]string{"WHERE": "${host}:${port} ${data} ${group}/${resource} <${source}>"}
		p.Limits.Disk = 1 << 20
	})
	said, err := get(t, d, ref, "/env")
	if err != nil {
		t.Fatal(err)
	}
	r, err := book.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		fmt.Sprintf("WHERE=127.0.0.1:%d %s/data shop/env <>", r.Port, ref.Dir), "FORESTALL_RESOURCE=env", "FORESTALL_GROUP=shop",
		"FORESTALL_TASK=t/1", "FORESTALL_LIMIT_DISK_BYTES=1048576", "FORESTALL_LIMIT_MEMORY_BYTES=0",
	} {
		if !strings.Contains("\n"+said+"\n", "\n"+want+"\n") {
			t.Errorf("no %s in %s", want, said)
		}
	}
	if strings.Contains(said, "SECRET") {
		t.Error("the agent's environment leaked")
	}
}

func TestAFenceKillsTheWholeSetOrphansToo(t *testing.T) {
	d, ref := started(t, "parent", func(p *forestall.ProcessSpec) {
		p.Env = map[string]string{"STUBBORN": "1"}
		p.StopGrace = forestall.Duration(50 * time.Millisecond)
	})
	if _, err := get(t, d, ref, "/fork"); err != nil {
		t.Fatal(err)
	}
	r, err := book.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		t.Fatal(err)
	}
	set, err := r.members(ref.Dir, "")
	if err != nil || len(set) != 3 {
		t.Fatalf("set %v, %v: want the process, its child and the one in its own session", set, err)
	}
	s, _ := procset.Look(r.PID)
	kill(t, s) // now the other two are orphans
	if o, err := d.Monitor(t.Context(), ref); err != nil || o.Running != "yes" || o.Ready || !strings.Contains(o.ReadyWhy, "main process has exited") {
		t.Errorf("%+v %v", o, err)
	}
	res, err := d.Fence(t.Context(), ref)
	if err != nil || !res.Empty {
		t.Fatalf("%+v %v", res, err)
	}
	for _, s := range set {
		if now, ok := procset.Look(s.PID); ok && now.Start == s.Start && !now.Dead() {
			t.Errorf("%d lives", s.PID)
		}
	}
}

// orphan leaves a process without marker in a session whose leader is gone, as
// a daemon does, with its output going to out. It returns what a record of that
// leader would say, and the process.
func orphan(t *testing.T, out string) (record, procset.Proc) {
	t.Helper()
	c := exec.Command("/bin/sh", "-c", `sleep 600 >>"$0" 2>&1 </dev/null & echo $!`, out)
	c.Env = []string{"PATH=" + os.Getenv("PATH")}
	c.Dir = "/"
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	said, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	leader, ok := procset.Look(c.Process.Pid)
	text, err := io.ReadAll(said)
	if err := errors.Join(err, c.Wait()); err != nil || !ok {
		t.Fatal(err, ok)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	s, ok := procset.Look(pid)
	if !ok || s.Session != leader.PID {
		t.Fatalf("%+v is not in the session of %+v", s, leader)
	}
	t.Cleanup(func() { send(s, unix.SIGKILL) })
	return record{PID: leader.PID, Start: leader.Start, Boot: procset.BootID()}, s
}

func TestAStrangerInASessionThatGotOurOldNumberIsNeitherSeenNorKilled(t *testing.T) {
	d, ref := driver(), refIn(t.TempDir(), "old")
	// While the agent was down its process ended, and a daemon got the number.
	got, stranger := orphan(t, "/dev/null")
	if _, err := change(t.Context(), ref, func(r *record) error {
		r.PID, r.Start, r.Boot = got.PID, got.Start, got.Boot
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if o, err := d.Monitor(t.Context(), ref); err != nil || o.Running != "no" {
		t.Errorf("the stranger counts as ours: %+v %v", o, err)
	}
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if res, err := d.Fence(t.Context(), ref); err != nil || !res.Empty {
		t.Errorf("%+v %v", res, err)
	}
	if now, ok := procset.Look(stranger.PID); !ok || now.Start != stranger.Start || now.Dead() {
		t.Error("the stranger was killed")
	}
}

func TestAnOrphanOfOurSessionWithoutMarkerIsOursByWhatItHasOpen(t *testing.T) {
	d, ref := driver(), refIn(t.TempDir(), "old")
	if err := os.MkdirAll(owned.PlaceOf(ref.Dir).Log(), 0o700); err != nil {
		t.Fatal(err)
	}
	got, ours := orphan(t, filepath.Join(owned.PlaceOf(ref.Dir).Log(), "stdout"))
	if _, err := change(t.Context(), ref, func(r *record) error {
		r.PID, r.Start, r.Boot = got.PID, got.Start, got.Boot
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if o, err := d.Monitor(t.Context(), ref); err != nil || o.Running != "yes" || o.PIDs != 1 {
		t.Errorf("%+v %v", o, err)
	}
	if res, err := d.Fence(t.Context(), ref); err != nil || !res.Empty {
		t.Errorf("%+v %v", res, err)
	}
	if now, ok := procset.Look(ours.PID); ok && now.Start == ours.Start && !now.Dead() {
		t.Error("it lives on after a fence")
	}
}

func TestTwoAgentsOnOneHostDoNotTouchEachOthersResourceOfTheSameName(t *testing.T) {
	d1, one := started(t, "twin", nil)
	before, err := book.Read(owned.PlaceOf(one.Dir))
	if err != nil {
		t.Fatal(err)
	}
	d2, two := started(t, "twin", nil) // another directory: another agent's
	if seen, err := d1.Monitor(t.Context(), one); err != nil || seen.Running != "yes" {
		t.Fatalf("after the other one started: %+v %v", seen, err)
	}
	if _, err := d2.Fence(t.Context(), two); err != nil {
		t.Fatal(err)
	}
	if after, err := book.Read(owned.PlaceOf(one.Dir)); err != nil || after.PID != before.PID || !after.alive() {
		t.Errorf("a fence of the other one killed ours: %+v %v", after, err)
	}
	if seen, err := d2.Monitor(t.Context(), two); err != nil || seen.Running != "no" {
		t.Errorf("the fenced one is seen as %+v %v", seen, err)
	}
}

func TestStopNeedsNoEpochAndNoRecord(t *testing.T) {
	_, ref := started(t, "stopped", nil)
	if err := os.WriteFile(owned.PlaceOf(ref.Dir).At(string(book)), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := Stop(t.Context(), ref.Dir, ref.Resource, "")
	for _, pid := range instances(t, ref.Dir) { // killed, and perhaps not dead yet
		s, ok := procset.Look(pid)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		if ok && s.Ended(ctx) != nil {
			t.Errorf("%d lives", pid)
		}
		cancel()
	}
	if err == nil {
		t.Error("that nothing starts again could not be stored, and nobody was told")
	}
	if err := os.Remove(owned.PlaceOf(ref.Dir).At(string(book))); err != nil {
		t.Fatal(err)
	}
	if err := Stop(t.Context(), ref.Dir, ref.Resource, ""); err != nil {
		t.Error(err)
	}
	if _, err := driver().Restart(t.Context(), ref); err != nil { // so that cleanup finds its record
		t.Error(err)
	}
}

func TestAPermissionTakenBackStartsNothing(t *testing.T) {
	dir := t.TempDir()
	ref := refIn(dir, "late")
	ctx := t.Context()
	r, err := change(ctx, ref, func(r *record) error { r.Launch = "first"; return nil })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (target{dir: ref.Dir, id: ref.Resource}).forbid(ctx); err != nil {
		t.Fatal(err)
	}
	if err := claim(ref.Dir, r.Launch); err == nil {
		t.Error("a late helper found its permission after a fence")
	}
	if _, err := change(ctx, ref, func(r *record) error { r.Launch = "second"; return nil }); err != nil {
		t.Fatal(err)
	}
	if err := claim(ref.Dir, "first"); err == nil {
		t.Error("a late helper found its permission after another start")
	}
	if err := claim(ref.Dir, "second"); err != nil {
		t.Error(err)
	}
	if err := claim(ref.Dir, "second"); err == nil {
		t.Error("one permission was used twice")
	}
}

func TestAPortTakenByAStrangerIsSaid(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().(*net.TCPAddr).Port
	ref := refIn(t.TempDir(), "port")
	ref.Spec.Process.Port = taken
	if _, err := driver().Activate(t.Context(), ref); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("got %v", err)
	}
}

func TestAProcessThatEndsBeforeItIsReadyIsSaidWithItsLastWords(t *testing.T) {
	d, ref := driver(), refIn(t.TempDir(), "short")
	ref.Spec.Process.Command = []string{"/bin/sh", "-c", "echo cannot find my hat >&2; exit 3"}
	t.Cleanup(func() { cleanup(t, d, ref) })
	_, err := d.Activate(t.Context(), ref)
	if err == nil || !strings.Contains(err.Error(), "exited with status 3") || !strings.Contains(err.Error(), "cannot find my hat") {
		t.Errorf("got %v", err)
	}
}

func TestWarmIsFrozenAndThawsOnActivation(t *testing.T) {
	d, ref := driver(), refIn(t.TempDir(), "warm")
	ref.Tier = forestall.Warm
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Provision(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	r, err := book.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		t.Fatal(err)
	}
	if s, ok := procset.Look(r.PID); !ok || s.State != 'T' {
		t.Errorf("%+v is not stopped", s)
	}
	if o, err := d.Monitor(t.Context(), ref); err != nil || !o.Ready || !strings.Contains(o.ReadyWhy, "frozen") {
		t.Errorf("%+v %v", o, err)
	}
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if said, err := get(t, d, ref, "/work"); err != nil || said != "worked" {
		t.Errorf("%q %v", said, err)
	}
}

func TestEveryVariableHasItsValueAndThereAreNoOthers(t *testing.T) {
	ref := refIn("/var/lib", "shop-1")
	ref.Source, ref.Spec.Process.Artifact = "10.0.0.2:80", "/opt/shop/1.3"
	for name, v := range variables(ref, 81) {
		if _, known := forestall.ProcessVariables()[name]; !known || v == "" {
			t.Errorf("${%s} is %q", name, v)
		}
	}
}

// cgroups gives a writable cgroup v2 directory, made for this test.
func cgroups(t *testing.T) string {
	t.Helper()
	for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var fs unix.Statfs_t
		if unix.Statfs(root, &fs) != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}
		dir := filepath.Join(root, fmt.Sprintf("forestall-test-%d", os.Getpid()))
		if os.Mkdir(dir, 0o755) == nil {
			t.Cleanup(func() {
				if err := os.Remove(dir); err != nil {
					t.Error(err)
				}
			})
			os.WriteFile(filepath.Join(root, "cgroup.subtree_control"), []byte("+memory"), 0) // perhaps not ours to give
			if err := Delegate(dir); err != nil {
				t.Fatal(err)
			}
			return dir
		}
	}
	t.Skip("no cgroup v2 hierarchy that this user may write to")
	return ""
}

func TestOnlyACgroupDirectoryThatIsOursIsTaken(t *testing.T) {
	for _, dir := range []string{t.TempDir(), "/sys/fs/cgroup/no/such/group", ""} {
		if err := Delegate(dir); err == nil {
			t.Errorf("%q was taken for a delegated cgroup", dir)
		}
	}
}

func TestAMemoryLimitOfAControlGroupReallyKills(t *testing.T) {
	root := cgroups(t)
	if b, err := os.ReadFile(filepath.Join(root, "cgroup.subtree_control")); err != nil || !strings.Contains(string(b), "memory") {
		t.Skip("the memory controller is not delegated on this host (cgroup v1 may hold it)")
	}
	d, ref := driver(), refIn(t.TempDir(), "leaky")
	d.cfg.Cgroup = root
	ref.Spec.Process.Limits.Memory = 64 << 20
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(filepath.Join(groupDir(root, "leaky"), "memory.max")); err != nil || strings.TrimSpace(string(b)) != fmt.Sprint(64<<20) {
		t.Errorf("memory.max %q %v", b, err)
	}
	gone := d.Gone(t.Context(), ref)
	if said, err := get(t, d, ref, "/leak"); err == nil {
		t.Fatalf("it lives: %s", said)
	}
	<-gone
	if o, err := d.Monitor(t.Context(), ref); err != nil || o.Running != "no" || !strings.Contains(o.ReadyWhy, "signal 9") {
		t.Errorf("%+v %v", o, err)
	}
}

func TestWithoutAMemoryControllerTheLimitOfAGroupedProcessIsAnRlimit(t *testing.T) {
	root := cgroups(t)
	if b, err := os.ReadFile(filepath.Join(root, "cgroup.subtree_control")); err != nil || strings.Contains(string(b), "memory") {
		t.Skip("the memory controller is delegated on this host")
	}
	d, ref := driver(), refIn(t.TempDir(), "bounded")
	d.cfg.Cgroup = root
	ref.Spec.Process.Limits.Memory = 2 << 30
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	r, err := book.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", r.PID)); err != nil || !strings.Contains(string(b), fmt.Sprint(2<<30)) {
		t.Errorf("%s %v", b, err)
	}
}

func TestAGroupIsKilledWholeWithWhatTheWorkloadMadeBelowIt(t *testing.T) {
	root := cgroups(t)
	d, ref := driver(), refIn(t.TempDir(), "nested")
	d.cfg.Cgroup = root
	t.Cleanup(func() { cleanup(t, d, ref) })
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	text, err := get(t, d, ref, "/escape")
	pid, aerr := strconv.Atoi(text)
	if err := errors.Join(err, aerr); err != nil {
		t.Fatal(err)
	}
	s, ok := procset.Look(pid)
	if !ok {
		t.Fatal("it ended by itself")
	}
	below := filepath.Join(groupDir(root, "nested"), "below")
	if err := os.Mkdir(below, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(below, "cgroup.procs"), []byte(text), 0); err != nil {
		t.Fatal(err)
	}
	if o, err := d.Monitor(t.Context(), ref); err != nil || o.PIDs != 2 {
		t.Errorf("%+v %v", o, err)
	}
	if res, err := d.Fence(t.Context(), ref); err != nil || !res.Empty {
		t.Fatalf("%+v %v", res, err)
	}
	if now, ok := procset.Look(pid); ok && now.Start == s.Start && !now.Dead() {
		t.Error("what nothing but the control group ties to us lives on")
	}
}

func TestInAControlGroupNothingEscapesAndAFreezeHolds(t *testing.T) {
	root := cgroups(t)
	d, ref := driver(), refIn(t.TempDir(), "grouped")
	d.cfg.Cgroup = root
	t.Cleanup(func() { cleanup(t, d, ref) })
	ref.Tier = forestall.Warm
	if _, err := d.Provision(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(filepath.Join(root, "forestall-grouped", "cgroup.events"))
	if err != nil || !strings.Contains(string(b), "frozen 1") {
		t.Errorf("%q %v", b, err)
	}
	if _, err := d.Activate(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if _, err := get(t, d, ref, "/fork"); err != nil {
		t.Fatal(err)
	}
	if n := len(cgroupMembers(groupDir(root, "grouped"))); n != 3 {
		t.Errorf("%d in the group", n)
	}
	if err := Stop(t.Context(), ref.Dir, ref.Resource, root); err != nil {
		t.Fatal(err)
	}
	if n := len(cgroupMembers(groupDir(root, "grouped"))); n != 0 {
		t.Errorf("%d in the group", n)
	}
}

func BenchmarkMonitorsLookAtTheProcessSet(b *testing.B) {
	r := record{PID: os.Getppid(), Boot: procset.BootID()}
	for b.Loop() {
		if _, err := r.members("/none", ""); err != nil {
			b.Fatal(err)
		}
	}
}
