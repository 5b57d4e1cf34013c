package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
)

// ErrNoImage means that the engine works, and does not have an image.
var ErrNoImage = errors.New("the image is not on this node")

// Image is the part of an image's description that Docker and Podman share.
type Image struct {
	ID, Architecture      string
	Digest                string // only Podman reports it
	RepoTags, RepoDigests []string
	Config                struct {
		ExposedPorts, Volumes        map[string]struct{}
		StopSignal, User, WorkingDir string
		Env, Cmd, Entrypoint         []string
	}
}

// Find returns a local image. A digest may also be the ID of an image that came from no registry.
func (e *Engine) Find(ctx context.Context, name forestall.Image) (Image, error) {
	if name.Repository == "" {
		return e.find(ctx, name.Digest)
	}
	image, err := e.find(ctx, name.String())
	if name.Digest == "" || !errors.Is(err, ErrNoImage) {
		return image, err
	}
	image, err = e.find(ctx, name.Digest)
	if names := slices.Concat(image.RepoTags, image.RepoDigests); len(names) > 0 && len(inRepository(names, name)) == 0 {
		return Image{}, ErrNoImage // allow.images has checked only the name
	}
	return image, err
}

func (e *Engine) find(ctx context.Context, name string) (Image, error) {
	found, err := inspect[Image](ctx, e, "image", name)
	switch {
	case err == nil:
		return found[0], nil
	case containsAny(err.Error(), "no such image", "image not known"):
		return Image{}, ErrNoImage
	}
	return Image{}, err
}

func containsAny(text string, words ...string) bool {
	return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(strings.ToLower(text), word) })
}

// inRepository parses the names that have the repository of like.
func inRepository(names []string, like forestall.Image) (found []forestall.Image) {
	for _, name := range names {
		if image, err := forestall.ParseImage(name); err == nil && image.Repository == like.Repository {
			found = append(found, image)
		}
	}
	return found
}

// localOnly reports whether name is Podman's form for an image that was built on the host.
func localOnly(name forestall.Image) bool { return strings.HasPrefix(name.Repository, "localhost/") }

// Pin returns the digest by which other hosts get the same image, or its ID if it came from no registry.
func (i Image) Pin(name forestall.Image) (digest string, fromRegistry bool) {
	digests := inRepository(i.RepoDigests, name)
	if len(digests) == 0 || localOnly(name) {
		return "sha256:" + strings.TrimPrefix(i.ID, "sha256:"), false
	}
	return digests[max(0, slices.IndexFunc(digests, func(d forestall.Image) bool { return d.Digest == i.Digest }))].Digest, true
}

// Keep gives a release its own tag. A default prune would remove it once it has no other, as after a pull of a
// moved tag. An image that came from no registry is left unchanged while it has one.
func (e *Engine) Keep(ctx context.Context, name forestall.Image, image Image) {
	tag := fmt.Sprintf(":forestall-%.12s", strings.TrimPrefix(name.Digest, "sha256:"))
	_, fromRegistry := image.Pin(name)
	if !slices.ContainsFunc(image.RepoTags, func(t string) bool { return strings.HasSuffix(t, tag) || !fromRegistry }) && name.Digest != "" {
		_, _ = e.run(ctx, queryWithin, "", "tag", image.ID, name.Repository+tag) // the next check repeats it
	}
}

// Ports returns the TCP ports that the image exposes.
func (i Image) Ports() (ports []int) {
	for name := range i.Config.ExposedPorts {
		if port, err := strconv.Atoi(strings.TrimSuffix(name, "/tcp")); err == nil {
			ports = append(ports, port)
		}
	}
	slices.Sort(ports)
	return ports
}

// Volumes returns the directories that the image declares as volumes.
func (i Image) Volumes() []string { return slices.Sorted(maps.Keys(i.Config.Volumes)) }

// StopSignal returns the image's STOPSIGNAL, or SIGTERM.
func (i Image) StopSignal() (syscall.Signal, error) {
	const realTimeMin = 34 // as both engines count it
	name := strings.TrimPrefix(strings.ToUpper(i.Config.StopSignal), "SIG")
	offset, realTime := strings.CutPrefix(name, "RTMIN+")
	switch n, err := strconv.Atoi(offset); {
	case name == "":
		return unix.SIGTERM, nil
	case err == nil && realTime:
		return syscall.Signal(realTimeMin + n), nil
	case err == nil:
		return syscall.Signal(n), nil
	case unix.SignalNum("SIG"+name) != 0:
		return unix.SignalNum("SIG" + name), nil
	}
	return 0, fmt.Errorf("the image has the unknown stop signal %q", i.Config.StopSignal)
}
