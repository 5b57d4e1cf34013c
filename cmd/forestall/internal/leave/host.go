package leave

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/install/inventory"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/conf"
)

const (
	configDir    = setup.ConfigDir
	agentConfig  = configDir + "/agent.yaml"
	serverConfig = configDir + "/server.yaml"
	archiveDir   = "/var/lib/forestall-left"
	// leavingFile exists once the host no longer needs the cluster. It links to the directory that
	// receives the host's files, and lets an interrupted command continue without a login.
	leavingFile = configDir + "/leaving"
)

// host is the machine on which the command runs.
type host struct {
	inventory.Host
	env    *cli.Env
	server struct {
		ID        string `json:"id"` // empty if the host has no server
		DataDir   string `json:"data_dir"`
		TLSDir    string `json:"tls_dir"`
		Listen    string `json:"listen"`
		Advertise string `json:"advertise"`
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func inspect(ctx context.Context, env *cli.Env) (*host, error) {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return nil, cli.Usagef("run this command as root on the host that leaves, or name the host: forestall leave HOST")
	}
	h := &host{env: env}
	if text, err := textfile.ReadFile(serverConfig); err == nil {
		if err := conf.DecodeKnown(serverConfig, text, &h.server); err != nil {
			return nil, conf.Within(serverConfig, err)
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	out, err := runAgent(ctx, "check-removal", "-json")
	if errors.Is(err, exec.ErrNotFound) && !exists(agentConfig) {
		return h, nil
	} else if err != nil {
		return nil, err
	}
	return h, json.Unmarshal(out, &h.Host)
}

// runAgent runs a subcommand of the agent's program, which has the drivers.
func runAgent(ctx context.Context, args ...string) ([]byte, error) {
	program := "forestall-agent"
	if self, err := os.Executable(); err == nil && exists(filepath.Join(filepath.Dir(self), program)) {
		program = filepath.Join(filepath.Dir(self), program)
	}
	return run(ctx, program, args...)
}

func run(ctx context.Context, program string, args ...string) ([]byte, error) {
	out, err := exec.CommandContext(ctx, program, args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
		err = errors.New(string(bytes.TrimSpace(exit.Stderr)))
	}
	return out, err
}

func (h *host) name() string       { return cmp.Or(h.Node, h.server.ID) }
func (h *host) isConfigured() bool { return h.name() != "" }
func (h *host) isLeaving() bool    { return exists(leavingFile) }
func (h *host) isClean() bool      { return !h.isConfigured() && !h.isLeaving() && len(h.Gates) == 0 }

// isClone reports whether the agent is configured for an address that this host lacks.
func (h *host) isClone() bool {
	var agent struct {
		Gossip string `json:"gossip"`
	}
	if text, err := textfile.ReadFile(agentConfig); err != nil || conf.DecodeKnown(agentConfig, text, &agent) != nil {
		return false
	}
	at, err := netip.ParseAddrPort(agent.Gossip)
	return err == nil && !at.Addr().IsUnspecified() && !setup.IsLocal(at.Addr())
}

func (h *host) hasAssignedWork() bool {
	return slices.ContainsFunc(h.Workloads, func(w inventory.Workload) bool { return w.Assigned })
}

func (h *host) serverKeys() string {
	return cmp.Or(h.server.TLSDir, filepath.Join(h.server.DataDir, "tls"))
}

// trusts reports whether a CA file is that of this host's cluster. Another cluster may have a host of the same name.
func (h *host) trusts(caFile string) bool {
	theirs, _ := os.ReadFile(caFile) // a missing file has no fingerprints
	for _, dir := range []string{filepath.Join(h.DataDir, "tls"), h.serverKeys()} {
		ours, _ := os.ReadFile(filepath.Join(dir, "ca.crt"))
		if filepath.IsAbs(dir) && slices.ContainsFunc(tlsx.Fingerprints(ours), func(f string) bool { return slices.Contains(tlsx.Fingerprints(theirs), f) }) {
			return true
		}
	}
	return false
}

func (h *host) hasLogin() bool {
	login, err := h.env.LoadContext()
	return err == nil && h.trusts(login.CACert)
}

// serverWasRemoved reports whether this host's server rejects requests for that reason. It uses the server's
// own certificate, because the removal has revoked the host's login.
func (h *host) serverWasRemoved(ctx context.Context) bool {
	if h.server.ID == "" {
		return false
	}
	keys := h.serverKeys()
	c, err := h.env.Dial(client.Context{
		Addresses: []string{cmp.Or(h.server.Advertise, h.server.Listen)},
		CACert:    filepath.Join(keys, "ca.crt"), Cert: filepath.Join(keys, "node.crt"), Key: filepath.Join(keys, "node.key"),
	}, func(string, error) {})
	if err != nil {
		return false
	}
	defer c.Close()
	err = h.env.WithTimeout(ctx, func(ctx context.Context) error {
		_, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{Consistency: "stale"})
		return err
	})
	return errors.Is(err, forestall.ErrPermissionDenied) || errors.Is(err, forestall.ErrNotLeader) // a member answers this even without a leader
}

// tearDown stops Forestall on the host, releases what is left, and moves its files aside.
func (h *host) tearDown(ctx context.Context, r *report, start []string) error {
	if err := stopUnits(ctx); err != nil {
		return err
	}
	out, err := runAgent(ctx, "release-all", "-start", strings.Join(start, ","))
	for line := range strings.Lines(string(out)) {
		r.did("%s", strings.TrimSpace(line))
	}
	if err != nil && (h.Node != "" || !errors.Is(err, exec.ErrNotFound)) {
		return err
	}
	if h.server.DataDir != "" && exists(h.server.DataDir) {
		lock, err := durable.Lock(filepath.Join(h.server.DataDir, "lock"))
		if err != nil {
			return fmt.Errorf("the server is still running; stop it: %w", err)
		}
		defer lock.Close()
	}
	archive, err := os.Readlink(leavingFile)
	if err == nil {
		err = errors.Join(h.moveFiles(ctx, archive), deleteSecrets(archive))
	}
	if err != nil {
		return err
	}
	if data, _ := os.ReadDir(filepath.Join(h.DataDir, "resources")); h.DataDir != "" && len(data) > 0 {
		r.did("workload data remains in %s; do not delete that directory", filepath.Join(h.DataDir, "resources"))
	}
	r.did("%s has left; its keys and secrets were deleted, and its configuration and audit log are now in %s", hostName(h.name()), archive)
	return os.Remove(leavingFile)
}

// stopUnits records that the host is leaving, and then stops the agent and the server.
func stopUnits(ctx context.Context) error {
	if !exists(leavingFile) {
		archive := filepath.Join(archiveDir, time.Now().UTC().Format("20060102T150405Z"))
		if err := cmp.Or(os.MkdirAll(configDir, 0o755), os.Symlink(archive, leavingFile)); err != nil {
			return err
		}
	}
	if !exists("/run/systemd/system") {
		return nil
	}
	for _, unit := range []string{"forestall-snapshot.timer", "forestall-agent.service", "forestall-server.service", "forestall-shutdown.service"} {
		if state, _ := run(ctx, "systemctl", "show", "--property=LoadState", unit); !bytes.Contains(state, []byte("=loaded")) {
			continue
		}
		if _, err := run(ctx, "systemctl", "disable", "--quiet", "--now", unit); err != nil {
			return fmt.Errorf("stop %s: %w", unit, err)
		}
	}
	return nil
}

// moveFiles moves everything but workload data below archive. The configuration files come last,
// because a repeated command finds the other files through them.
func (h *host) moveFiles(ctx context.Context, archive string) error {
	if err := os.MkdirAll(archive, 0o700); err != nil {
		return err
	}
	paths, err := h.dropLogins()
	if err != nil {
		return err
	}
	if h.server.TLSDir != "" {
		paths = append(paths, h.server.TLSDir)
	}
	for _, dir := range []string{h.DataDir, h.server.DataDir} { // each may be a mount point
		entries, _ := os.ReadDir(dir) // it is "" or missing on a host without that role
		for _, e := range entries {
			if !slices.Contains([]string{"resources", "lost+found"}, e.Name()) {
				paths = append(paths, filepath.Join(dir, e.Name()))
			}
		}
	}
	for _, path := range append(paths, agentConfig, serverConfig) {
		if !exists(path) {
			continue
		}
		to := filepath.Join(archive, path)
		if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
			return err
		}
		if _, err := run(ctx, "mv", "--no-target-directory", "--backup=numbered", "--", path, to); err != nil { // it also moves between file systems
			return err
		}
	}
	return nil
}

// dropLogins removes the contexts of this cluster that init, join or login have saved for root, and returns
// the directories of their keys.
func (h *host) dropLogins() (dirs []string, _ error) {
	path := client.ContextFile(h.env.Getenv)
	var file client.Contexts
	if conf.ReadFile(path, &file) != nil {
		return nil, nil
	}
	for name, c := range file.Contexts {
		if c.CACert == filepath.Join(name, "ca.crt") && h.trusts(filepath.Join(filepath.Dir(path), c.CACert)) {
			dirs = append(dirs, filepath.Join(filepath.Dir(path), name))
			if delete(file.Contexts, name); file.Current == name {
				file.Current = ""
			}
		}
	}
	text, err := conf.Marshal(file)
	if err != nil || len(dirs) == 0 {
		return nil, err
	}
	return dirs, durable.WriteFile(path, text, 0o600)
}
