package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/contain"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

// The start gate makes a single writer fenceable (safety rule 1, docs/adr/0306). A
// drop-in lets the unit start only while a permit file exists. The permit is created
// under the lease, is removed by every fence, and does not survive a reboot.
const (
	unitDir   = "/etc/systemd/system"
	permitDir = "/run/forestall-permits"
)

// needsGate reports whether the unit needs a start gate: its group has a single writer, and
// another member could take over that role.
func needsGate(spec forestall.GroupSpec) bool {
	return spec.WriterPolicy == forestall.Single && len(spec.Members()) > 1
}

func (r record) dropIn() string  { return filepath.Join(unitDir, r.Unit+".d", "zz-forestall.conf") }
func (r record) permit() string  { return filepath.Join(permitDir, string(r.Resource)) }
func (r record) pending() string { return r.permit() + "~" }

// gate returns the drop-in that lets the unit start only while its permit file exists. It uses
// ExecCondition, which unlike a Condition setting also applies to Restart=.
func (r record) gate() string {
	return fmt.Sprintf(`# This unit starts only while it is the primary of Forestall group %s.
# "forestall group release %[1]s" removes this file.
[Service]
ExecCondition=+/usr/bin/test -e %s
`, r.Group, r.permit())
}

func (r record) orphanCheck() string {
	return filepath.Join(unitDir, r.Unit+".d", "zz-forestall-check.conf")
}

// writeOrphanCheck makes a start fail with a message if the gate is closed and the agent's program was deleted.
// The gate alone would skip the start silently. It is a separate file, because earlier releases accept only their
// own text of the gate.
func (r record) writeOrphanCheck() error {
	agent, err := os.Executable()
	if err != nil {
		return err
	}
	const script = `[ -e "$0" ] || [ -e "$1" ] || [ ! -e "$2" ] || { echo "$3" >&2; exit 255; }`
	message := fmt.Sprintf("Forestall was removed, but its start gate still blocks %s. If no other host runs this service, run: grep -lE '[ /]%s[.]?$' %s/zz-forestall*.conf | xargs rm; systemctl daemon-reload",
		r.Unit, r.Resource, filepath.Join(unitDir, "*.d"))
	text := r.companionHeader() + "[Service]\nExecCondition=+" + standalone.CommandLine("/bin/sh", "-c", script, agent, r.permit(), r.dropIn(), message) + "\n"
	return durable.WriteFile(r.orphanCheck(), []byte(text), 0o644)
}

// checkGate returns an error unless the unit's start gate drop-in is loaded and would survive
// a reboot.
func (r record) checkGate(u unit) error {
	content, err := os.ReadFile(r.dropIn())
	loaded := slices.ContainsFunc(u.commands("ExecCondition"), func(c []string) bool { return c[len(c)-1] == r.permit() })
	if err != nil || string(content) != r.gate() || !loaded || !r.Gated {
		return fmt.Errorf("systemd can start %s without a lease, because the start gate %s is not in effect", r.Unit, r.dropIn())
	}
	return nil
}

// checkFence returns an error unless the service and its mounts and sockets have start gates
// and can be stopped.
func (d *Driver) checkFence(ctx context.Context, dir string, r record, u unit) (companions, error) {
	if err := r.checkGate(u); err != nil {
		return companions{}, err
	}
	c, err := d.systemd.findCompanions(ctx, r, u)
	return c, cmp.Or(err, c.checkFenceable(dir), r.checkCompanionGates(c))
}

// checkGateable returns an error if the start gate drop-in could not be installed for the
// unit. It changes nothing.
func (r record) checkGateable(u unit) error {
	if _, supported := u["ExecCondition"]; !supported {
		return fmt.Errorf("a single-writer group with a standby needs systemd 243 or newer: %w", forestall.ErrRefused)
	}
	if content, err := os.ReadFile(r.dropIn()); err == nil && string(content) != r.gate() {
		return fmt.Errorf("%s belongs to another group; release that group, or delete the file: %w", r.dropIn(), forestall.ErrRefused)
	}
	for _, dir := range []string{unitDir, filepath.Dir(permitDir)} {
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return fmt.Errorf("cannot write the start gate to %s: %w; add it to the agent's ReadWritePaths", dir, err)
		}
	}
	return nil
}

