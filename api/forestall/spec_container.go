package forestall

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// ContainerSpec configures the containers of process.image.
type ContainerSpec struct {
	// Port is the TCP port inside the container. It is published at the instance's address.
	// Default: ${port} if args or env names it, and otherwise the only port that the image exposes.
	Port int `json:"port,omitempty"`
	// Entrypoint replaces the image's ENTRYPOINT and CMD. Default: the image's.
	Entrypoint string `json:"entrypoint,omitempty"`
	// Args replaces the image's CMD. Variables are expanded as in process.command. Default: the image's.
	Args []string `json:"args,omitempty" redact:"true"`
	// Volumes lists bind mounts as SOURCE:TARGET or SOURCE:TARGET:ro. SOURCE is ${data}, a directory
	// below it, or an absolute path that exists on each node. Default: none.
	Volumes []string `json:"volumes,omitempty"`
	// HostNetwork runs the container on the node's network, where it must listen on ${address} or
	// process.port. Default: the engine's default network.
	HostNetwork bool `json:"host_network,omitempty"`
	// Privileged gives the container root's rights on the node. The agent must set allow.privileged.
	// Default: false.
	Privileged bool `json:"privileged,omitempty"`
	// Publish is how the ports reach the container: relay, through a process on the node, or engine, with
	// the engine's forwarding rules, which bypass the node's firewall. Default: relay.
	Publish string `json:"publish,omitempty"`
}

// Values of ContainerSpec.Publish. The leader sets it in the spec of a new group, and older groups use the engine.
const (
	PublishRelay  = "relay"
	PublishEngine = "engine"
)

// Image is the parsed name of a container image.
type Image struct {
	Repository string // with its registry, such as docker.io/library/nginx
	Tag        string // may be empty
	Digest     string // such as sha256:…; may be empty
}

// imageSyntax is the grammar of the OCI distribution specification. The usual library for it compiles
// its expressions at start-up, which would cost every agent memory.
var imageSyntax = sync.OnceValue(func() *regexp.Regexp {
	const (
		registry  = `(?:[a-zA-Z0-9][a-zA-Z0-9.-]*|\[[0-9a-fA-F:]+\])(?::\d+)?`
		component = `[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*`
	)
	return regexp.MustCompile(`^((?:` + registry + `/)?` + component + `(?:/` + component + `)*)(?::(\w[\w.-]*))?(?:@(sha256:[0-9a-f]{64}))?$`)
})

// ParseImage parses a name such as nginx:1.27 or registry.example.com/shop:1.3@sha256:…. A name
// without a registry means Docker Hub, for every engine.
func ParseImage(name string) (Image, error) {
	m := imageSyntax().FindStringSubmatch(name)
	if m == nil || len(m[1]) > 255 || len(m[2]) > 128 {
		return Image{}, errors.New("use an image name such as registry.example.com/shop:1.3")
	}
	registry, rest, found := strings.Cut(m[1], "/")
	if !found || !strings.ContainsAny(registry, ".:") && registry != "localhost" {
		registry, rest = "docker.io", m[1]
	}
	if registry == "index.docker.io" {
		registry = "docker.io"
	}
	if registry == "docker.io" && !strings.Contains(rest, "/") {
		rest = "library/" + rest
	}
	return Image{Repository: registry + "/" + rest, Tag: m[2], Digest: m[3]}, nil
}

// String returns the name by which an engine finds the image. A digest takes precedence over the tag.
func (i Image) String() string {
	if i.Digest != "" {
		return i.Repository + "@" + i.Digest
	}
	return i.Repository + ":" + cmp.Or(i.Tag, "latest")
}

// Release returns the artifact that new instances keep until a rollout replaces them. It is empty for an
// image that changes at a restart instead: that of a single writer, or of instances that keep files.
func (s GroupSpec) Release() string {
	if s.Process == nil || s.Process.Image != "" && !s.RollsOutChanges() && (s.WriterPolicy != Multi || !s.ScratchData) {
		return ""
	}
	return s.Process.Artifact
}

// WithRelease returns p with another artifact. The image's name follows it.
func (p ProcessSpec) WithRelease(artifact string) ProcessSpec {
	if p.Artifact = artifact; p.Image != "" {
		p.Image = artifact
		if image, err := ParseImage(artifact); err == nil && image.Tag != "" {
			p.Image, _, _ = strings.Cut(artifact, "@")
		}
	}
	return p
}

// Volume is a parsed entry of [ContainerSpec.Volumes].
type Volume struct {
	Source, Target string
	ReadOnly       bool
}

