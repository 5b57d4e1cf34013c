//go:build !linux

package link

import (
	"net"
	"syscall"
)

// Only the CLI runs on other systems, where keepalives alone check a connection.

func limitRetransmissions(string, string, syscall.RawConn) error { return nil }

func stalled(*net.TCPConn) bool { return false }
