package textfile

import (
	"fmt"
	"os"
	"sync/atomic"
)

// guard is global, so that no reader of a file that a spec names can forget it.
var guard atomic.Pointer[func(path, target string) error]

// SetGuard makes this package pass each file that it has opened to permit, with the path to which its links led.
// A check before the opening could not see a link that is swapped in between. It needs Linux's /proc.
func SetGuard(permit func(path, target string) error) { guard.Store(&permit) }

func open(path string) (*os.File, error) {
	f, err := os.Open(path)
	permit := guard.Load()
	if err != nil || permit == nil {
		return f, err
	}
	target, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err == nil {
		err = (*permit)(path, target)
	}
	if err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}
