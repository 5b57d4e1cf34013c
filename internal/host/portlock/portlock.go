// Package portlock reserves port numbers between processes. A port that was checked
// and found free can be handed out again until its server binds it, and whenever that
// server restarts. A reservation covers those gaps.
//
// A reservation is an abstract Unix socket named after the port. Like the port, it
// belongs to the network namespace. It needs no file or permission, and the kernel
// releases it when its process exits. It is advisory: it does not prevent a bind.
// ui/test/ports.js takes the same reservations.
package portlock

import (
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"syscall"
)

// Reserve reserves port for all addresses and protocols, and reports false if the port
// is already reserved. The reservation lasts while release is reachable and has not
// been called.
//
// If the system does not permit the socket, Reserve succeeds without a reservation, so
// that callers can still use a port that is free.
func Reserve(port int) (release func(), ok bool) {
	// Pad the abstract socket's name to the full length of sun_path. Some versions of Node.js do
	// so, and all programs must use the same name.
	var name [108]byte
	copy(name[:], "@forestall-port-"+strconv.Itoa(port))
	l, err := net.Listen("unix", string(name[:]))
	if err != nil {
		return func() {}, !errors.Is(err, syscall.EADDRINUSE)
	}
	return func() { _ = l.Close() }, true
}

// Probe binds a TCP or UDP address and closes it again. It returns the error of the bind.
//
// A child process holds its parent's sockets between fork and exec, which would keep the
// address in use after Probe has returned. Probe therefore delays forks.
func Probe(network, address string) error {
	// Go checks once for pidfd support, with a fork that ignores ForkLock. Make it do so now.
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Release()
	}
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	var socket io.Closer
	var err error
	if network == "udp" {
		socket, err = net.ListenPacket(network, address)
	} else {
		socket, err = net.Listen(network, address)
	}
	if err != nil {
		return err
	}
	return socket.Close()
}

// Close closes l and frees its port, even if a child process holds the socket between fork and exec.
func Close(l *net.TCPListener) error {
	if raw, err := l.SyscallConn(); err == nil { // otherwise it is already closed
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) })
	}
	return l.Close()
}
