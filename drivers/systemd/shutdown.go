package systemd

import (
	"context"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"
)

// shutdownUnit hands over the host's work when it is stopped; see tools/package.
const shutdownUnit = "forestall-shutdown.service"

// stopAfterHandOver keeps a unit running at shutdown until shutdownUnit has stopped. That unit
// is ordered only after the enabled units, so a transient one links it to this unit.
func (m *manager) stopAfterHandOver(ctx context.Context, name string) error {
	link := "forestall-after-" + strings.ReplaceAll(name, "@", "-")
	if u, err := m.status(ctx, link); err != nil || u.text("LoadState") == "loaded" {
		return err
	}
	conn, err := m.connect(ctx)
	if err != nil {
		return err
	}
	_, err = conn.StartTransientUnitContext(ctx, link, "replace", []dbus.Property{
		dbus.PropDescription("Forestall: stop " + name + " only after the hand-over"), dbus.PropAfter(name), dbus.PropBefore(shutdownUnit),
		dbus.PropType("oneshot"), dbus.PropRemainAfterExit(true), dbus.PropExecStart([]string{"/bin/true"}, false),
	}, nil)
	return err
}

// stopMode returns the job mode for stopping a unit. During a shutdown, the unit's stop job
// is queued behind the hand-over, which waits for that stop, so the ordering must be ignored.
func stopMode(ctx context.Context, conn *dbus.Conn) string {
	if state, err := conn.SystemStateContext(ctx); err == nil && state.Value.Value() == "stopping" {
		return "ignore-dependencies"
	}
	return "replace"
}
