package process

import "golang.org/x/sys/unix"

// isEmptyDir reports whether path is a readable directory without entries. It runs in every status
// check, so it reads only the first few entries.
func isEmptyDir(path string) bool {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	var entries [512]byte // enough for the longest name
	for {
		n, err := unix.Getdents(fd, entries[:])
		if err != nil || n == 0 {
			return err == nil
		}
		if _, found, _ := unix.ParseDirent(entries[:n], 1, nil); found > 0 {
			return false
		}
	}
}
