package prereq

import (
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/portlock"
	"github.com/forestall/forestall/internal/host/procset"
)

// Port returns an error if a process listens on the TCP port. Port 0 passes.
//
// Binding a free port, however briefly, could make a concurrent start fail. Port therefore reads
// the kernel's socket table, and binds only to confirm a conflict: the table does not show
// whether an IPv6 socket also accepts IPv4.
func Port(host string, port int) error {
	if port == 0 {
		return nil
	}
	address, err := net.ResolveTCPAddr("tcp", owned.Address(host, port))
	if err != nil {
		return nil
	}
	listeners, _ := procset.Listening(address.AddrPort().Addr(), uint16(port)) // an unreadable table proves nothing
	if len(listeners) > 0 && errors.Is(portlock.Probe("tcp", address.String()), syscall.EADDRINUSE) {
		return fmt.Errorf("port %d is in use; stop the process that listens on it, or configure another port", port)
	}
	return nil
}
