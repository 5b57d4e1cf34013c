package process

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/spec/discovered"
)

// FindContainers returns the running containers that Forestall has not created. It calls the engine
// only if the host has a container's process, because a call can start the daemon.
func (d *Driver) FindContainers(ctx context.Context) (found []discovered.Finding, _ error) {
	processes, err := procset.Find(func(p procset.Proc) bool {
		return p.InContainer("docker/") || p.InContainer("docker-") || p.InContainer("libpod-")
	})
	if _, missing := d.engine.CommandLine(); len(processes) == 0 || missing != nil {
		return nil, err
	}
	all, err := d.engine.List(ctx)
	for _, c := range all {
		if !c.Managed() {
			image, _ := d.engine.Find(ctx, forestall.Image{Digest: "sha256:" + strings.TrimPrefix(c.Image, "sha256:")}) // without it, more is listed
			found = append(found, describeContainer(c, image))
		}
	}
	return found, err
}

func describeContainer(c engine.Container, image engine.Image) discovered.Finding {
	facts := &discovered.ContainerFacts{
		Image: c.Config.Image, HasArgs: !slices.Equal(c.Config.Cmd, image.Config.Cmd), Memory: c.HostConfig.Memory,
		HostNetwork: c.HostConfig.NetworkMode == "host", Privileged: c.HostConfig.Privileged,
	}
	f := discovered.Finding{Type: discovered.Container, Name: strings.TrimPrefix(c.Name, "/"), Container: facts}
	if c.Config.User != image.Config.User {
		facts.User = c.Config.User
	}
	if mode := c.HostConfig.NetworkMode; !slices.Contains([]string{"default", "bridge", "host", "none"}, mode) {
		facts.Network = mode
	}
	for _, pair := range c.Config.Env {
		name, _, _ := strings.Cut(pair, "=")
		if !slices.Contains(image.Config.Env, pair) && !slices.Contains([]string{"PATH", "HOME", "HOSTNAME", "TERM", "container"}, name) {
			facts.Env = append(facts.Env, name)
		}
	}
	for _, m := range c.Mounts {
		if m.Name != "" { // the engine could prune it, unaware of a bind mount
			source := fmt.Sprintf("/srv/%s/%s", f.Name, path.Base(m.Destination))
			facts.Copies, m.Source = append(facts.Copies, m.Source+" to "+source), source
		}
		if m.Source != "" {
			facts.Volumes = append(facts.Volumes, m.Source+":"+m.Destination+map[bool]string{false: ":ro"}[m.RW])
		}
	}
	for setting, differs := range map[string]bool{
		"entrypoint":         c.Config.Entrypoint != nil && strings.Trim(fmt.Sprint(c.Config.Entrypoint), "[]") != strings.Join(image.Config.Entrypoint, " "),
		"working directory":  cmp.Or(c.Config.WorkingDir, "/") != cmp.Or(image.Config.WorkingDir, "/"),
		"added capabilities": len(c.HostConfig.CapAdd) > 0, "devices": len(c.HostConfig.Devices) > 0,
		"UDP ports": slices.ContainsFunc(slices.Collect(maps.Keys(c.NetworkSettings.Ports)), func(name string) bool { return strings.HasSuffix(name, "/udp") }),
	} {
		if differs {
			facts.Omitted = append(facts.Omitted, setting)
		}
	}
	slices.Sort(facts.Omitted)
	slices.Sort(facts.Copies)
	slices.Sort(facts.Env)
	slices.Sort(facts.Volumes)
	inner := map[int]int{} // by port of the host
	for name, bindings := range c.NetworkSettings.Ports {
		for _, b := range bindings {
			if port, err := strconv.Atoi(strings.TrimSuffix(name, "/tcp")); err == nil {
				outer, _ := strconv.Atoi(b.HostPort)
				f.Ports, inner[outer] = append(f.Ports, outer), port
			}
		}
	}
	if facts.HostNetwork {
		f.Ports = listeningPorts(c.ID)
	}
	if f.Ports = slices.Compact(slices.Sorted(slices.Values(f.Ports))); len(f.Ports) > 0 {
		f.Port, facts.Port = f.Ports[0], inner[f.Ports[0]]
	}
	name, _ := forestall.ParseImage(facts.Image)
	if kind := (discovered.Request{Protect: path.Base(name.Repository)}).Database(); kind != "" {
		f.Skipped = "Forestall does not run databases in containers; observe it with driver external, or move it to forestall create " + kind
	} else if owner := cmp.Or(c.Config.Labels["com.docker.swarm.service.name"], c.Config.Labels["io.kubernetes.pod.name"], c.Config.Labels["com.hashicorp.nomad.alloc_id"]); owner != "" {
		f.Skipped = "another scheduler manages it"
	}
	return f
}

// listeningPorts returns the ports of a container on the host's network.
func listeningPorts(id string) (ports []int) {
	bound, _ := procset.Listeners() // without them, it is taken for a worker
	members, _ := procset.Find(engine.Contains(id))
	for _, p := range members {
		for _, socket := range p.Sockets() {
			if address, ok := bound[socket]; ok {
				ports = append(ports, int(address.Port()))
			}
		}
	}
	return ports
}
