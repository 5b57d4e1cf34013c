//go:build !unix

package setup

// ResetUmask does nothing, because this system has no umask.
func ResetUmask() {}
