// Package standalone hands the server of a released resource to systemd without restarting it, and
// takes it back at a later adoption (docs/adr/0372).
package standalone

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

// Role is what a released server is, as the operator is told.
type Role string

// The roles of a released server.
const (
	Primary Role = "primary"
	Active  Role = "active"
	Standby Role = "standby"
	// Former is not started at boot, because its data has diverged from the primary's or may have.
	Former Role = "former primary"
)

// Service describes a released server and how it is started.
type Service struct {
	Ref     drivers.Ref
	Role    Role
	Address string
	Data    string
	// Main is the main process, or zero if the server is stopped. Members lists all of its processes.
	Main    procset.Proc
	Members func() ([]procset.Proc, error)
	// Attaches is set instead of Main if Command waits for a server that already runs, such as a container.
	Attaches bool
	// Unit is the unit that ran the server before its adoption. If it is empty or no longer
	// installed, a unit is generated from the fields below.
	Unit string

	Command []string
	Account owned.Account
	// EnvironmentFile is a file that WriteEnvironment has written, or empty.
	EnvironmentFile string
	// SocketDir is created before each start if it is missing, as it is below /run after a reboot.
	SocketDir string
	// StopSignal, such as INT, is sent to the main process alone. Default: SIGTERM to all processes.
	StopSignal string
	// StopTimeout is the time until SIGKILL. Default: an hour.
	StopTimeout time.Duration
	// Settings holds further lines of the [Service] section.
	Settings []string
}

// Obstacle returns why the resource in dir cannot get a unit, or "".
func Obstacle(dir string) string {
	switch _, err := os.Stat("/run/systemd/system"); {
	case err != nil:
		return "this host does not run systemd"
	case os.Geteuid() != 0:
		return "the agent does not run as root"
	case strings.HasPrefix(owned.PlaceOf(dir).String(), filepath.Clean(os.TempDir())+"/"):
		return "the agent's data directory is temporary"
	}
	return ""
}

// HandOver makes systemd restart the server after a crash and start it at boot. It starts a stopped
// primary, unless the group is stopped. It returns a description for the operator, and can be repeated.
func HandOver(ctx context.Context, s Service) (string, error) {
	what := fmt.Sprintf("%s at %s", s.Role, s.Address)
	if s.Ref.Role == forestall.RoleNone { // the rollback of an adoption leaves the unit as it was
		return what + ", data in " + s.Data, Restore(ctx, s.Unit)
	}
	if why := Obstacle(s.Ref.Dir); why != "" {
		return fmt.Sprintf("%s, data in %s; no unit was installed, because %s; %s", what, s.Data, why, s.manualStart()), nil
	}
	unit, err := s.install(ctx)
	if err != nil {
		return "", fmt.Errorf("install a systemd unit: %w", err)
	}
	what = fmt.Sprintf("%s, unit %s, data in %s", what, unit, s.Data)
	if s.Role == Former || s.Ref.Spec.Stopped() {
		return what + "; the unit is disabled", disable(ctx, unit)
	}
	running := s.Main.Alive()
	if s.Role == Standby && !running { // its group may still be managed, and may need the port for a new standby
		return what + "; it is stopped, so the unit is disabled", disable(ctx, unit)
	}
	if err := enable(ctx, unit); err != nil {
		return "", err
	}
	if running {
		note, err := s.rotateLogs(unit)
		if err != nil {
			return "", fmt.Errorf("install a logrotate rule: %w", err)
		}
		return what + note, s.supervise(ctx, unit)
	}
	if !s.Attaches {
		what += "; it was stopped, and is being started"
	}
	return what, systemctl(ctx, "start", "--no-block", "--", unit)
}

func (s Service) manualStart() string {
	if len(s.Command) == 0 {
		return "start it as before its adoption"
	}
	line := "cd " + ShellWords(s.Data) + " && "
	if s.EnvironmentFile != "" {
		line += "set -a && . " + ShellWords(s.EnvironmentFile) + " && "
	}
	if s.Account.SwitchTo {
		line += ShellWords("setpriv", "--init-groups", "--reuid", s.Account.Name, "--regid", fmt.Sprint(s.Account.GID)) + " "
	}
	return "to start it: " + line + ShellWords(s.Command...)
}

// install writes the unit, or the drop-in that lets the operator's unit restart the server.
func (s Service) install(ctx context.Context) (unit string, err error) {
	if Installed(ctx, s.Unit) {
		return s.Unit, allowRestarts(ctx, s.Unit)
	}
	unit = s.Ref.Spec.Driver + "-" + string(s.Ref.Resource) + ".service"
	path := filepath.Join(unitDir, unit)
	if old, _ := os.ReadFile(path); Installed(ctx, unit) && !strings.Contains(string(old), s.workingDirectory()) {
		return "", fmt.Errorf("%s exists and runs something else; rename it", unit)
	}
	return unit, writeUnitFile(ctx, path, s.unitText())
}

// allowRestarts overrides the settings that an adoption requires of an existing unit.
func allowRestarts(ctx context.Context, unit string) error {
	text := releasedHeader + "[Service]\n" + restartSettings
	if p, err := show(ctx, unit); err == nil && (p["KillSignal"] == "9" || dropInContains(unit, "KillSignal=")) {
		text += "KillSignal=SIGTERM\n" // a managed MySQL server must be stopped with SIGKILL
	}
	return writeUnitFile(ctx, dropIn(unit), text)
}

func enable(ctx context.Context, unit string) error {
	return errors.Join(setDebianStart(unit, "manual", "auto"), systemctl(ctx, "enable", "--", unit))
}

func disable(ctx context.Context, unit string) error {
	return errors.Join(setDebianStart(unit, "auto", "manual"), systemctl(ctx, "disable", "--", unit))
}

func writeUnitFile(ctx context.Context, path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := durable.WriteFile(path, []byte(text), 0o644); err != nil {
		return err
	}
	return systemctl(ctx, "daemon-reload")
}
