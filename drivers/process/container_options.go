package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// innerPort returns the container's port that is published at the instance's port, or 0 if none is.
func innerPort(spec forestall.GroupSpec, image engine.Image, port int) (int, error) {
	switch p, exposed := spec.Process, image.Ports(); {
	case spec.IsWorker(), p.Container.HostNetwork:
		return 0, nil
	case p.Container.Port != 0:
		return p.Container.Port, nil
	case p.Names("${port}"), p.Names("${address}"):
		return port, nil
	case len(exposed) == 1:
		return exposed[0], nil
	case len(exposed) > 1:
		return 0, fmt.Errorf("process.container.port: the image exposes the ports %v; set the one that clients use", exposed)
	}
	return 0, errors.New("process.container.port: the image exposes no port; set the one on which it listens")
}

// containerOptions returns the environment of the instance's container, and its options, image and
// arguments for create or run. It creates the mounted directories below ${data}.
func containerOptions(ctx context.Context, ref drivers.Ref, image engine.Image, port, inner int) (env, args []string, err error) {
	spec, c, vars := ref.Spec.Process, ref.Spec.Process.Container, variables(ref, port)
	add := func(option, format string, values ...any) {
		args = append(args, option+"="+fmt.Sprintf(format, values...))
	}
	// The agent keeps the output, so the engine needs only a buffer. The group's probes replace the image's check.
	args = []string{"--pull=never", "--no-healthcheck", "--log-driver=json-file", "--log-opt=max-size=8m", "--log-opt=max-file=2"}
	add("--stop-timeout", "%.0f", max(spec.StopGrace.D().Seconds(), 1))
	if c.HostNetwork {
		args = append(args, "--network=host", "--cap-drop=NET_RAW") // it could otherwise read the node's traffic
	}
	if c.Privileged {
		args = append(args, "--privileged")
	}
	if c.Entrypoint != "" {
		add("--entrypoint", "%s", c.Entrypoint)
	}
	if user, err := containerUser(spec.OSUser); err != nil {
		return nil, nil, fmt.Errorf("process.os_user: %w; use a user of this node, or a numeric ID", err)
	} else if user != "" {
		add("--user", "%s", user)
	}
	if n := int64(spec.Limits.Memory); n > 0 && hasMemoryController() {
		add("--memory", "%d", n)
		add("--memory-swap", "%d", n)
	} else if n > 0 { // Docker would ignore the limit
		add("--ulimit", "data=%d:%[1]d", n)
	}
	if n := spec.Limits.OpenFiles; n > 0 {
		add("--ulimit", "nofile=%d:%[1]d", n)
	}
	published := map[int]int{port: inner, ref.Spec.Metrics.Port: ref.Spec.Metrics.Port}
	if spec.NamesMetricsPort() {
		published[port+1] = port + 1
	}
	for _, outer := range slices.Sorted(maps.Keys(published)) {
		if outer == 0 || c.HostNetwork {
			continue
		}
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", ref.Host)
		if err != nil {
			return nil, nil, fmt.Errorf("publish the container's port: %w", err)
		}
		ip := ips[max(0, slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().Is4() }))].Unmap()
		add("--publish", "%s:%d", owned.Address(ip.String(), outer), published[outer])
	}
	if inner != 0 {
		vars["port"], vars["address"] = strconv.Itoa(inner), owned.Address("0.0.0.0", inner)
	}
	mounts, err := mountOptions(ref)
	if err != nil {
		return nil, nil, err
	}
	if env, err = specEnvironment(ref, vars); err != nil {
		return nil, nil, err
	}
	env = slices.DeleteFunc(env, func(pair string) bool { // an env file cannot hold a line break
		if strings.ContainsAny(pair, "\r\n") {
			add("--env", "%s", pair)
		}
		return strings.ContainsAny(pair, "\r\n")
	})
	own, err := vars.ExpandAll(c.Args)
	return env, slices.Concat(args, mounts, []string{image.ID}, own), err
}

// containerUser returns the value of --user. A name is one of the node's, so that mounted files match.
func containerUser(name string) (string, error) {
	if _, err := strconv.ParseUint(name, 10, 31); err == nil || name == "" {
		return name, nil
	}
	a, err := accountOf(name)
	if !a.SwitchTo {
		return "0:0", err
	}
	return fmt.Sprintf("%d:%d", a.UID, a.GID), err
}

func hasMemoryController() bool {
	unified, _ := os.ReadFile("/sys/fs/cgroup/cgroup.controllers") // missing with cgroup v1
	_, err := os.Stat("/sys/fs/cgroup/memory/memory.limit_in_bytes")
	return err == nil || slices.Contains(strings.Fields(string(unified)), "memory")
}

func mountOptions(ref drivers.Ref) (options []string, _ error) {
	p := owned.PlaceOf(ref.Dir)
	// The image's user is unknown, so the mounted directories are open to all. This one shields them.
	if err := errors.Join(os.MkdirAll(p.Data(), 0o700), os.Chmod(p.String(), 0o700)); err != nil {
		return nil, err
	}
	for _, text := range ref.Spec.Process.Container.Volumes {
		v, err := forestall.ParseVolume(text)
		if below, own := v.InData(); err == nil && own {
			v.Source, err = dataVolume(procset.Resolved(p.Data()), below)
		}
		if err != nil {
			return nil, fmt.Errorf("process.container.volumes: %w", err)
		}
		option := "--mount=type=bind,source=" + v.Source + ",target=" + v.Target
		if v.ReadOnly {
			option += ",readonly"
		}
		options = append(options, option)
	}
	return options, nil
}

// dataVolume creates a directory below data. An earlier container may have replaced it with a link to one of the node's.
func dataVolume(data, below string) (string, error) {
	root, err := os.OpenRoot(data)
	if err != nil {
		return "", err
	}
	defer root.Close()
	path := filepath.Join(data, below)
	if err := root.MkdirAll(below, 0o755); err != nil || procset.Resolved(path) != path {
		return "", errors.Join(fmt.Errorf("%s must be a directory, and not a link", path), err)
	}
	if entries, err := fs.ReadDir(root.FS(), below); err != nil || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !e.IsDir() }) {
		return path, err // the application has chosen the permissions
	}
	return path, root.Chmod(below, 0o777)
}

// openToAll lets any user of a container change a drill's copy of the data.
func openToAll(data string) error {
	return filepath.WalkDir(data, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.Type()&fs.ModeSymlink != 0 {
			return err
		}
		return os.Chmod(path, 0o777)
	})
}

// checkMounts returns an error if a path of the node is missing, or if the image's data would be lost.
func checkMounts(spec forestall.GroupSpec, image engine.Image) (missing error) {
	var targets []string
	for _, text := range spec.Process.Container.Volumes {
		v, err := forestall.ParseVolume(text)
		if path, own := v.InData(); err == nil && !own {
			_, err = os.Stat(path)
		}
		if targets = append(targets, v.Target); err != nil {
			missing = cmp.Or(missing, fmt.Errorf("process.container.volumes: %w; create it on this node", err))
		}
	}
	for _, dir := range image.Volumes() {
		if !spec.ScratchData && !slices.Contains(targets, filepath.Clean(dir)) {
			return fmt.Errorf("process.container.volumes: the image keeps data in %s, which would be deleted with each container; "+
				"add ${data}/%s:%[1]s, or set scratch_data: true", dir, filepath.Base(dir))
		}
	}
	return missing
}
