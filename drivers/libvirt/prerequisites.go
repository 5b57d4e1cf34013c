package libvirt

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall/internal/host/virt"
)

// checkDevices checks that this node has the network interfaces and files that d needs to boot.
// It leaves out removable media, and the writable disks themselves, which may not exist yet.
func (v *vm) checkDevices(d *libvirtxml.Domain) error {
	var problems []error
	need := func(what, path string) {
		if v.absent(path) {
			problems = append(problems, fmt.Errorf("%s %s does not exist on this node; provide it at that path, or change the domain", what, path))
		}
	}
	for _, nic := range d.Devices.Interfaces {
		if what, name := v.hostInterface(nic); name != "" {
			if _, err := net.InterfaceByName(name); err != nil {
				problems = append(problems, fmt.Errorf("%s %s does not exist on this node; create it, or change the domain's interface", what, name))
			}
		}
	}
	for _, drive := range d.Devices.Disks {
		if removable(drive) || drive.Target == nil {
			continue
		}
		path, err := v.sourcePath(drive.Source)
		if err != nil {
			return fmt.Errorf("disk %s: %w", drive.Target.Dev, err)
		}
		if !virt.Writable(drive) {
			need("disk", path)
		}
		for _, image := range v.backingChain(drive, path) {
			need("backing image", image)
		}
	}
	if boot := d.OS; boot != nil {
		need("kernel", boot.Kernel)
		need("initrd", boot.Initrd)
		need("device tree", boot.DTB)
		need("firmware", firmware(d))
	}
	for _, share := range d.Devices.Filesystems {
		if share.Source != nil && share.Source.Mount != nil {
			need("shared directory", share.Source.Mount.Dir)
		}
	}
	for _, tpm := range d.Devices.TPMs {
		if b := tpm.Backend; b != nil && b.Passthrough != nil && b.Passthrough.Device != nil {
			need("TPM device", b.Passthrough.Device.Path)
		}
	}
	for _, port := range d.Devices.Serials {
		if port.Source != nil && port.Source.Dev != nil {
			need("serial device", port.Source.Dev.Path)
		}
	}
	return errors.Join(problems...)
}

// firmware returns the path of the domain's firmware, or "" if libvirt or QEMU selects it.
func firmware(d *libvirtxml.Domain) string {
	if d.OS == nil || d.OS.Loader == nil || !filepath.IsAbs(d.OS.Loader.Path) {
		return ""
	}
	return d.OS.Loader.Path
}

// hostInterface returns the host's interface to which nic connects, if any.
func (v *vm) hostInterface(nic libvirtxml.DomainInterface) (what, name string) {
	switch s := nic.Source; {
	case s == nil:
	case s.Bridge != nil:
		return "bridge", s.Bridge.Bridge
	case s.Direct != nil:
		return "interface", s.Direct.Dev
	case s.Network != nil: // it stays active when its bridge is deleted
		if network, err := v.NetworkLookupByName(s.Network.Network); err == nil {
			if active, _ := v.NetworkIsActive(network); active != 0 {
				name, _ = v.NetworkGetBridgeName(network) // not every network has one
			}
		}
	}
	return "bridge", name
}

// kibibytes converts a size from domain XML. Only templates use units other than KiB.
func kibibytes(value uint, unit string) uint64 {
	unit = strings.ToLower(cmp.Or(unit, "k"))
	size, base := uint64(value), uint64(1024)
	if unit[1:] == "b" {
		base = 1000
	}
	for range strings.IndexByte("bkmgt", unit[0]) {
		size *= base
	}
	return size >> 10
}

func (v *vm) checkMemory(d *libvirtxml.Domain) error {
	if d.Memory == nil {
		return nil
	}
	need := kibibytes(d.Memory.Value, d.Memory.Unit)
	if d.MemoryBacking != nil && d.MemoryBacking.MemoryHugePages != nil {
		return checkHugePages(d.MemoryBacking.MemoryHugePages.Hugepages, need)
	}
	if d.CurrentMemory != nil {
		need = kibibytes(d.CurrentMemory.Value, d.CurrentMemory.Unit)
	}
	const fields, allCells = 4, -1
	stats, _, err := v.NodeGetMemoryStats(fields, allCells, 0)
	var kib uint64
	for _, s := range stats {
		if s.Field != "total" { // free, buffers and cached
			kib += s.Value
		}
	}
	if err == nil && kib < need {
		return fmt.Errorf("the VM needs %d MiB of memory, and this node has %d MiB available; free some or choose another node", need>>10, kib>>10)
	}
	return err
}

// checkHugePages checks that the kernel can provide need KiB of huge pages. It passes if only
// some of the guest's NUMA nodes use them, or if a libvirt hook may allocate them at the start.
func checkHugePages(pages []libvirtxml.DomainMemoryHugepage, need uint64) error {
	if hooks, _ := filepath.Glob("/etc/libvirt/hooks/qemu*"); len(hooks) > 0 || len(pages) > 0 && pages[0].Nodeset != "" {
		return nil
	}
	const dir = "/sys/kernel/mm/hugepages/"
	pools, _ := os.ReadDir(dir) // absent if the kernel has no huge pages
	var free uint64
	for _, pool := range pools {
		var size uint64
		if _, err := fmt.Sscanf(pool.Name(), "hugepages-%dkB", &size); err != nil || len(pages) == 1 && size != kibibytes(pages[0].Size, pages[0].Unit) {
			continue
		}
		for _, counter := range []string{"/free_hugepages", "/nr_overcommit_hugepages"} {
			var count uint64
			text, _ := os.ReadFile(dir + pool.Name() + counter)
			if _, err := fmt.Sscan(string(text), &count); err == nil {
				free += count * size
			}
		}
	}
	if free < need {
		return fmt.Errorf("the VM needs %d MiB of huge pages, and this node has %d MiB free; reserve more with virsh allocpages", need>>10, free>>10)
	}
	return nil
}
