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

// kickWatchdog kicks the watchdog every Tick while a writer is guarded, unless a writer has
// outlived its lease. A clean exit leaves the watchdog as it is: if a lease is held, it stays
// armed until the next guardian kicks it.
func (g *Guardian) kickWatchdog(ctx context.Context) {
	lastLogged := ""
	ticks := time.NewTicker(Tick)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		var err error
		switch held, late := g.watchdogState(); {
		case late:
			continue
		case held:
			err = g.cfg.Watchdog.Kick()
		default:
			err = g.cfg.Watchdog.Disarm()
		}
		if message := fmt.Sprint(err); err != nil && message != lastLogged {
			lastLogged = message
			g.cfg.Log.Error("watchdog device failed; it may not reset the host when needed", "err", err)
		}
	}
}

// watchdogState reports whether any writer is guarded, and whether any writer has not stopped
// although its lease has expired.
func (g *Guardian) watchdogState() (held, late bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.cfg.Clock()
	for _, s := range g.groups {
		_, over, _ := s.Overdue(now)
		held, late = held || s.Holder != "" || s.Stopping != "", late || over
	}
	return held, late
}
