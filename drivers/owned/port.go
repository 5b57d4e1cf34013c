package owned

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/portlock"
	"github.com/forestall/forestall/internal/host/procset"
)

// Address returns host:port, or "" if port is 0.
func Address(host string, port int) string {
	if port == 0 {
		return ""
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// The range of automatically chosen ports. It is below the kernel's default ephemeral range
// (from 32768), in which an outgoing connection can take a free port at any time.
const firstPort, lastPort = 20000, 32767

// FreePort returns the port for a server and checks that it is free. It uses the port
// from the spec, or else the previous port had. If both are 0, it searches from a hash
// of the resource's directory for a port that no other resource on this host has
// reserved. If the spec uses ${metrics_port}, the same applies to the next port.
func FreePort(ref drivers.Ref, spec, had int) (int, error) {
	needed, extra := []int{0}, 0 // offsets from the port
	if ref.Spec.Process.NamesMetricsPort() {
		needed = append(needed, 1)
	}
	if ref.Spec.Redis != nil { // a second port that is in use must not keep a server down
		extra = forestall.RedisTLSPortOffset
	}
	taken := func(first int, offsets []int) (port int, err error) {
		for _, offset := range offsets {
			if err := free(ref.Host, first+offset); err != nil {
				return first + offset, err
			}
		}
		return 0, nil
	}
	wanted := slices.Compact(append(slices.Clip(needed), max(extra, len(needed)-1)))
	if want := cmp.Or(spec, had); want != 0 {
		if port, err := taken(want, needed); err != nil {
			return 0, fmt.Errorf("port %d is not available; stop %s or configure another port: %w", port, userOf(port), err)
		}
		_ = reserve(ref.Dir, want, wanted) || reserve(ref.Dir, want, needed) // a configured or recorded port is used even if it is reserved
		return want, nil
	}
	h := fnv.New32a()
	fmt.Fprint(h, ref.Dir)
	n := uint32(lastPort - firstPort + 1 - extra)
	for i := range uint32(1000) {
		port := firstPort + int((h.Sum32()+i*7919)%n)
		if port+slices.Max(wanted) > lastPort || !reserve(ref.Dir, port, wanted) {
			continue
		}
		if _, err := taken(port, wanted); err == nil {
			return port, nil
		}
	}
	return 0, fmt.Errorf("no free port on %s between %d and %d", ref.Host, firstPort, lastPort)
}

// userOf describes the process that listens on port.
func userOf(port int) string {
	sockets, _ := procset.Listening(netip.Addr{}, uint16(port)) // without them, it is not named
	if len(sockets) > 0 {
		if users, _ := procset.Find(sockets.HeldBy); len(users) > 0 {
			return fmt.Sprintf("process %d (%s in %s)", users[0].PID, filepath.Base(users[0].Program()), users[0].Directory())
		}
	}
	return "the process that uses it"
}

// reservations holds this process's port reservations, by resource directory.
var reservations = struct {
	sync.Mutex
	byDir map[string]reservation
}{byDir: map[string]reservation{}}

type reservation struct {
	port    int
	release []func() // one for each port
}

// reserve reserves the ports at the given offsets from port for the resource in dir, replacing its previous reservation. It
// returns false if another resource holds one of them. It also releases the ports of removed
// resources.
func reserve(dir string, port int, offsets []int) bool {
	reservations.Lock()
	defer reservations.Unlock()
	if r := reservations.byDir[dir]; r.port == port && len(r.release) == len(offsets) {
		return true
	}
	for other, r := range reservations.byDir {
		if _, err := os.Stat(other); other == dir || errors.Is(err, os.ErrNotExist) {
			for _, release := range r.release {
				release()
			}
			delete(reservations.byDir, other)
		}
	}
	for _, i := range offsets {
		release, ok := portlock.Reserve(port + i)
		if !ok {
			return false
		}
		reservations.byDir[dir] = reservation{port, append(reservations.byDir[dir].release, release)}
	}
	return true
}

func free(host string, port int) error {
	address, err := net.ResolveTCPAddr("tcp", Address(host, port)) // a slow lookup must not delay forks
	if err != nil {
		return err
	}
	return portlock.Probe("tcp", address.String())
}
