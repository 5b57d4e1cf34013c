package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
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

// publishedPort is an address of the node, and the container's port that serves it.
type publishedPort struct {
	address string
	inner   int
}

// publishedPorts returns the instance's port and that of its metrics, unless the container is on the host's network.
func publishedPorts(ctx context.Context, ref drivers.Ref, port, inner int) (all []publishedPort, _ error) {
	published := map[int]int{port: inner, ref.Spec.Metrics.Port: ref.Spec.Metrics.Port}
	if ref.Spec.Process.NamesMetricsPort() {
		published[port+1] = port + 1
	}
	if delete(published, 0); len(published) == 0 || ref.Spec.Process.Container.HostNetwork {
		return nil, nil
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", ref.Host)
	if err != nil {
		return nil, fmt.Errorf("publish the container's port: %w", err)
	}
	ip := ips[max(0, slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().Is4() }))].Unmap()
	for _, outer := range slices.Sorted(maps.Keys(published)) {
		all = append(all, publishedPort{owned.Address(ip.String(), outer), published[outer]})
	}
	return all, nil
}

// containerOptions returns the environment of the instance's container, and its options, image and
// arguments for create or run.
func containerOptions(ref drivers.Ref, image string, port, inner int, published []publishedPort) (env, args []string, err error) {
	spec, c, vars := ref.Spec.Process, ref.Spec.Process.Container, variables(ref, port)
	add := func(option, format string, values ...any) {
		args = append(args, option+"="+fmt.Sprintf(format, values...))
	}
	// The agent keeps the output, so the engine needs only a buffer. The group's probes replace the image's check.
	args = []string{"--no-healthcheck", "--log-driver=json-file", "--log-opt=max-size=64m", "--log-opt=max-file=2"}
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
	for _, p := range published {
		add("--publish", "%s:%d", p.address, p.inner)
	}
	if inner != 0 {
		vars["port"], vars["address"] = strconv.Itoa(inner), owned.Address("0.0.0.0", inner)
	}
	if env, err = specEnvironment(ref, vars); err != nil {
		return nil, nil, err
	}
	own, err := vars.ExpandAll(c.Args)
	return env, slices.Concat(args, mountOptions(ref), []string{image}, own), err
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
