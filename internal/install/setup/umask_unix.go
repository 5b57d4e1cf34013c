//go:build unix

package setup

import "syscall"

// ResetUmask gives this process systemd's default umask. Under a stricter one, such as 077, a setup
// would create directories that the server's user and the workloads cannot enter.
func ResetUmask() { syscall.Umask(0o022) }