// instance describes the unit for the check that its server is among its processes.
func (d *Driver) instance(ref drivers.Ref, r record) contain.Instance {
	return contain.Instance{
		Ref: ref, Port: r.Port,
		Members: func() ([]procset.Proc, error) {
			u := d.lastStatus(ref.Resource)
			return processesOf(cmp.Or(u.text("ControlGroup"), r.Cgroup, u.expectedCgroup()))
		},
	}
}

// expectedCgroup returns the cgroup that the unit gets when it starts, or "" if its slice is unknown.
func (u unit) expectedCgroup() (path string) {
	slice := u.text("Slice")
	if slice == "" {
		return ""
	}
	for i, c := range slice {
		if c == '-' { // a-b.slice is in a.slice
			path += "/" + slice[:i] + ".slice"
		}
	}
	return path + "/" + slice + "/" + u.text("Id")
}

// checkContained returns an error if the server runs outside its unit, as a Docker
// container does. Stopping the unit's processes would not fence it.
func (d *Driver) checkContained(ctx context.Context, ref drivers.Ref, r record) error {
	verified, err := d.servers.Check(ctx, d.instance(ref, r))
	if err == nil && !verified && !r.Portless {
		err = fmt.Errorf("none of its processes listens on TCP port %d; correct the port", r.Port)
	}
	if err != nil {
		return fmt.Errorf("stopping %s may not fence the service, because %w, or use driver external with power fencing: %w", r.Unit, err, forestall.ErrRefused)
	}
	return nil
}

// installGate installs the drop-in that blocks starts without a permit file. It does not
// affect a running unit.
func (d *Driver) installGate(ctx context.Context, r record) error {
	u, err := d.systemd.status(ctx, r.Unit)
	if err != nil || r.checkGate(u) == nil {
		return err
	}
	if err := r.checkGateable(u); err != nil {
		return err
	}
	if err := cmp.Or(os.MkdirAll(filepath.Dir(r.dropIn()), 0o755), durable.WriteFile(r.dropIn(), []byte(r.gate()), 0o644),
		r.writeOrphanCheck(), os.RemoveAll(r.standbyBlock()), d.systemd.reload(ctx)); err != nil {
		return fmt.Errorf("install the start gate: %w", err)
	}
	u, err = d.systemd.status(ctx, r.Unit)
	return cmp.Or(err, r.checkGate(u))
}

// setGate allows or prevents starts of the unit, if its group needs a start gate for fencing.
func (d *Driver) setGate(ctx context.Context, ref drivers.Ref, r *record, open bool) error {
	if !needsGate(ref.Spec) && !r.Gated {
		return nil
	}
	err := stateFile.Edit(owned.PlaceOf(ref.Dir), r, func(r *record) { r.Gated = true })
	switch {
	case !open:
		err = errors.Join(err, r.revoke())
	case err == nil:
		err = r.grant(ctx, ref)
	}
	if err != nil {
		return err
	}
	if err := d.installGate(ctx, *r); err != nil {
		return err
	}
	return d.gateCompanions(ctx, ref.Dir, r)
}

// grant creates the permit file that lets the unit start. It writes a temporary file, checks
// the lease and renames the file. A fence removes the temporary file too, so a stalled agent
// cannot create the permit after its lease has expired.
func (r record) grant(ctx context.Context, ref drivers.Ref) error {
	if ref.MayWrite == nil {
		return fmt.Errorf("%s may start only under a lease: %w", r.Unit, forestall.ErrRefused)
	}
	if err := cmp.Or(os.MkdirAll(permitDir, 0o755), os.WriteFile(r.pending(), []byte(r.Unit), 0o600), ref.MayWrite(ctx)); err != nil {
		return err
	}
	return os.Rename(r.pending(), r.permit())
}

func (r record) revoke() error {
	return errors.Join(os.RemoveAll(r.pending()), os.RemoveAll(r.permit()))
}

func (d *Driver) removeGate(ctx context.Context, r record) error {
	if !r.Gated {
		return nil
	}
	content, err := os.ReadFile(r.dropIn())
	if string(content) == r.gate() {
		err = errors.Join(os.RemoveAll(r.orphanCheck()), durable.Remove(r.dropIn()))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := r.writeCompanionGates(nil); err != nil {
		return err
	}
	if err := d.systemd.reload(ctx); err != nil {
		return err
	}
	return r.revoke()
}
