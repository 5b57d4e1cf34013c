package adoption

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/lazyregexp"
)

var serviceUnit = lazyregexp.New(`(?m)/([^/\s]+\.service)$`)

// Supervisor describes the program that has started a server.
type Supervisor struct {
	// Findings lists how it would start the server again after a fence or a reboot.
	Findings []drivers.Finding
	// Unit is the systemd unit whose main process the server is, or "". Kills is true if that
	// unit stops it with SIGKILL.
	Unit  string
	Kills bool
}

func (s *Supervisor) block(needs drivers.Needs, found, remedy string) {
	s.Findings = append(s.Findings, drivers.Finding{Check: "supervisor", Found: found, Needs: needs, Remedy: remedy, Blocks: true})
}

// Supervision inspects the parent of server.
func Supervision(ctx context.Context, server procset.Proc) (s Supervisor) {
	comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", server.Parent))
	parent := strings.TrimSpace(string(comm))
	if slices.Contains([]string{"supervisord", "runsv", "s6-supervise", "supervise", "supervise-daemo", "mysqld_safe", "mariadbd-safe"}, parent) {
		s.block(drivers.NeedsRestart, parent+" supervises the server and would restart it after a fence", "run the server without it")
	}
	cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", server.PID))
	match := serviceUnit.FindSubmatch(cgroups)
	if match == nil || parent != "systemd" || standalone.Released(string(match[1])) { // the adoption disables a released unit
		return s
	}
	unit := string(match[1])
	out, err := command.New(ctx, []string{"systemctl", "show", "--property=MainPID,Restart,UnitFileState,KillSignal", "--", unit}).Output()
	if err != nil {
		s.block(drivers.NeedsReload, "cannot tell whether systemd would restart the server", fmt.Sprintf("systemctl show %s: %v", unit, err))
		return s
	}
	properties := strings.Fields(string(out))
	if !slices.Contains(properties, "MainPID="+strconv.Itoa(server.PID)) {
		return s
	}
	s.Unit, s.Kills = unit, slices.Contains(properties, "KillSignal=9")
	if slices.Contains(properties, "UnitFileState=enabled") {
		s.block(drivers.NeedsReload, "systemd starts the server at boot", "run systemctl disable "+unit+", which does not stop it")
	}
	if !slices.Contains(properties, "Restart=no") {
		s.block(drivers.NeedsReload, "systemd would restart the server after a fence", "run systemctl edit "+unit+" and set Restart=no under [Service]")
	}
	return s
}
