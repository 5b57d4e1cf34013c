package selffence

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Device is a watchdog, which resets the host unless it is fed. It stays armed when the process
// exits.
type Device interface {
	// Arm starts the timer, and returns the timeout that the device uses.
	Arm(timeout time.Duration) (time.Duration, error)
	// Feed restarts the timer.
	Feed() error
	// Disarm stops the timer, even if an earlier process started it.
	Disarm() error
}

// Linux returns the watchdog device at path.
func Linux(path string) Device { return &linuxDevice{path: path, class: "/sys/class/watchdog"} }

// Name returns the kernel's name for the device at path.
func Name(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if name := filepath.Base(path); name != "watchdog" {
		return name
	}
	return "watchdog0"
}

type linuxDevice struct {
	path, class string
	file        *os.File
}

// open starts the timer, unless it could never be stopped again.
func (d *linuxDevice) open() error {
	if d.file != nil {
		return nil
	}
	if _, err := os.Stat(d.path); err != nil {
		return fmt.Errorf("%w; load the watchdog's kernel module, or correct self_fence.device", err)
	}
	switch nowayout, err := os.ReadFile(filepath.Join(d.class, Name(d.path), "nowayout")); {
	case err != nil:
		return fmt.Errorf("cannot verify that %s can be disarmed: %w; use a device that is listed in %s", d.path, err, d.class)
	case strings.TrimSpace(string(nowayout)) != "0":
		return fmt.Errorf("%s cannot be disarmed; load its kernel module with nowayout=0", d.path)
	}
	var err error
	if d.file, err = os.OpenFile(d.path, os.O_WRONLY, 0); errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("another program uses %s; stop it, or unset RuntimeWatchdogSec in systemd", d.path)
	}
	return err
}

func (d *linuxDevice) Arm(timeout time.Duration) (time.Duration, error) {
	if err := d.open(); err != nil {
		return 0, err
	}
	fd := int(d.file.Fd())
	switch info, err := unix.IoctlGetWatchdogInfo(fd); {
	case err != nil:
		return 0, fmt.Errorf("%s is not a watchdog device: %w", d.path, err)
	case info.Options&unix.WDIOF_MAGICCLOSE == 0:
		return 0, fmt.Errorf("%s would stop if the agent were killed, because it lacks magic close; use another device", d.path)
	case info.Options&unix.WDIOF_ALARMONLY != 0:
		return 0, fmt.Errorf("%s does not reset the host; use another device", d.path)
	}
	// A device may round the timeout, or have a fixed one. Only the value that it reports counts.
	_ = unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(timeout/time.Second))
	seconds, err := unix.IoctlGetUint32(fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return 0, fmt.Errorf("read the timeout of %s: %w", d.path, err)
	}
	return time.Duration(seconds) * time.Second, nil
}

func (d *linuxDevice) Feed() error {
	_, err := d.file.Write([]byte{0})
	return err
}

func (d *linuxDevice) Disarm() error {
	if err := d.open(); err != nil {
		return err
	}
	_, err := d.file.WriteString("V") // the magic close character
	err = errors.Join(err, d.file.Close())
	d.file = nil
	return err
}
