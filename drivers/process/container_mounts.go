package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// volumesOf returns the instance's mounts, with their sources on this node. Parents come first.
func volumesOf(ref drivers.Ref) (all []forestall.Volume) {
	for _, text := range ref.Spec.Process.Container.Volumes {
		v, _ := forestall.ParseVolume(text) // checkMounts reports an invalid one
		if below, own := v.InData(); own {
			v.Source = filepath.Join(procset.Resolved(owned.PlaceOf(ref.Dir).Data()), below)
		}
		all = append(all, v)
	}
	slices.SortStableFunc(all, func(a, b forestall.Volume) int { return len(a.Source) - len(b.Source) })
	return all
}

func mountOptions(ref drivers.Ref) (options []string) {
	for _, v := range volumesOf(ref) {
		option := "--mount=type=bind,source=" + v.Source + ",target=" + v.Target
		if v.ReadOnly {
			option += ",readonly"
		}
		options = append(options, option)
	}
	return options
}

// prepareData creates the mounted directories below ${data}. Like a new volume, an empty one gets the
// image's files.
func (d *Driver) prepareData(ctx context.Context, ref drivers.Ref, image engine.Image) error {
	p := owned.PlaceOf(ref.Dir)
	// The image's user is unknown, so the mounted directories are open to all. This one shields them.
	if err := errors.Join(os.MkdirAll(p.Data(), 0o700), os.Chmod(p.String(), 0o700)); err != nil {
		return err
	}
	root, err := os.OpenRoot(procset.Resolved(p.Data()))
	if err != nil {
		return err
	}
	defer root.Close()
	for _, v := range volumesOf(ref) {
		below, err := filepath.Rel(root.Name(), v.Source)
		if err != nil || !filepath.IsLocal(below) {
			continue
		}
		// An earlier container may have replaced the directory with a link to one of the node's.
		if err := root.MkdirAll(below, 0o755); err != nil || procset.Resolved(v.Source) != v.Source {
			return errors.Join(fmt.Errorf("process.container.volumes: %s must be a directory, and not a link", v.Source), err)
		}
		if !isEmptyDir(v.Source) {
			continue
		}
		if slices.ContainsFunc(image.Volumes(), func(dir string) bool { return filepath.Clean(dir) == v.Target }) {
			err = d.engine.Rehearse(ctx, image, engine.NoNetwork, func(c engine.Container) error { return copyVolume(ctx, c, v, p.At("seed")) })
		}
		if err = cmp.Or(err, root.Chmod(below, 0o777)); err != nil {
			return fmt.Errorf("prepare %s: %w", v.Target, err)
		}
	}
	return nil
}

// copyVolume replaces the empty source of v with a copy of the container's volume, in one step.
func copyVolume(ctx context.Context, c engine.Container, v forestall.Volume, temporary string) error {
	i := slices.IndexFunc(c.Mounts, func(m engine.Mount) bool { return filepath.Clean(m.Destination) == v.Target })
	if i < 0 || isEmptyDir(c.Mounts[i].Source) {
		return nil
	}
	if err := os.RemoveAll(temporary); err != nil {
		return err
	}
	defer os.RemoveAll(temporary)
	if out, err := exec.CommandContext(ctx, "cp", "-a", "--", c.Mounts[i].Source, temporary).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return syscall.Rename(temporary, v.Source) // os.Rename does not replace a directory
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
