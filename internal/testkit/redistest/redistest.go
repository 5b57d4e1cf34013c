// Package redistest runs Redis servers as an operator would, for tests that adopt them.
package redistest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/host/procset"
)

// Server is a Redis server or Sentinel on loopback with its own directory.
type Server struct {
	Program, Dir, Config, Address string
	Port, PID                     int
}

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// account returns the user redis if the test runs as root, and otherwise nil.
func account(tb testing.TB) *syscall.Credential {
	if os.Getuid() != 0 {
		return nil
	}
	u, err := user.Lookup("redis")
	check(tb, err)
	uid, _ := strconv.Atoi(u.Uid)
	gid, _ := strconv.Atoi(u.Gid)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}

func giveToServer(tb testing.TB, paths ...string) {
	for _, path := range paths {
		if a := account(tb); a != nil {
			check(tb, os.Chown(path, int(a.Uid), int(a.Gid)))
		}
	}
}

// New creates dir with a redis.conf that ends with lines, in which ${port} is replaced.
func New(tb testing.TB, program, dir, lines string) *Server {
	tb.Helper()
	addresses, err := local.Ports(1)
	check(tb, err)
	s := &Server{Program: program, Dir: dir, Config: filepath.Join(dir, "redis.conf"), Address: addresses[0]}
	_, port, _ := net.SplitHostPort(s.Address)
	s.Port, _ = strconv.Atoi(port)
	check(tb, os.Mkdir(dir, 0o750))
	text := fmt.Sprintf("bind 127.0.0.1\nport %s\ndir %q\nlogfile log\nrepl-diskless-sync-delay 0\n%s\n", port, dir, os.Expand(lines, func(string) string { return port }))
	check(tb, os.WriteFile(s.Config, []byte(text), 0o640))
	giveToServer(tb, dir, s.Config)
	return s
}

// Start starts the server and waits until it listens. It is killed when the test ends.
func (s *Server) Start(tb testing.TB, args ...string) *Server {
	tb.Helper()
	cmd := exec.Command(s.Program, append([]string{s.Config}, args...)...)
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Credential: account(tb)}
	check(tb, cmd.Start())
	s.PID = cmd.Process.Pid
	tb.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	for end := time.Now().Add(time.Minute); s.Runs() && time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if c, err := net.Dial("tcp", s.Address); err == nil {
			check(tb, c.Close())
			return s
		}
	}
	log, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
	tb.Fatalf("the server did not start:\n%s", log)
	return nil
}

// Runs reports whether the process of the last Start is running.
func (s *Server) Runs() bool {
	q, ok := procset.Look(s.PID)
	return ok && !q.Dead()
}

// Certificate writes a certificate for 127.0.0.1 and its key to dir, replacing earlier ones. It
// is valid for servers and clients. The first call for a directory creates the CA.
func Certificate(tb testing.TB, dir, name string) (certFile, keyFile, caFile string) {
	tb.Helper()
	certFile, keyFile, caFile = filepath.Join(dir, "redis.crt"), filepath.Join(dir, "redis.key"), filepath.Join(dir, "ca.crt")
	issue := func(args ...string) {
		common := []string{"req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"}
		if out, err := exec.Command("openssl", append(common, args...)...).CombinedOutput(); err != nil {
			tb.Fatalf("openssl: %v\n%s", err, out)
		}
	}
	if _, err := os.Stat(caFile); err != nil {
		issue("-subj", "/CN=ca", "-out", caFile, "-keyout", caFile+".key")
	}
	issue("-subj", "/CN="+name, "-addext", "subjectAltName=IP:127.0.0.1", "-CA", caFile, "-CAkey", caFile+".key", "-out", certFile, "-keyout", keyFile)
	giveToServer(tb, certFile, keyFile, caFile)
	return certFile, keyFile, caFile
}
