package systemd

import (
	"context"
	"syscall"
	"time"

	"github.com/forestall/forestall/drivers/internal/graceful"
)

// prepareRelay inspects a unit before its stop. With KillMode=process, systemd signals only the main
// process, and leaves a wrapper's program running. The returned function sends that program SIGTERM,
// and waits for it during the rest of grace and of TimeoutStopSec.
func (u unit) prepareRelay(grace time.Duration) func(context.Context) {
	onlyMain := u.text("KillMode") == "process" && len(u.commands("ExecStop")) == 0 && property[int32](u, "KillSignal") == int32(syscall.SIGTERM)
	if grace <= 0 || !onlyMain || !u.active() {
		return func(context.Context) {}
	}
	if timeout := u.limit("TimeoutStopUSec"); timeout > 0 {
		grace = min(grace, time.Duration(timeout)*time.Microsecond)
	}
	all, _ := processesOf(u.text("ControlGroup")) // the kill that follows reports an error
	tree, deadline := graceful.Observe(int(property[uint32](u, "MainPID")), all, 0), time.Now().Add(grace)
	return func(ctx context.Context) {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		tree.Relay(ctx)
	}
}
