package contain

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// dialWithin leaves most of a status check's second to the driver.
const dialWithin = 300 * time.Millisecond

// listeners returns the host's listening sockets for the instance's address.
func listeners(in Instance) (procset.Sockets, error) {
	ip, _ := netip.ParseAddr(in.Ref.Host) // a host name matches every address
	return procset.Listening(ip, uint16(in.Port))
}

func dial(ctx context.Context, in Instance) (net.Conn, error) {
	return (&net.Dialer{Timeout: dialWithin}).DialContext(ctx, "tcp", owned.Address(in.Ref.Host, in.Port))
}

// accepts reports whether anything serves the instance's port.
func accepts(ctx context.Context, in Instance) bool {
	if sockets, err := listeners(in); err != nil || len(sockets) > 0 {
		return true
	}
	c, err := dial(ctx, in)
	if err == nil {
		_ = c.Close()
	}
	return err == nil || ctx.Err() != nil
}

// reached connects to the instance and returns the listening sockets at which the connection has
// arrived, also through address translation and in another network namespace. They are empty if the
// connection has left the host. If it fails, the result is direct, unless those sockets were closed.
func reached(ctx context.Context, in Instance, members []procset.Proc, direct procset.Sockets) (sockets procset.Sockets, served bool) {
	c, err := dial(ctx, in)
	if err != nil {
		if len(direct) > 0 {
			direct, _ = listeners(in)
		}
		return direct, len(direct) > 0
	}
	defer c.Close()
	from, to := c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()
	self := procset.Proc{PID: os.Getpid()}
	if sockets = listenersOf(self, func(s procset.TCPSocket) bool { return s.Remote.Port() == from.Port() && s.Local.Port() == to.Port() }); len(sockets) > 0 {
		return sockets, true
	}
	others, _ := procset.Find(func(procset.Proc) bool { return true })
	seen := map[string]bool{}
	for i, p := range slices.Concat([]procset.Proc{self}, members, others) {
		namespace, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", p.PID))
		if err == nil && seen[namespace] || err != nil && i > len(members) {
			continue
		}
		seen[namespace] = true
		// The source address may be translated too, but its port is kept if possible.
		for name := range listenersOf(p, func(s procset.TCPSocket) bool { return s.Remote.Port() == from.Port() }) {
			sockets[name] = true
		}
	}
	if len(sockets) == 0 { // a server may have reset the connection
		sockets, _ = listeners(in)
	}
	return sockets, true
}

// listenersOf returns the listening sockets, in the network namespace of p, that have accepted a
// matching connection.
func listenersOf(p procset.Proc, matches func(procset.TCPSocket) bool) procset.Sockets {
	var listening []procset.TCPSocket
	var accepted []netip.AddrPort
	_ = p.EachTCP(func(s procset.TCPSocket) bool { // fails if p has exited
		if s.Listening {
			listening = append(listening, s)
		} else if matches(s) {
			accepted = append(accepted, s.Local)
		}
		return true
	})
	found := procset.Sockets{}
	for _, l := range listening {
		if slices.ContainsFunc(accepted, func(a netip.AddrPort) bool {
			return a == l.Local || a.Port() == l.Local.Port() && l.Local.Addr().IsUnspecified()
		}) {
			found[l.Name] = true
		}
	}
	return found
}

// heldBy returns nil unless one of the processes has one of the sockets open. The returned function
// cheaply reports whether it still has.
func heldBy(processes []procset.Proc, sockets procset.Sockets) func() bool {
	if len(sockets) == 0 {
		return nil
	}
	for _, p := range processes {
		if link, target, _ := findFile(p, func(target string) bool { return sockets[target] }); link != "" {
			return func() bool { now, _ := os.Readlink(link); return now == target }
		}
	}
	return nil
}

// servesUnseen reports whether p serves the port although it is not seen to hold one of the sockets.
// Either it runs its own network stack, as QEMU does, or its files are unreadable, as after it has gained
// a capability. In that case the socket must belong to its user, and the agent must be able to stop it.
func servesUnseen(p procset.Proc, sockets procset.Sockets) (serves bool) {
	link, _, err := findFile(p, func(target string) bool { return target == "/dev/net/tun" })
	if errors.Is(err, fs.ErrPermission) && p.Signal(0) == nil {
		_ = p.EachTCP(func(s procset.TCPSocket) bool { // fails if p has exited
			serves = serves || sockets[s.Name] && s.User == userOf(p.PID)
			return s.Listening
		})
	}
	return serves || link != ""
}

// findFile returns the link in /proc and the target of the first open file of p that matches.
func findFile(p procset.Proc, matches func(target string) bool) (link, target string, err error) {
	dir := fmt.Sprintf("/proc/%d/fd/", p.PID)
	files, err := os.ReadDir(dir)
	for _, f := range files {
		target, err := os.Readlink(dir + f.Name())
		if errors.Is(err, fs.ErrPermission) {
			return "", "", err
		}
		if err == nil && matches(target) {
			return dir + f.Name(), target, nil
		}
	}
	return "", "", err
}
