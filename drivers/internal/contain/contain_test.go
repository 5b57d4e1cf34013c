package contain

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/testkit/need"
)

// TestMain also serves as a server that keeps its inherited files open until its input ends.
func TestMain(m *testing.M) {
	if mode := os.Getenv("SERVER"); mode != "" {
		if mode == "unreadable" { // as after gaining a capability
			_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
		}
		fmt.Print("ready")
		_, _ = io.Copy(io.Discard, os.Stdin)
		return
	}
	m.Run()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// server starts a server, which inherits l unless that is nil.
func server(t *testing.T, mode string, l *net.TCPListener) procset.Proc {
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Env = []string{"SERVER=" + mode}
	if l != nil {
		socket, err := l.File()
		check(t, err)
		defer socket.Close()
		cmd.ExtraFiles = []*os.File{socket}
	}
	_, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	_, err = out.Read(make([]byte, 5))
	check(t, err)
	p, _ := procset.Look(cmd.Process.Pid)
	return p
}

func listen(t *testing.T) (*net.TCPListener, int) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	check(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, l.Addr().(*net.TCPAddr).Port
}

func TestAgentWithoutRootFindsTheServer(t *testing.T) {
	rootsPort, _ := strconv.Atoi(os.Getenv("ROOTS_PORT"))
	if rootsPort == 0 {
		need.Root(t, "serve a port as another user")
		_, port := listen(t)
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run", t.Name())
		cmd.Dir, cmd.Env = "/", []string{"ROOTS_PORT=" + strconv.Itoa(port)}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	expect := func(name string, want bool, port int, members ...procset.Proc) {
		t.Helper()
		ref := drivers.Ref{Dir: t.TempDir(), Host: "127.0.0.1", Spec: forestall.GroupSpec{WriterPolicy: forestall.Single}}
		verified, err := new(Tracker).Check(t.Context(), Instance{Ref: ref, Port: port, Members: func() ([]procset.Proc, error) { return members, nil }})
		if verified != want || (err == nil) != want {
			t.Errorf("%s: got %t, %v", name, verified, err)
		}
	}
	idle := server(t, "plain", nil)
	l, port := listen(t)
	server(t, "plain", l) // it keeps the socket too, as systemd does for socket activation
	expect("a worker that has inherited the socket", true, port, idle, server(t, "plain", l))
	l, port = listen(t)
	expect("a server whose files are unreadable", true, port, server(t, "unreadable", l))
	expect("another user's server", false, rootsPort, idle)
	expect("another user's server, and a member whose files are unreadable", false, rootsPort, server(t, "unreadable", nil))
}

func TestFailedInspectionIsNoProof(t *testing.T) {
	members, failure := []procset.Proc{server(t, "plain", nil)}, error(syscall.EMFILE)
	ref := drivers.Ref{Dir: t.TempDir(), Spec: forestall.GroupSpec{WriterPolicy: forestall.Single}}
	var tracker Tracker
	for range 2 {
		report := forestall.Observed{Running: "yes", Data: &forestall.DataState{}}
		tracker.Observe(t.Context(), Instance{Ref: ref, Members: func() ([]procset.Proc, error) { return members, failure }}, &report)
		if (report.Data.Unfenceable != "") != (failure != nil) {
			t.Errorf("listing the processes returned %v, and unfenceable is %q", failure, report.Data.Unfenceable)
		}
		failure = nil
	}
}
