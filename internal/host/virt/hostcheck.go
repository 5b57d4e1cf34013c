package virt

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/digitalocean/go-libvirt"
	"github.com/google/uuid"
	"libvirt.org/go/libvirtxml"
)

// CheckHost checks the prerequisites of a start of d that libvirt's API can report: the
// emulator, machine type, CPU, firmware, TPM emulator, networks, secrets and host devices.
func (c *Conn) CheckHost(d *libvirtxml.Domain) error {
	caps, err := c.capabilities(d)
	if err != nil {
		return err
	}
	devices := cmp.Or(d.Devices, &libvirtxml.DomainDeviceList{})
	problems := []error{c.checkCPU(d, caps), checkFirmware(d, caps)}
	for _, tpm := range devices.TPMs {
		problems = append(problems, c.checkTPM(tpm, caps))
	}
	for _, nic := range devices.Interfaces {
		problems = append(problems, c.checkInterface(nic))
	}
	for _, disk := range devices.Disks {
		for _, secret := range diskSecrets(disk) {
			problems = append(problems, c.checkSecret(secret))
		}
	}
	for _, device := range devices.Hostdevs {
		problems = append(problems, c.checkHostDevice(device))
	}
	return errors.Join(problems...)
}

// platform returns the arguments with which libvirt selects the hypervisor for d.
func platform(d *libvirtxml.Domain) (emulator, arch, machine, kind libvirt.OptString) {
	optional := func(s string) libvirt.OptString {
		if s == "" {
			return nil
		}
		return libvirt.OptString{s}
	}
	if d.Devices != nil {
		emulator = optional(d.Devices.Emulator)
	}
	if d.OS != nil && d.OS.Type != nil {
		arch, machine = optional(d.OS.Type.Arch), optional(d.OS.Type.Machine)
	}
	return emulator, arch, machine, libvirt.OptString{d.Type}
}

// capabilities returns what the host offers to domains like d. After an error, it repeats the
// request with fewer arguments to find the one that the host does not support.
func (c *Conn) capabilities(d *libvirtxml.Domain) (*libvirtxml.DomainCaps, error) {
	emulator, arch, machine, kind := platform(d)
	text, err := c.ConnectGetDomainCapabilities(emulator, arch, machine, kind, 0)
	if err == nil {
		caps := &libvirtxml.DomainCaps{}
		return caps, caps.Unmarshal(text)
	}
	if !errors.As(err, new(libvirt.Error)) {
		return nil, fmt.Errorf("libvirt does not respond: %w; check libvirtd", err)
	}
	if _, other := c.ConnectGetDomainCapabilities(emulator, arch, nil, kind, 0); other == nil && machine != nil {
		return nil, fmt.Errorf("this host's QEMU does not support machine type %s; upgrade QEMU, or change the domain's machine type", machine[0])
	}
	if _, other := c.ConnectGetDomainCapabilities(nil, nil, nil, kind, 0); other == nil && emulator != nil {
		return nil, fmt.Errorf("emulator %s is not usable on this host: %w; install it, or change the domain's emulator", emulator[0], err)
	}
	return nil, fmt.Errorf("this host cannot run domains of type %q: %w; install QEMU and enable KVM, or use type qemu", d.Type, err)
}

// lacks reports whether libvirt lists the values of an option, and value is not among them.
func lacks(enums []libvirtxml.DomainCapsEnum, option, value string) bool {
	return slices.ContainsFunc(enums, func(e libvirtxml.DomainCapsEnum) bool { return e.Name == option && !slices.Contains(e.Values, value) })
}

func checkFirmware(d *libvirtxml.Domain, caps *libvirtxml.DomainCaps) error {
	if d.OS == nil || d.OS.Firmware != "efi" || d.OS.Loader != nil && d.OS.Loader.Path != "" {
		return nil
	}
	if caps.OS != nil && lacks(caps.OS.Enums, "firmware", "efi") {
		return errors.New("this host has no UEFI firmware; install the ovmf or edk2 package")
	}
	return nil
}

func (c *Conn) checkTPM(tpm libvirtxml.DomainTPM, caps *libvirtxml.DomainCaps) error {
	if tpm.Backend == nil || tpm.Backend.Emulator == nil {
		return nil
	}
	if caps.Devices != nil && caps.Devices.TPM != nil && lacks(caps.Devices.TPM.Enums, "backendModel", "emulator") {
		return errors.New("this host cannot emulate a TPM; install swtpm and swtpm-tools")
	}
	if e := tpm.Backend.Emulator.Encryption; e != nil {
		return c.checkSecret(libvirtxml.DomainDiskSecret{UUID: e.Secret})
	}
	return nil
}

func (c *Conn) checkInterface(nic libvirtxml.DomainInterface) error {
	if nic.FilterRef != nil {
		if _, err := c.NwfilterLookupByName(nic.FilterRef.Filter); err != nil {
			return fmt.Errorf("network filter %s: %w; define it on this host with virsh nwfilter-define", nic.FilterRef.Filter, err)
		}
	}
	switch s := nic.Source; {
	case s == nil:
	case s.Hostdev != nil:
		return c.checkPCI(s.Hostdev.PCI)
	case s.Network != nil:
		network, err := c.NetworkLookupByName(s.Network.Network)
		if err != nil {
			return fmt.Errorf("libvirt network %s: %w; define it on this host", s.Network.Network, err)
		}
		if active, err := c.NetworkIsActive(network); err != nil || active == 0 {
			return cmp.Or(err, fmt.Errorf("libvirt network %s is not active; run virsh net-start %[1]s", network.Name))
		}
	}
	return nil
}

// diskSecrets returns the secrets that authenticate to or decrypt a disk and its backing images.
func diskSecrets(d libvirtxml.DomainDisk) (all []libvirtxml.DomainDiskSecret) {
	add := func(auth *libvirtxml.DomainDiskAuth, encryption *libvirtxml.DomainDiskEncryption) {
		if auth != nil && auth.Secret != nil {
			all = append(all, *auth.Secret)
		}
		if encryption != nil {
			all = append(all, encryption.Secrets...)
		}
	}
	add(d.Auth, d.Encryption)
	top := &libvirtxml.DomainDiskBackingStore{Source: d.Source, BackingStore: d.BackingStore}
	for layer := top; layer != nil && layer.Source != nil; layer = layer.BackingStore {
		add(cmp.Or(layer.Source.Network, &libvirtxml.DomainDiskSourceNetwork{}).Auth, layer.Source.Encryption)
	}
	return all
}

// checkSecret checks that a secret is defined. It does not read the value.
func (c *Conn) checkSecret(s libvirtxml.DomainDiskSecret) error {
	id, err := uuid.Parse(s.UUID)
	if err == nil {
		_, err = c.SecretLookupByUUID(libvirt.UUID(id))
	} else {
		usage := map[string]libvirt.SecretUsageType{"ceph": libvirt.SecretUsageTypeCeph, "iscsi": libvirt.SecretUsageTypeIscsi}[s.Type]
		_, err = c.SecretLookupByUsage(int32(cmp.Or(usage, libvirt.SecretUsageTypeVolume)), s.Usage)
	}
	if Is(err, libvirt.ErrNoSecret) {
		return fmt.Errorf("libvirt secret %s is not defined on this host; add it with virsh secret-define and secret-set-value", cmp.Or(s.UUID, s.Usage))
	}
	return err
}