// WritesOutsideData reports whether the group's containers have a writable volume outside ${data}.
func (s GroupSpec) WritesOutsideData() bool {
	return s.Process != nil && slices.ContainsFunc(s.Process.Container.Volumes, func(text string) bool {
		v, _ := ParseVolume(text)
		_, own := v.InData()
		return !own && !v.ReadOnly
	})
}

// ParseVolume parses SOURCE:TARGET, with an optional :ro or :rw.
func ParseVolume(text string) (Volume, error) {
	parts := strings.Split(text, ":")
	if len(parts) == 2 {
		parts = append(parts, "rw")
	}
	if len(parts) != 3 || parts[2] != "ro" && parts[2] != "rw" {
		return Volume{}, errors.New("use SOURCE:TARGET or SOURCE:TARGET:ro")
	}
	v := Volume{Source: path.Clean(parts[0]), Target: path.Clean(parts[1]), ReadOnly: parts[2] == "ro"}
	below, own := v.InData()
	switch {
	case !own && !path.IsAbs(v.Source), strings.Contains(v.Source, "/volumes/") && strings.Contains(v.Source+"/", "/_data/"):
		return v, errors.New("use ${data} or an absolute path outside the engine's volumes, which it could prune; copy a named volume to such a path")
	case !path.IsAbs(v.Target) || v.Target == "/":
		return v, errors.New("use an absolute path other than / as the target")
	case strings.ContainsAny(below+v.Target, "$,\"\n\r\x00") || slices.Contains(strings.Split(parts[0], "/"), ".."):
		return v, errors.New("use paths without .., commas, quotes, or variables other than a leading ${data}")
	}
	return v, nil
}

// InData returns the source's path below ${data}, or the source and false if it is a path of the node.
func (v Volume) InData() (below string, ok bool) {
	if rest, ok := strings.CutPrefix(v.Source+"/", "${data}/"); ok {
		return path.Clean(rest), true
	}
	return v.Source, false
}

var variableName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[A-Za-z_][\w.-]*$`) })

func (p ProcessSpec) validateContainer(f *fieldChecker) {
	c := p.Container
	if p.Image == "" {
		if len(c.Args)+len(c.Volumes)+len(c.Entrypoint)+len(c.Publish)+c.Port != 0 || c.HostNetwork || c.Privileged {
			f.missing("process.image", "name the image, or remove process.container")
		}
		return
	}
	if _, err := ParseImage(p.Image); err != nil {
		f.add("process.image", p.Image, err.Error())
	} else if _, err := ParseImage(cmp.Or(p.Artifact, p.Image)); err != nil {
		f.add("process.artifact", p.Artifact, "remove this field; process.image names the release")
	}
	if len(p.Command) > 0 {
		f.add("process.command", p.Command[0], "with process.image, use process.container.args and process.container.entrypoint instead")
	}
	if c.Publish != "" && (c.HostNetwork || c.Publish != PublishRelay && c.Publish != PublishEngine) {
		f.add("process.container.publish", c.Publish, "use relay or engine, or remove it on the host's network")
	}
	if f.inRange("process.container.port", c.Port, 0, 65535); c.HostNetwork && c.Port != 0 {
		f.add("process.container.port", c.Port, "on the host's network, use process.port instead")
	}
	noData := func(field, text string) {
		if strings.Contains(text, "${data}") {
			f.add(field, text, "${data} is a path of the node; mount it with process.container.volumes, and use the path inside the container")
		}
	}
	for i, arg := range c.Args {
		field := fmt.Sprintf("process.container.args[%d]", i)
		ProcessVariables().check(f, field, arg)
		noData(field, arg)
	}
	for _, name := range slices.Sorted(maps.Keys(p.Env)) {
		if noData("process.env."+name, p.Env[name]); !variableName().MatchString(name) {
			f.add("process.env", name, "use names of letters, digits, underscores, dots and hyphens")
		} else if strings.ContainsAny(p.Env[name], "\r\n") {
			f.add("process.env", name, "use a value of one line, or mount it as a file; the engines' env files cannot hold a line break")
		}
	}
	targets := map[string]bool{}
	for i, text := range c.Volumes {
		v, err := ParseVolume(text)
		if err == nil && targets[v.Target] {
			err = errors.New("use each target once")
		}
		if targets[v.Target] = true; err != nil {
			f.add(fmt.Sprintf("process.container.volumes[%d]", i), text, err.Error())
		}
	}
}
