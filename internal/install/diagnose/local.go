//go:build linux

package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/internal/host/watchdog"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/conf"
)

// daemon has the settings of a server or agent that the checks need.
type daemon struct {
	ID           string   `json:"id"`
	Address      string   `json:"address"`
	DataDir      string   `json:"data_dir"`
	TLSDir       string   `json:"tls_dir"`
	Listen       string   `json:"listen"`
	Gossip       string   `json:"gossip"`
	Peer         string   `json:"peer"`
	Servers      []string `json:"servers"`
	WorkloadUser string   `json:"workload_user"`
	Watchdog     string   `json:"watchdog"`
}

// Local checks the server or agent (role) that is configured in dir. It returns false if
// there is none.
func (r *Report) Local(ctx context.Context, dir, role string) bool {
	path, subject := filepath.Join(dir, role+".yaml"), "local "+role
	var d daemon
	data, err := os.ReadFile(path)
	if err == nil {
		err = conf.DecodeKnown(path, data, &d)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false
	case errors.Is(err, fs.ErrPermission):
		r.Problem(Warning, "permissions", subject, "not checked: "+err.Error(), "run forestall doctor as root")
		return true
	case err != nil || d.DataDir == "" || rejects(ctx, role, path):
		r.Problem(Failed, "service", subject, path+" is invalid", fmt.Sprintf("correct what this command reports: forestall-%s -config %s -check-config", role, path))
		return true
	}
	d.TLSDir = cmp.Or(d.TLSDir, filepath.Join(d.DataDir, "tls"))
	for n := 2; role == "server"; n++ { // a server may have rejoined under a new ID
		successor := filepath.Join(d.DataDir, fmt.Sprintf("%s.%d", d.ID, n), "tls")
		if !tlsx.HasIdentity(successor) {
			break
		}
		d.TLSDir = successor
	}
	if dir == setup.ConfigDir {
		r.unit(ctx, role, d, path)
	}
	r.mode(path, 0o002, "writable by all users", "o-w")
	r.mode(d.DataDir, 0o002, "writable by all users", "o-w")
	renew := RenewServer
	if role == "agent" {
		renew = RenewAgent
		r.agent(ctx, d, path)
	}
	r.identity(d.TLSDir, renew)
	for purpose, address := range map[string]string{"API": d.Listen, "gossip": d.Gossip, "peer": d.Peer} {
		if address != "" {
			r.Port(ctx, subject, purpose, address, ThisHost)
		}
	}
	return true
}

// rejects reports whether the daemon that is installed next to this program rejects path.
func rejects(ctx context.Context, role, path string) bool {
	self, err := os.Executable()
	if err == nil {
		err = exec.CommandContext(ctx, filepath.Join(filepath.Dir(self), "forestall-"+role), "-config", path, "-check-config").Run()
	}
	exit, ran := errors.AsType[*exec.ExitError](err)
	return ran && exit.ExitCode() == 2
}

func (r *Report) agent(ctx context.Context, d daemon, path string) {
	const subject = "local agent"
	if err := setup.CheckAddress(ctx, d.Address); err != nil {
		detail, remedy, _ := strings.Cut(err.Error(), "; ")
		r.Problem(Failed, "ports", subject, detail, remedy)
	}
	for _, server := range d.Servers {
		r.Port(ctx, "server "+server, "API", server, ThisHost)
	}
	if d.Watchdog != "" { // only the guardian may open the device; the cluster's checks have its result
		if err := (&watchdog.Device{Path: d.Watchdog}).Check(); err != nil && !errors.Is(err, watchdog.ErrUnverified) {
			r.Watchdog(subject, err.Error(), "")
		}
	}
	if ownerOf(d.DataDir) != "0" {
		return // an unprivileged agent runs workloads as its own user
	}
	switch u, err := user.Lookup(cmp.Or(d.WorkloadUser, "nobody")); { // the leader reports a node that still defaults to root
	case err != nil:
		r.Problem(Failed, "permissions", subject, "workload_user: "+err.Error(), "create the user, or correct "+path)
	case u.Uid == "0":
		r.Problem(Warning, "permissions", subject, "workloads run as root by default", "change workload_user in "+path)
	default:
		for dir := d.DataDir; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			if info, err := os.Stat(dir); err == nil && info.Mode()&0o001 == 0 && ownerOf(dir) != u.Uid {
				r.Problem(Failed, "permissions", dir, "workloads cannot reach their data below this directory", "chmod o+x "+dir)
			}
		}
	}
}

func (r *Report) identity(dir, renew string) {
	if _, err := tlsx.Load(dir, slog.New(slog.DiscardHandler)); errors.Is(err, fs.ErrPermission) {
		r.Problem(Warning, "permissions", dir, "not checked: permission denied", "run forestall doctor as root")
		return
	} else if err != nil {
		r.Problem(Failed, "certificates", dir, err.Error(), "restore the directory, or join again with a new token")
		return
	}
	r.CertificateFile(filepath.Join(dir, "node.crt"), renew)
	r.CertificateFile(filepath.Join(dir, "ca.crt"), RenewCA)
	for _, name := range []string{"node.key", "ca.key", "gossip.key"} {
		r.KeyFile(filepath.Join(dir, name))
	}
}

// ownerOf returns the user ID of a file's owner, or "" if it is unknown.
func ownerOf(path string) string {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil {
		return ""
	}
	return strconv.Itoa(int(stat.Uid))
}

// unit checks the systemd unit, if there is one, and that its user owns its files.
func (r *Report) unit(ctx context.Context, role string, d daemon, config string) {
	name := "forestall-" + role
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=LoadState,ActiveState,UnitFileState,KillMode,MainPID,User", name).Output()
	unit := map[string]string{}
	for line := range strings.FieldsSeq(string(out)) {
		key, value, _ := strings.Cut(line, "=")
		unit[key] = value
	}
	if err != nil || unit["LoadState"] != "loaded" {
		return
	}
	program, _ := os.Readlink("/proc/" + unit["MainPID"] + "/exe") // empty while the unit is stopped
	switch {
	case role == "agent" && unit["KillMode"] != "process":
		r.Problem(Failed, "service", name, "restarting the unit would kill the workloads and the guardian", "set KillMode=process with: systemctl edit "+name)
	case unit["ActiveState"] != "active":
		r.Problem(Failed, "service", name, "the unit is "+unit["ActiveState"], "see journalctl -u "+name+", then run: systemctl start "+name)
	case unit["UnitFileState"] == "disabled":
		r.Problem(Warning, "service", name, "the unit does not start at boot", "systemctl enable "+name)
	case strings.HasSuffix(program, " (deleted)"):
		r.Problem(Warning, "service", name, "the program was upgraded, but the previous release is still running", "systemctl restart "+name)
	default:
		r.Pass("service")
	}
	u, err := user.Lookup(cmp.Or(unit["User"], "root"))
	if err != nil || u.Uid == "0" {
		return
	}
	paths := []string{d.DataDir, filepath.Join(d.DataDir, "raft", "raft.db"), d.TLSDir, filepath.Join(d.TLSDir, "node.key"), filepath.Join(d.TLSDir, "ca.key"), filepath.Join(d.TLSDir, "gossip.key")}
	if info, err := os.Stat(config); err == nil && info.Mode()&0o044 == 0 {
		paths = append(paths, config)
	}
	for _, path := range paths {
		if !slices.Contains([]string{"", u.Uid}, ownerOf(path)) {
			r.Problem(Failed, "permissions", path, "the owner is not the unit's user", "chown -R "+u.Username+": "+path)
		}
	}
}
