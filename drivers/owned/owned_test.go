package owned

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/testkit/bitrot"
)

// testRecord is a state record with one driver-specific field.
type testRecord struct {
	Entry
	Names []string `json:"names,omitempty"`
}

const testFile Book[testRecord, *testRecord] = "note.json"

func refIn(t *testing.T) drivers.Ref {
	t.Helper()
	return drivers.Ref{Task: "t/1", Group: "g", Resource: "r", Epoch: 7, Dir: filepath.Join(t.TempDir(), "r"), Host: "127.0.0.1"}
}

// stored returns the content of the state file without its checksum.
func stored(t *testing.T, ref drivers.Ref) string {
	t.Helper()
	b, err := os.ReadFile(PlaceOf(ref.Dir).At(string(testFile)))
	if err == nil {
		b, err = durable.Unseal(b)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return string(b)
}

func TestAdmitStoresTaskAndEpoch(t *testing.T) {
	ref := refIn(t)
	if testFile.In(PlaceOf(ref.Dir)) {
		t.Error("a state file exists before the first task")
	}
	r, err := testFile.AdmitAnd(ref, func(r *testRecord) error { r.Port, r.Names = 80, []string{"a"}; return nil })
	if err != nil || !testFile.In(PlaceOf(ref.Dir)) {
		t.Fatal(err)
	}
	// The stored format must not change: an agent reads state files written by earlier releases.
	if got, want := stored(t, ref), `{"resource":"r","group":"g","epoch":7,"task":"t/1","port":80,"names":["a"]}`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	ref.Epoch, ref.Task = 8, "t/2"
	if r, err = testFile.Admit(ref); err != nil || r.Epoch != 8 || r.Task != "t/2" || r.Port != 80 {
		t.Errorf("%+v %v", r, err)
	}
	again, err := testFile.Read(PlaceOf(ref.Dir))
	if diff := cmp.Diff(r, again, cmp.AllowUnexported(testRecord{})); diff != "" || err != nil {
		t.Errorf("%s %v", diff, err)
	}
}

func TestRejectedTaskLeavesStateFileUnchanged(t *testing.T) {
	refused := errors.New("no")
	for _, c := range []struct {
		name string
		ref  func(*drivers.Ref)
		edit error
		want error
	}{
		{"an older epoch", func(r *drivers.Ref) { r.Epoch-- }, nil, forestall.ErrStaleEpoch},
		{"another resource's directory", func(r *drivers.Ref) { r.Resource = "other" }, nil, forestall.ErrRefused},
		{"another group's directory", func(r *drivers.Ref) { r.Group = "other" }, nil, forestall.ErrRefused},
		{"an edit that fails", func(r *drivers.Ref) { r.Epoch++ }, refused, refused},
	} {
		t.Run(c.name, func(t *testing.T) {
			ref := refIn(t)
			if _, err := testFile.Admit(ref); err != nil {
				t.Fatal(err)
			}
			was := stored(t, ref)
			c.ref(&ref)
			r, err := testFile.AdmitAnd(ref, func(r *testRecord) error { r.Port = 1; return c.edit })
			if !errors.Is(err, c.want) || r.Port != 0 || r.Epoch != 7 || stored(t, ref) != was {
				t.Errorf("%+v %v: %s", r, err, stored(t, ref))
			}
		})
	}
}

func TestObserveReadsStateFileAndRejectsOtherResource(t *testing.T) {
	ref := refIn(t)
	if _, o, err := testFile.Observe(ref); err != nil || o.Running != "unknown" || o.Address != "" || o.Epoch != 0 {
		t.Errorf("%+v %v", o, err)
	}
	if _, err := testFile.AdmitAnd(ref, func(r *testRecord) error { r.Port = 80; return nil }); err != nil {
		t.Fatal(err)
	}
	ref.Epoch = 0 // a status check has no epoch
	if r, o, err := testFile.Observe(ref); err != nil || o.Address != "127.0.0.1:80" || o.Epoch != 7 || r.Port != 80 {
		t.Errorf("%+v %+v %v", r, o, err)
	}
	ref.Resource = "other"
	if _, _, err := testFile.Observe(ref); !errors.Is(err, forestall.ErrRefused) {
		t.Error(err)
	}
}

func TestResourceRemovalKeepsUnrelatedFiles(t *testing.T) {
	ref := refIn(t)
	p := PlaceOf(ref.Dir)
	if _, there, err := testFile.Leave(ref); there || err != nil {
		t.Errorf("no directory: %t %v", there, err)
	}
	write := func(name string) {
		if err := os.WriteFile(p.At(name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(ref.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	write("lock")
	if _, there, err := testFile.Leave(ref, "lock"); !there || err != nil {
		t.Errorf("only the driver's lock file: %t %v", there, err)
	}
	write(".theirs")
	if _, _, err := testFile.Leave(ref, "lock"); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("a directory with a foreign file: %v", err)
	}
	if _, err := testFile.Admit(ref); err != nil {
		t.Fatal(err)
	}
	if _, there, err := testFile.Leave(ref, "lock"); !there || err != nil {
		t.Errorf("a directory with a state file: %t %v", there, err)
	}
	for range 2 { // an interrupted removal can be repeated
		if err := testFile.Remove(p, p.At("lock"), p.Data()); err != nil {
			t.Fatal(err)
		}
	}
	left, err := os.ReadDir(ref.Dir)
	if err != nil || len(left) != 1 || left[0].Name() != ".theirs" {
		t.Errorf("%v %v", left, err)
	}
}

func TestCorruptStateFileIsAnError(t *testing.T) {
	ref := refIn(t)
	if err := os.Mkdir(ref.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(PlaceOf(ref.Dir).At(string(testFile)), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, admitted := testFile.Admit(ref)
	_, _, seen := testFile.Observe(ref)
	_, _, left := testFile.Leave(ref)
	if admitted == nil || seen == nil || left == nil || stored(t, ref) != "{" {
		t.Errorf("%v, %v, %v", admitted, seen, left)
	}
}

func TestFreePortPrefersSpecThenPreviousPort(t *testing.T) {
	ref := refIn(t)
	first, err := FreePort(ref, 0, 0)
	if err != nil || first < firstPort || first > lastPort {
		t.Fatalf("%d %v", first, err)
	}
	if kept, err := FreePort(ref, 0, first+1); err == nil && kept != first+1 {
		t.Errorf("%d", kept)
	}
	l, err := net.Listen("tcp", Address("127.0.0.1", first))
	if err != nil {
		t.Fatal(err) // FreePort has reserved the port
	}
	defer l.Close()
	if second, err := FreePort(ref, 0, 0); err != nil || second == first {
		t.Errorf("%d %v", second, err)
	}
	if _, err := FreePort(ref, 0, first); err == nil {
		t.Error("the previous port was returned although it is in use")
	}
	if _, err := FreePort(ref, first, first+1); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("the spec's port is taken: %v", err)
	}
}

func TestOpenLogRotatesLargeFile(t *testing.T) {
	p := PlaceOf(t.TempDir())
	if err := os.Mkdir(p.Log(), 0o700); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(p.Log(), "stderr")
	if err := os.WriteFile(path, make([]byte, maxLog+1), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := p.OpenLog("stderr")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	old, err1 := os.Stat(path + ".1")
	now, err2 := os.Stat(path)
	if err1 != nil || err2 != nil || old.Size() != maxLog+1 || now.Size() != 0 {
		t.Errorf("%v %v", err1, err2)
	}
}

func TestLastLinesReadsLastFourKiB(t *testing.T) {
	p := PlaceOf(t.TempDir())
	if got := p.LastLines(); got != nil {
		t.Errorf("%q", got)
	}
	if err := os.Mkdir(p.Log(), 0o700); err != nil {
		t.Fatal(err)
	}
	for output, want := range map[string][]string{
		"":              nil,
		"one\ntwo\n":    {"one", "two"},
		"\n only \n\n ": {"only"},
		strings.Repeat("long", 2<<10) + "\nlast\n": {strings.Repeat("long", 1<<10)[6:], "last"},
	} {
		if err := os.WriteFile(filepath.Join(p.Log(), "stderr"), []byte(output), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := p.LastLines(); !slices.Equal(got, want) {
			t.Errorf("%.20q: got %.40q, want %.40q", output, got, want)
		}
	}
}

func TestEachProcessExitIsReportedOnce(t *testing.T) {
	p := PlaceOf(t.TempDir())
	if err := os.Mkdir(p.Log(), 0o700); err != nil {
		t.Fatal(err)
	}
	members := func() ([]procset.Proc, error) {
		return procset.Find(func(q procset.Proc) bool { return q.Bears(p.Marker()) })
	}
	look := func() (first procset.Proc, all []procset.Proc, err error) {
		if all, err = members(); len(all) > 0 {
			first = all[0]
		}
		return first, all, err
	}
	scans, saw := 0, make(chan struct{}, 100)
	counted := func() (procset.Proc, []procset.Proc, error) { scans++; return look() }
	watched := func() (procset.Proc, []procset.Proc, error) {
		first, all, err := look()
		if len(all) > 0 {
			saw <- struct{}{}
		}
		return first, all, err
	}
	var w Watch
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	gone := w.Gone(ctx, "r", watched)
	t.Cleanup(func() { Kill(context.Background(), members) })
	for round := range 2 {
		cmd := exec.Command("sleep", "600")
		cmd.Env = []string{p.Marker()}
		child, err := w.Launch("r", p, cmd)
		if err != nil || !child.Alive() || w.Exit("r") != "" {
			t.Fatalf("%+v %q %v", child, w.Exit("r"), err)
		}
		scans = 0
		for range 3 {
			if pids, err := w.PIDs("r", counted); err != nil || !slices.Equal(pids, []int{child.PID}) || scans != 1 {
				t.Errorf("%v %v after %d scans", pids, err, scans)
			}
		}
		<-saw // Gone reports only exits of processes that it has seen
		if round == 0 {
			if err := child.Signal(syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
		} else if err := Kill(ctx, members); err != nil {
			t.Fatal(err)
		}
		if _, open := <-gone; !open {
			t.Fatal("the exit was not reported")
		}
		if pids, err := w.PIDs("r", counted); err != nil || len(pids) != 0 {
			t.Errorf("%v %v", pids, err)
		}
		if how := w.Exit("r"); round == 0 && how != "ended by signal 15 (terminated)" {
			t.Errorf("%q", how)
		}
	}
	cancel()
	if _, open := <-gone; open {
		t.Error("one exit was reported twice")
	}
}

func TestExitStatusIsKeptIfProcessExitsBeforeStartIsAnnounced(t *testing.T) {
	var w Watch
	short := func(status string) {
		t.Helper()
		w.Begin("r")
		cmd := exec.Command("/bin/sh", "-c", "exit "+status)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		p, ok := procset.Look(cmd.Process.Pid)
		if !ok || p.Ended(t.Context()) != nil {
			t.Fatal("the process was not seen to exit")
		}
		w.Reap("r", p) // a goroutine that waits for the exit can do this at any time
		w.Announce("r")
	}
	short("3")
	if how := w.Exit("r"); how != "exited with status 3" {
		t.Errorf("exit status %q", how)
	}
	w.Begin("r")
	if how := w.Exit("r"); how != "" {
		t.Errorf("exit status %q after a new start", how)
	}
}

func TestLaunchReportsMissingProgram(t *testing.T) {
	p := PlaceOf(t.TempDir())
	if err := os.Mkdir(p.Log(), 0o700); err != nil {
		t.Fatal(err)
	}
	var w Watch
	if _, err := w.Launch("r", p, exec.Command("/no/such/server")); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "start server: ") {
		t.Error(err)
	}
}

func TestStateFileDetectsFlippedBit(t *testing.T) {
	ref := refIn(t)
	if _, err := testFile.AdmitAnd(ref, func(n *testRecord) error { n.Port, n.Names = 5432, []string{"a"}; return nil }); err != nil {
		t.Fatal(err)
	}
	bitrot.Flip(t, ref.Dir, func(dir string) (string, error) {
		n, err := testFile.Read(PlaceOf(dir))
		return fmt.Sprintf("%+v", n), err
	})
}

func FuzzStateFileRoundTrip(f *testing.F) {
	f.Add([]byte(`{"resource":"r","group":"g","epoch":7,"task":"t/1","port":5432,"names":["a"]}`))
	f.Add([]byte(`{"epoch":-1}`))
	p := PlaceOf(f.TempDir())
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := os.WriteFile(p.At(string(testFile)), data, 0o600); err != nil {
			t.Fatal(err)
		}
		n, err := testFile.Read(p)
		if err != nil {
			return
		}
		if err := testFile.Edit(p, &n, func(n *testRecord) { n.Port++ }); err != nil {
			t.Fatal(err)
		}
		if again, err := testFile.Read(p); err != nil || !reflect.DeepEqual(again, n) {
			t.Errorf("%q: %+v became %+v, %v", data, n, again, err)
		}
	})
}

func TestDirectoryOfReleasedProcessIsNotReused(t *testing.T) {
	p := PlaceOf(refIn(t).Dir)
	if err := testFile.CheckUnused(p); err != nil {
		t.Fatal(err)
	}
	released := exec.CommandContext(t.Context(), "sleep", "60")
	released.Env = []string{p.Marker()}
	if err := released.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = released.Wait() }) // the context kills it

	for q, _ := procset.Look(released.Process.Pid); !q.Bears(p.Marker()); { // until its exec has finished
		time.Sleep(time.Millisecond)
	}
	if err := testFile.CheckUnused(p); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("a directory whose marker a process has: %v", err)
	}
}
