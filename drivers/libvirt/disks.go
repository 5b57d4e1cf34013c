package libvirt

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	lv "github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall/internal/host/virt"
)

// disk is a writable drive whose source is a path on the hypervisor.
type disk struct{ target, path string }

// writableDisks omits the disks that QEMU reaches over the network, which every node shares.
func (v *vm) writableDisks(d *libvirtxml.Domain) ([]disk, error) {
	var all []disk
	for _, drive := range d.Devices.Disks {
		if !virt.Writable(drive) || drive.Target == nil || removable(drive) && v.shared() {
			continue
		}
		path, err := v.sourcePath(drive.Source)
		if err != nil {
			return nil, fmt.Errorf("disk %s: %w", drive.Target.Dev, err)
		}
		if path != "" {
			all = append(all, disk{drive.Target.Dev, path})
		}
	}
	return all, nil
}

// sourcePath returns the path of a disk's source, or "" for an empty drive or a network disk.
func (v *vm) sourcePath(s *libvirtxml.DomainDiskSource) (string, error) {
	switch {
	case s == nil || s.Network != nil:
		return "", nil
	case s.File != nil:
		return s.File.File, nil
	case s.Block != nil:
		return s.Block.Dev, nil
	case s.Volume == nil:
		return "", errors.New("it is tied to its host; use a file, block, volume or network disk")
	case s.Volume.Pool == "":
		return "", nil
	}
	var pool libvirtxml.StoragePool
	p, err := v.StoragePoolLookupByName(s.Volume.Pool)
	text, textErr := v.StoragePoolGetXMLDesc(p, 0)
	if err := cmp.Or(err, textErr, pool.Unmarshal(text)); err != nil {
		return "", fmt.Errorf("%w; define storage pool %s on this node", err, s.Volume.Pool)
	}
	if active, err := v.StoragePoolIsActive(p); err != nil || active == 0 {
		return "", cmp.Or(err, fmt.Errorf("storage pool %s is not active; run virsh pool-start %[1]s", p.Name))
	}
	if pool.Target == nil {
		return "", nil
	}
	volume, err := v.StorageVolLookupByName(p, s.Volume.Volume)
	if err != nil && v.StoragePoolRefresh(p, 0) == nil { // another host may have created the volume
		volume, err = v.StorageVolLookupByName(p, s.Volume.Volume)
	}
	if err == nil {
		return v.StorageVolGetPath(volume)
	}
	return pool.Target.Path + "/" + s.Volume.Volume, nil
}

// exists reports whether path exists on the hypervisor. It queries libvirt if the agent lacks
// the permission to check.
func (v *vm) exists(path string) (bool, error) {
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrPermission) {
		_, err = v.Volume(path)
	}
	if errors.Is(err, fs.ErrNotExist) || virt.Is(err, lv.ErrNoStorageVol) {
		return false, nil
	}
	return err == nil, err
}

// absent reports whether path is known not to exist. A file that the agent may not look up, and
// that is outside the storage pools, may still be available to QEMU.
func (v *vm) absent(path string) bool {
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrPermission) {
		if _, err := v.StoragePoolLookupByTargetPath(filepath.Dir(path)); err != nil {
			return false
		}
		_, err = v.Volume(path)
		return virt.Is(err, lv.ErrNoStorageVol)
	}
	return path != "" && err != nil
}

func removable(d libvirtxml.DomainDisk) bool { return d.Device == "cdrom" || d.Device == "floppy" }

// droppedIfMissing reports whether libvirt migrates a domain without the drive's medium.
func droppedIfMissing(d libvirtxml.DomainDisk) bool {
	return d.Source != nil && slices.Contains([]string{"optional", "requisite"}, d.Source.StartupPolicy)
}

// missingMedium returns the name of a removable drive's medium if this node lacks it.
func (v *vm) missingMedium(d libvirtxml.DomainDisk) string {
	if !removable(d) {
		return ""
	}
	switch path, err := v.sourcePath(d.Source); {
	case err != nil && d.Source.Volume != nil:
		return d.Source.Volume.Pool + "/" + d.Source.Volume.Volume
	case v.absent(path):
		return path
	}
	return ""
}

// skipMissingMedia changes d so that it boots without the removable media that this node lacks,
// and reports whether there are any. A file stays in the definition, for the nodes that have it.
func (v *vm) skipMissingMedia(d *libvirtxml.Domain) (changed bool) {
	for i, drive := range d.Devices.Disks {
		name := v.missingMedium(drive)
		if name == "" {
			continue
		}
		if changed = true; drive.Source.File != nil {
			drive.Source.StartupPolicy = "optional"
		} else {
			d.Devices.Disks[i].Source = nil
		}
		v.note("started without the medium %s, which this node lacks", name)
	}
	return changed
}
