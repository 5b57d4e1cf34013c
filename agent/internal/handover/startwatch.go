package handover

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// StartWatch detects agents that start on a data directory. An agent of any
// release opens the lock file first and keeps it open. The kernel queues the
// inotify event before that open returns, and every query drains the queue, so a
// start is never missed or seen late. A watcher library, which delivers events
// asynchronously, cannot guarantee that.
type StartWatch struct {
	fd int

	mu      sync.Mutex // guards the fields below
	started bool
	opened  time.Time // zero if the file has been closed since
}

// WatchStarts begins to watch the lock file of a data directory.
func WatchStarts(lockFile string) (*StartWatch, error) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("watch %s: %w; check fs.inotify.max_user_instances", lockFile, err)
	}
	if _, err := unix.InotifyAddWatch(fd, lockFile, unix.IN_OPEN|unix.IN_CLOSE|unix.IN_ATTRIB|unix.IN_MOVE_SELF); err != nil {
		return nil, errors.Join(fmt.Errorf("watch %s: %w; check data_dir and run as the agent's user", lockFile, err), unix.Close(fd))
	}
	return &StartWatch{fd: fd}, nil
}

// Close ends the watch.
func (w *StartWatch) Close() error { return unix.Close(w.fd) }

// seen reports whether an agent may have started since the watch began. It is
// also true after anything that could hide a start, such as removal of the file.
func (w *StartWatch) seen() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drain()
	return w.started
}

// uptime returns how long a new agent has been running, or 0 if there is none.
func (w *StartWatch) uptime() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.drain(); w.opened.IsZero() {
		return 0
	}
	return max(time.Since(w.opened), 1)
}

func (w *StartWatch) drain() {
	var event [unix.SizeofInotifyEvent]byte // events of a file have no name
	for {
		if _, err := unix.Read(w.fd, event[:]); err != nil {
			w.started = w.started || !errors.Is(err, unix.EAGAIN)
			return
		}
		switch mask := binary.NativeEndian.Uint32(event[4:]); {
		case mask&unix.IN_CLOSE != 0:
			w.opened = time.Time{}
		case mask&unix.IN_OPEN != 0:
			w.started, w.opened = true, time.Now()
		default:
			w.started = true
		}
	}
}
