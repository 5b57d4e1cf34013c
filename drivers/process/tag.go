package process

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers/owned"
)

// A daemon can leave its session, overwrite its environment and close its files,
// but it keeps its resource limits. Linux has not enforced RLIMIT_LOCKS since
// 2.4.25, so the driver stores a tag in that limit to recognize every descendant
// of an instance without a cgroup.

// tagOf returns the RLIMIT_LOCKS value that marks the processes of the instance in dir. The
// value is too large to be a real limit.
func tagOf(dir string) uint64 {
	sum := sha256.Sum256([]byte(owned.PlaceOf(dir)))
	return 1<<62 | binary.BigEndian.Uint64(sum[:])>>2
}

// setTag stores tag in the calling process's RLIMIT_LOCKS, unless the hard limit is too low.
func setTag(tag uint64) error {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_LOCKS, &l); err != nil || l.Max < tag {
		return err
	}
	l.Cur = tag
	return unix.Setrlimit(unix.RLIMIT_LOCKS, &l)
}

func hasTag(pid int, tag uint64) bool {
	var l unix.Rlimit
	if err := unix.Prlimit(pid, unix.RLIMIT_LOCKS, nil, &l); !errors.Is(err, unix.EPERM) || os.Geteuid() != 0 {
		return l.Cur == tag
	}
	// Fall back to /proc: in a container, root usually lacks the capability that prlimit needs.
	limits, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", pid))
	return err == nil && bytes.Contains(limits, fmt.Appendf(nil, " %d ", tag))
}
