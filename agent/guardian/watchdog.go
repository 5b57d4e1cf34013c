package guardian

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Watchdog resets the host unless it is kicked regularly. It fences the writer if the
// agent and both guardians are killed or frozen together.
type Watchdog interface {
	Kick() error   // arms the watchdog and postpones the reset
	Disarm() error // called when no lease is held
}

// WatchdogDevice is a Linux watchdog device such as /dev/watchdog. The device is open
// only while it is armed.
type WatchdogDevice struct {
	Path    string
	Timeout time.Duration // from the last kick to the reset; whole seconds

	f *os.File
}

// Kick implements Watchdog.
func (w *WatchdogDevice) Kick() error {
	if w.f == nil {
		f, err := os.OpenFile(w.Path, os.O_WRONLY, 0)
		if err != nil {
			return fmt.Errorf("watchdog: %w", err)
		}
		w.f = f
		if err := unix.IoctlSetPointerInt(int(f.Fd()), unix.WDIOC_SETTIMEOUT, int(w.Timeout/time.Second)); err != nil && !errors.Is(err, unix.ENOTTY) {
			return errors.Join(fmt.Errorf("watchdog: set the timeout: %w", err), w.Disarm())
		}
	}
	if _, err := w.f.Write([]byte{0}); err != nil {
		return fmt.Errorf("watchdog: %w", err)
	}
	return nil
}

// Disarm implements Watchdog. It writes the magic close character 'V' before closing
// the device.
func (w *WatchdogDevice) Disarm() error {
	if w.f == nil {
		return nil
	}
	_, err := w.f.Write([]byte{'V'})
	err = errors.Join(err, w.f.Close())
	w.f = nil
	return err
}

// watch kicks the watchdog each Tick while something is held and no lease is
// over whose holder was not seen stopped. When the guardian ends in order it is
// left as it is: armed, if something is held, until the next guardian kicks it.
func (g *Guardian) watch(ctx context.Context) {
	said := ""
	ticks := time.NewTicker(Tick)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		var err error
		switch held, late := g.held(); {
		case late:
			continue
		case held:
			err = g.cfg.Watchdog.Kick()
		default:
			err = g.cfg.Watchdog.Disarm()
		}
		if now := fmt.Sprint(err); err != nil && now != said {
			said = now
			g.cfg.Log.Error("watchdog device failed; it may not reset the host when needed", "err", err)
		}
	}
}

// held reports whether there is anything to guard, and whether any of it is
// there although its lease is over.
func (g *Guardian) held() (held, late bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.cfg.Clock()
	for _, s := range g.groups {
		_, over, _ := s.Overdue(now)
		held, late = held || s.Holder != "" || s.Stopping != "", late || over
	}
	return held, late
}
