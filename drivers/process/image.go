package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/internal/spec/discovered"
)

const (
	// cleanUpWithin limits how long a task waits for the engine to remove a container.
	cleanUpWithin = 5 * time.Second
	// resolvePatience is how long one request of the leader waits for a pull.
	resolvePatience = 3 * time.Second
)

// imageOf returns the image of the spec's release.
func imageOf(spec *forestall.ProcessSpec) (forestall.Image, error) {
	_, forbidden := forestall.ParseImage(spec.Image) // the allow lists make it invalid
	name, err := forestall.ParseImage(cmp.Or(spec.Artifact, spec.Image))
	if err = cmp.Or(forbidden, err); err != nil {
		return name, fmt.Errorf("process.image: %w", err)
	}
	return name, nil
}

// checkFit returns an error if the spec cannot run the image on this node.
func checkFit(spec forestall.GroupSpec, image engine.Image) error {
	if a := image.Architecture; a != "" && a != runtime.GOARCH && a+runtime.GOARCH != "386amd64" {
		return fmt.Errorf("process.image: it was built for %s, but this node is %s; build it for that, or exclude the node with hosts", a, runtime.GOARCH)
	}
	_, portErr := innerPort(spec, image, 0)
	_, signalErr := image.StopSignal()
	return cmp.Or(portErr, signalErr, checkMounts(spec, image))
}

// ensureImage pulls the instance's image if it is missing.
func (d *Driver) ensureImage(ctx context.Context, ref drivers.Ref) (engine.Image, error) {
	name, err := imageOf(ref.Spec.Process)
	if err != nil {
		return engine.Image{}, err
	}
	image, err := d.engine.Ensure(ctx, name, func(progress string) { ref.Report(10, progress) })
	if err != nil {
		return image, err
	}
	return image, checkFit(ref.Spec, image)
}

// checkImage returns an error if a container could not start without the registry. It pulls a missing
// image in the background. A node without an instance may still be pulling it.
func (d *Driver) checkImage(ctx context.Context, ref drivers.Ref) (problem, warning error) {
	name, err := imageOf(ref.Spec.Process)
	if err == nil {
		_, err = readEnvFile(ref.Spec.Process.EnvFile)
	}
	if err != nil {
		return err, nil
	}
	switch image, err := d.engine.Find(ctx, name); {
	case err == nil:
		d.engine.Keep(ctx, name, image)
		problem, warning = d.engine.Health(ctx, image, networkOf(ref.Spec))
		return cmp.Or(checkFit(ref.Spec, image), problem), warning
	case !errors.Is(err, engine.ErrNoImage):
		return err, nil
	}
	if err := d.engine.Prefetch(name); err != nil {
		return fmt.Errorf("the image is missing: %w", err), nil
	} else if ref.Role == forestall.RoleNone {
		return nil, nil
	}
	return errors.New("the image is missing, and is being pulled"), nil
}

func networkOf(spec forestall.GroupSpec) engine.Network {
	if spec.Process.Container.HostNetwork {
		return engine.HostNetwork
	}
	return engine.Published
}

// rehearse is the drill of an image that must not run.
func (d *Driver) rehearse(ctx context.Context, ref drivers.Ref) error {
	image, err := d.ensureImage(ctx, ref)
	if err != nil {
		return err
	}
	_, err = readEnvFile(ref.Spec.Process.EnvFile)
	return cmp.Or(err, d.engine.Rehearse(ctx, image, networkOf(ref.Spec), nil))
}

// ResolveImage pulls the image that spec names, and returns its digest. While the pull continues, it
// returns its progress. An error means that this node's engine cannot be used.
func (d *Driver) ResolveImage(ctx context.Context, spec forestall.GroupSpec) (state discovered.ImageState, _ error) {
	name, err := imageOf(spec.Process)
	if err != nil {
		return state, err
	}
	brief, cancel := context.WithTimeout(ctx, resolvePatience)
	defer cancel()
	image, err := d.engine.Find(brief, name)
	missing := errors.Is(err, engine.ErrNoImage)
	if err != nil && !missing {
		return state, err
	}
	if _, fromRegistry := image.Pin(name); missing || fromRegistry && name.Digest == "" { // a tag may have moved
		var pulled string
		if pulled, err = d.engine.Pull(brief, name, resolvePatience); err == nil {
			image, err = d.engine.Find(ctx, name)
			image.Digest = cmp.Or(pulled, image.Digest) // several indexes can contain the same image
		}
	}
	if err == nil {
		err = checkFit(spec, image)
	}
	switch digest, _ := image.Pin(name); {
	case errors.Is(err, forestall.ErrPulling):
		state.Progress = err.Error()
	case err != nil:
		state.Problem = err.Error()
	default:
		state = discovered.ImageState{Digest: cmp.Or(name.Digest, digest), Ports: image.Ports(), Volumes: image.Volumes()}
	}
	return state, nil
}
