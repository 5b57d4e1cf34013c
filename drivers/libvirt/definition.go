package libvirt

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"regexp"

	lv "github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/host/virt"
)

// definition is the content of forestall.VMInfo.Definition, which the servers store.
type definition struct {
	identity
	XML string `json:"xml"`
}

func parseDefinition(text string) (definition, *libvirtxml.Domain, error) {
	var def definition
	if err := json.Unmarshal([]byte(text), &def); err != nil {
		return def, nil, fmt.Errorf("read the VM's stored definition: %w", err)
	}
	dom, err := parseDomain(def.XML)
	return def, dom, err
}

// parseDomain reads XML that libvirt wrote, in which memory is always in KiB.
func parseDomain(text string) (*libvirtxml.Domain, error) {
	d := &libvirtxml.Domain{}
	if err := d.Unmarshal(text); err != nil {
		return nil, fmt.Errorf("read the domain XML: %w", err)
	}
	if d.Devices == nil || d.VCPU == nil || d.Memory == nil || d.CurrentMemory == nil {
		return nil, errors.New("the domain XML lacks devices, CPUs or memory")
	}
	return d, nil
}

func (v *vm) describe(flags lv.DomainXMLFlags) (*libvirtxml.Domain, string, error) {
	text, err := v.DomainGetXMLDesc(v.domain(), flags)
	if err != nil {
		return nil, "", err
	}
	d, err := parseDomain(text)
	return d, text, err
}

var (
	consolePassword = regexp.MustCompile(` passwd='[^']*'( passwdValidTo='[^']*')?`)
	httpCookies     = regexp.MustCompile(`(?s)<cookies>.*?</cookies>`)
)

// withoutSecrets removes the secrets from a domain's XML. A console password is replaced with
// an expired one, because without a password anyone could use the console.
func withoutSecrets(xml string) string {
	return consolePassword.ReplaceAllString(httpCookies.ReplaceAllString(xml, ""), ` passwd='expired' passwdValidTo='1970-01-02T00:00:00'`)
}

func (v *vm) info() (forestall.VMInfo, error) {
	d, text, err := v.describe(lv.DomainXMLInactive | lv.DomainXMLSecure)
	if err != nil {
		return forestall.VMInfo{}, err
	}
	data, err := json.Marshal(definition{v.identity, withoutSecrets(text)})
	return forestall.VMInfo{
		Domain: v.Name, CPUs: int(cmp.Or(d.VCPU.Current, d.VCPU.Value)), Memory: forestall.Bytes(d.CurrentMemory.Value) << 10, Definition: string(data),
	}, err
}

// disk is a drive whose source is a path on the hypervisor.
type disk struct {
	target, path string
	writable     bool
}

// disks returns the drives of d, except empty ones and those that QEMU reaches over the
// network, which every node shares.
func (v *vm) disks(d *libvirtxml.Domain) ([]disk, error) {
	var all []disk
	for _, drive := range d.Devices.Disks {
		path := ""
		switch s := drive.Source; {
		case s == nil || drive.Target == nil || s.Network != nil:
		case s.File != nil:
			path = s.File.File
		case s.Block != nil:
			path = s.Block.Dev
		case s.Volume != nil:
			var pool libvirtxml.StoragePool
			p, err := v.StoragePoolLookupByName(s.Volume.Pool)
			text, textErr := v.StoragePoolGetXMLDesc(p, 0)
			if err := cmp.Or(err, textErr, pool.Unmarshal(text)); err != nil {
				return nil, fmt.Errorf("disk %s: %w; define storage pool %s on this node", drive.Target.Dev, err, s.Volume.Pool)
			}
			_ = v.StoragePoolRefresh(p, 0) // another host may have created the volume
			if vol, err := v.StorageVolLookupByName(p, s.Volume.Volume); err == nil {
				path, _ = v.StorageVolGetPath(vol)
			}
			if path == "" && pool.Target != nil {
				path = pool.Target.Path + "/" + s.Volume.Volume
			}
		default:
			return nil, fmt.Errorf("disk %s is tied to its host; use a file, block, volume or network disk", drive.Target.Dev)
		}
		if path != "" {
			all = append(all, disk{drive.Target.Dev, path, virt.Writable(drive)})
		}
	}
	return all, nil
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

// checkDevices checks that this node has the bridges, boot files and read-only disks of d.
func (v *vm) checkDevices(d *libvirtxml.Domain) error {
	for _, nic := range d.Devices.Interfaces {
		if nic.Source == nil || nic.Source.Bridge == nil {
			continue
		}
		if _, err := net.InterfaceByName(nic.Source.Bridge.Bridge); err != nil {
			return fmt.Errorf("bridge %s does not exist on this node; create it, or change the domain's interface", nic.Source.Bridge.Bridge)
		}
	}
	files, err := v.disks(d)
	if err != nil {
		return err
	}
	if d.OS != nil {
		files = append(files, disk{path: d.OS.Kernel}, disk{path: d.OS.Initrd})
	}
	for _, f := range files {
		if f.writable || f.path == "" {
			continue
		}
		if ok, err := v.exists(f.path); !ok {
			return cmp.Or(err, fmt.Errorf("%s does not exist on this node; copy it here, or remove it from the domain", f.path))
		}
	}
	return nil
}
