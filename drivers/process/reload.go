package process

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// launchConfig records what a process was started with.
type launchConfig struct {
	// Values maps spec fields to digests of their values, which may be secret.
	Values map[string]string `json:"values"`
	// Files describes the program and the files that its arguments and environment name.
	Files map[string]inputFile `json:"files,omitempty"`
	// From is forestall.Observed.StartedFrom. It is no part of the spec.
	From string `json:"from,omitempty"`
}

type inputFile struct {
	Field    string `json:"field"`
	Size     int64  `json:"size"`
	Modified int64  `json:"modified"` // Unix nanoseconds
}

// launchConfigOf returns what a process would be started with now.
func launchConfigOf(ref drivers.Ref, port int) *launchConfig {
	spec, vars := ref.Spec.Process, variables(ref, port)
	c := &launchConfig{Values: map[string]string{}, Files: map[string]inputFile{}}
	set := func(field string, value any) {
		c.Values[field] = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%#v", value)))
	}
	watch := func(field, text string) {
		path, err := vars.Expand(text)
		if _, value, ok := strings.Cut(path, "="); ok && !filepath.IsAbs(path) { // --config=/etc/app.conf
			path = value
		}
		if err != nil || !filepath.IsAbs(path) || strings.HasPrefix(path, ref.Dir+"/") || slices.Contains([]string{".log", ".pid", ".lock"}, filepath.Ext(path)) {
			return
		}
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			c.Files[path] = inputFile{field, info.Size(), info.ModTime().UnixNano()}
		}
	}
	if spec.OSUser != "" {
		set("process.os_user", spec.OSUser)
	}
	if spec.EnvFile != "" {
		set("process.env_file", spec.EnvFile)
		watch("process.env_file", spec.EnvFile)
	}
	set("process.limits.memory", spec.Limits.Memory)
	set("process.limits.disk", spec.Limits.Disk)
	set("process.limits.open_files", spec.Limits.OpenFiles)
	for _, name := range slices.Sorted(maps.Keys(spec.Env)) {
		if set("process.env."+name, spec.Env[name]); spec.Image == "" {
			watch("process.env."+name, spec.Env[name])
		}
	}
	if c := spec.Container; spec.Image != "" {
		set("process.image", spec.Artifact)
		set("process.container", fmt.Sprintf("%d %q %q %q %v %v", c.Port, c.Entrypoint, c.Args, c.Volumes, c.HostNetwork, c.Privileged))
		if c.Publish == forestall.PublishRelay {
			set("process.container.publish", c.Publish)
		}
		for _, text := range c.Volumes {
			if v, err := forestall.ParseVolume(text); err == nil && v.ReadOnly {
				watch("process.container.volumes", v.Source)
			}
		}
	}
	set("process.command", spec.Command)
	for i, arg := range spec.Command {
		if i == 0 {
			if program, err := exec.LookPath(arg); err == nil {
				arg = program
			}
		}
		watch("process.command", arg)
	}
	return c
}

// Reload implements drivers.Reloader. A running process cannot change its command,
// environment, port or limits, so Reload only reports how they differ from the spec. It
// also reports a modified program, and modified files that an argument or a variable
// names by absolute path, unless the process writes to them itself.
func (d *Driver) Reload(ctx context.Context, ref drivers.Ref) ([]forestall.PendingChange, error) {
	r, _, err := stateFile.ObserveShared(ref)
	if err != nil || !r.alive() {
		return nil, ref.Wrap("reload", err)
	}
	if _, err := readEnvFile(ref.Spec.Process.EnvFile); err != nil {
		return nil, ref.Wrap("reload", err)
	}
	if ref.Restarting && ref.Spec.Process.Image != "" { // clients must not wait for a pull
		if _, err := d.ensureImage(ctx, ref); err != nil {
			return nil, ref.Wrap("reload", err)
		}
	}
	was, now := r.Launched, launchConfigOf(ref, r.Port)
	if was == nil { // an earlier release started it, so the current spec is the best guess
		delete(now.Values, "process.os_user") // that release had no such field
		ref.Epoch, ref.Task = r.Epoch, r.Task
		_, err := change(ctx, ref, func(r *record) error { r.Launched = now; return nil })
		return nil, ref.Wrap("reload", err)
	}
	details := map[string]string{}
	for _, path := range slices.Sorted(maps.Keys(was.Files)) {
		if f := was.Files[path]; f != now.Files[path] && !openForWriting(d.Processes(ref), path) {
			details[f.Field] = "file " + path + " has changed"
		}
	}
	for field, old := range was.Values {
		if value, ok := now.Values[field]; !ok {
			details[field] = "removed"
		} else if value != old {
			details[field] = "changed"
		}
	}
	for field := range now.Values {
		if was.Values[field] == "" {
			details[field] = "added"
		}
	}
	if port := ref.Spec.Process.Port; port != 0 && port != r.Port {
		details["process.port"] = fmt.Sprintf("%d -> %d", r.Port, port)
	}
	var pending []forestall.PendingChange
	for _, field := range slices.Sorted(maps.Keys(details)) {
		pending = append(pending, forestall.PendingChange{Field: field, Detail: details[field]})
	}
	return pending, nil
}

// openForWriting reports whether one of the processes has path open for writing. The
// permissions of a link in /proc/PID/fd show the mode that the file was opened in.
func openForWriting(pids []int, path string) bool {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	for _, pid := range pids {
		dir := fmt.Sprintf("/proc/%d/fd", pid)
		links, err := os.ReadDir(dir)
		if err != nil {
			continue // the process has exited
		}
		for _, link := range links {
			if target, err := os.Readlink(filepath.Join(dir, link.Name())); err != nil || target != path {
				continue
			}
			if info, err := link.Info(); err == nil && info.Mode()&0o200 != 0 {
				return true
			}
		}
	}
	return false
}
