package discovered

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Service is the value of Request.Create for a service that runs an image.
const Service = "service"

// ImageState is the response to Query.Pull. One of Digest, Progress and Problem is set.
type ImageState struct {
	Digest   string   `json:"digest,omitempty"`
	Ports    []int    `json:"ports,omitempty"`   // the TCP ports that it exposes
	Volumes  []string `json:"volumes,omitempty"` // the directories that it declares as volumes
	Progress string   `json:"progress,omitempty"`
	Problem  string   `json:"problem,omitempty"`
}

// Pinned reports whether p's artifact is its image with a digest.
func Pinned(p *forestall.ProcessSpec) bool {
	return strings.Contains(p.Artifact, "@") && (p.Artifact == p.Image || strings.HasPrefix(p.Artifact, p.Image+"@"))
}

// KeepImage returns spec with the digest of the stored spec, if it names the same image and no digest.
func KeepImage(stored, spec forestall.GroupSpec) forestall.GroupSpec {
	if spec.Process == nil || spec.Process.Image == "" || spec.Process.Artifact != "" || stored.Process == nil {
		return spec
	}
	p := *spec.Process
	if p.Artifact = stored.Process.Artifact; Pinned(&p) {
		spec.Process = &p
	}
	return spec
}

// ImageQuery returns a spec that fits any image.
func ImageQuery(image string) forestall.GroupSpec {
	return forestall.GroupSpec{Kind: forestall.Service, Driver: "process", ScratchData: true, Process: &forestall.ProcessSpec{Image: image}}
}

// newService proposes a service that runs an image.
func (b *builder) newService() error {
	obstacle := func(h Host) string { return *cmp.Or(h.Engine, new("its agent needs an upgrade")) }
	spec, hosts := &b.Spec, selectHosts(b.hosts, func(h Host) bool { return obstacle(h) == "" })
	for _, h := range b.hosts {
		if obstacle(h) != "" && (len(b.Nodes) > 0 || len(hosts) < cmp.Or(b.Copies, 2)) {
			return refuse("%s cannot run the image: %s", h.Node.ID, obstacle(h))
		}
	}
	if len(b.Nodes) == 0 {
		slices.SortStableFunc(hosts, func(x, y Host) int { return x.Used - y.Used })
	}
	chosen, err := b.place(Software{}, hosts, len(b.Nodes))
	if err != nil {
		return err
	}
	image, err := b.fleet.Pull(chosen[0].Node)
	if err != nil {
		return err
	}
	p := &forestall.ProcessSpec{Image: b.Image, Env: b.Env, Container: forestall.ContainerSpec{Port: b.Port}}
	if !strings.Contains(b.Image, "@") {
		p.Artifact = b.Image + "@" + image.Digest
	}
	for _, dir := range image.Volumes {
		p.Container.Volumes = append(p.Container.Volumes, path.Join("${data}", dir)+":"+dir)
	}
	if len(image.Volumes) > 0 && b.WriterPolicy == "" {
		return refuse("the image keeps data in %s, which Forestall does not copy to other hosts; if each instance can use its own data, add --writer-policy multi; "+
			"for shared storage, add --writer-policy single --dry-run, and mount it in that spec", strings.Join(image.Volumes, " and "))
	}
	spec.Kind, spec.Driver, spec.Process = forestall.Service, "process", p
	spec.Home, spec.WriterPolicy = chosen[0].Node.Environment, cmp.Or(b.WriterPolicy, forestall.Multi)
	if b.Port == 0 && len(image.Ports) > 1 {
		return refuse("the image exposes the ports %v; select the one that clients use with --port", image.Ports)
	} else if b.Port == 0 && len(image.Ports) == 1 {
		p.Container.Port = image.Ports[0]
	}
	rule := forestall.StandbyRule{When: forestall.StandbyWhen{Always: true}}
	if spec.WriterPolicy == forestall.Single {
		rule.Tier = forestall.Cold
		b.note("It runs on one host at a time.")
	}
	for _, h := range chosen[1:] {
		rule.Environment = h.Node.Environment
		spec.Standbys = append(spec.Standbys, rule)
	}
	b.note("%s runs on %s, with a standby on %s.", b.Image, chosen[0].Node.ID, names(chosen[1:]))
	switch port := p.Container.Port; {
	case port == 0 && b.Listen+b.HealthPath != "":
		return refuse("the image exposes no port; give the one on which it listens with --port")
	case port == 0:
		b.note("The image exposes no port, so it gets no router, and only its process is checked. If it listens on one, give that with --port.")
		return nil
	case b.HealthPath == "":
		b.note("The only check is that it listens on port %d; add --health-path to detect a hung or faulty release.", port)
	}
	if err := b.listen("0.0.0.0", 8080); err != nil || b.HealthPath == "" {
		return err
	}
	spec.Probes = []forestall.ProbeSpec{{Name: "health", Type: "http", HTTP: &forestall.HTTPCheck{Path: b.HealthPath}}}
	if spec.WriterPolicy == forestall.Multi {
		spec.Listen.Protocol = forestall.ProtocolHTTP
	}
	return nil
}

