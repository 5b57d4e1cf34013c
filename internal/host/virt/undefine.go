package virt

import (
	"fmt"
	"slices"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

// definitions is the part of libvirt's API that manages persistent domains.
type definitions interface {
	DomainGetXMLDesc(libvirt.Domain, libvirt.DomainXMLFlags) (string, error)
	DomainDefineXML(string) (libvirt.Domain, error)
	DomainUndefineFlags(libvirt.Domain, libvirt.DomainUndefineFlagsValues) error
}

// withMetadata also removes the objects that would make libvirt refuse to undefine a domain.
const withMetadata = libvirt.DomainUndefineManagedSave | libvirt.DomainUndefineSnapshotsMetadata | libvirt.DomainUndefineCheckpointsMetadata

// Undefine removes a domain's definition, saved memory and snapshot metadata, if it exists. It keeps
// the UEFI variables and the TPM state, of which this host may have the only copy.
func (c *Conn) Undefine(d libvirt.Domain) error { return undefine(c, d) }

func undefine(c definitions, d libvirt.Domain) error {
	const flags = withMetadata | libvirt.DomainUndefineKeepNvram
	err := c.DomainUndefineFlags(d, flags|libvirt.DomainUndefineKeepTpm)
	if Is(err, libvirt.ErrInvalidArg) { // the flag requires libvirt 8.9
		if err = persistTPM(c, d); err == nil {
			err = c.DomainUndefineFlags(d, flags)
		}
	}
	if Is(err, libvirt.ErrNoDomain) {
		return nil
	}
	return err
}

// persistTPM sets persistent_state on the domain's emulated TPM, so that its state outlives
// the definition. libvirt before 7.0 drops the attribute without an error.
func persistTPM(c definitions, d libvirt.Domain) error {
	def, volatile, err := volatileTPM(c, d)
	if err != nil || volatile == nil {
		return err
	}
	volatile.PersistentState = "yes"
	text, err := def.Marshal()
	if err != nil {
		return err
	}
	if _, err := c.DomainDefineXML(text); err != nil {
		return err
	}
	if _, volatile, err = volatileTPM(c, d); volatile != nil {
		return fmt.Errorf("this libvirt would delete the TPM state of domain %s with its definition; upgrade to libvirt 7.0, or back up /var/lib/libvirt/swtpm and run virsh undefine --keep-nvram", d.Name)
	}
	return err
}

// volatileTPM returns the domain's definition, and its emulated TPM if that lacks persistent_state.
func volatileTPM(c definitions, d libvirt.Domain) (*libvirtxml.Domain, *libvirtxml.DomainTPMBackendEmulator, error) {
	text, err := c.DomainGetXMLDesc(d, libvirt.DomainXMLInactive|libvirt.DomainXMLSecure)
	if err != nil {
		return nil, nil, err
	}
	def := &libvirtxml.Domain{}
	if err := def.Unmarshal(text); err != nil || def.Devices == nil {
		return nil, nil, err
	}
	i := slices.IndexFunc(def.Devices.TPMs, func(t libvirtxml.DomainTPM) bool {
		return t.Backend != nil && t.Backend.Emulator != nil && t.Backend.Emulator.PersistentState != "yes"
	})
	if i < 0 {
		return def, nil, nil
	}
	return def, def.Devices.TPMs[i].Backend.Emulator, nil
}