// ContainerFacts describes a running container. It omits the values of variables and the arguments,
// which can be secret.
type ContainerFacts struct {
	Image       string   `json:"image"`
	Port        int      `json:"port,omitempty"` // inside the container; Finding.Port is where it is published
	Volumes     []string `json:"volumes,omitempty"`
	Env         []string `json:"env,omitempty"` // the variables that the image does not set
	HasArgs     bool     `json:"has_args,omitempty"`
	User        string   `json:"user,omitempty"`
	Memory      int64    `json:"memory,omitempty"`
	HostNetwork bool     `json:"host_network,omitempty"`
	Privileged  bool     `json:"privileged,omitempty"`
	Network     string   `json:"network,omitempty"` // a user-defined one
	Copies      []string `json:"copies,omitempty"`  // "A to B" for each of the engine's volumes
	Omitted     []string `json:"omitted,omitempty"` // other settings that the spec lacks
}

// runContainers completes a spec that replaces the members. It is confined to their nodes, and starts
// nothing until an operator raises its autonomy.
func runContainers(spec forestall.GroupSpec, members []Finding) forestall.GroupSpec {
	c := members[0].Container
	spec.Kind, spec.Hosts = forestall.Service, &forestall.HostSelector{}
	spec.Process = &forestall.ProcessSpec{
		Image: c.Image, Limits: forestall.Limits{Memory: forestall.Bytes(c.Memory)},
		Container: forestall.ContainerSpec{Port: c.Port, Volumes: c.Volumes, HostNetwork: c.HostNetwork},
	}
	if c.HostNetwork {
		spec.Process.Port = members[0].Port
	}
	for _, m := range members {
		spec.Hosts.Names = append(spec.Hosts.Names, m.Node.ID)
	}
	if len(members) > 1 {
		spec.WriterPolicy = forestall.Multi
	}
	return spec
}

func containerNotes(f Finding) []string {
	c := f.Container
	notes := []string{fmt.Sprintf("Forestall does not adopt a container, and starts none under autonomy observe. To replace %s, remove it, add standbys, and set autonomy to auto.", f.Name)}
	add := func(applies bool, format string, args ...any) {
		if applies {
			notes = append(notes, fmt.Sprintf(format, args...))
		}
	}
	add(f.Port != 0 && !c.HostNetwork, "After its removal, set listen.address to 0.0.0.0:%d, so that clients keep their port.", f.Port)
	add(len(f.Ports) > 1, "It serves the ports %v; only %d is in the spec.", f.Ports, f.Port)
	add(len(c.Env) > 0, "Add its variables %s to process.env or process.env_file. Their values may be secret, so they were not copied.", strings.Join(c.Env, ", "))
	add(c.HasArgs, "Add its arguments to process.container.args. They may be secret, so they were not copied.")
	add(len(c.Copies) > 0, "After you have stopped it, copy %s with cp -a. The engine would prune volumes that only Forestall uses.", strings.Join(c.Copies, ", and "))
	add(len(c.Omitted) > 0, "The spec lacks its %s.", strings.Join(c.Omitted, ", "))
	add(len(c.Volumes) > 0, "Forestall does not copy its volumes to other hosts.")
	add(c.User != "", "It runs as user %s; set process.os_user.", c.User)
	add(c.Privileged, "It is privileged. If it needs that, set process.container.privileged, and allow.privileged on each node.")
	add(c.Network != "", "It uses the network %s. Under Forestall, it must reach other services by their routers' addresses instead of container names.", c.Network)
	return notes
}

// Progress describes a running pull. It wraps forestall.ErrPulling.
type Progress string

func (p Progress) Error() string { return string(p) }
func (Progress) Unwrap() error   { return forestall.ErrPulling }
