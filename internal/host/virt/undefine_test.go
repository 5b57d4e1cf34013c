package virt

import (
	"strings"
	"testing"

	"github.com/digitalocean/go-libvirt"
)

// daemon holds one domain, and treats its TPM state as the given version of libvirt does.
type daemon struct {
	version    float64
	xml        string
	tpmDeleted bool
}

func (d *daemon) DomainGetXMLDesc(libvirt.Domain, libvirt.DomainXMLFlags) (string, error) {
	return d.xml, nil
}

func (d *daemon) DomainDefineXML(xml string) (libvirt.Domain, error) {
	if d.xml = xml; d.version < 7 {
		d.xml = strings.ReplaceAll(xml, `persistent_state="yes"`, "")
	}
	return libvirt.Domain{}, nil
}

func (d *daemon) DomainUndefineFlags(_ libvirt.Domain, flags libvirt.DomainUndefineFlagsValues) error {
	keep := flags&libvirt.DomainUndefineKeepTpm != 0
	if keep && d.version < 8.9 {
		return libvirt.Error{Code: uint32(libvirt.ErrInvalidArg), Message: "unsupported flags (0x40)"}
	}
	d.tpmDeleted = !keep && strings.Contains(d.xml, "<tpm") && !strings.Contains(d.xml, `persistent_state="yes"`)
	d.xml = ""
	return nil
}

func TestUndefineKeepsTPMStateWithEveryLibvirtVersion(t *testing.T) {
	const tpm = `<tpm model="tpm-tis"><backend type="emulator" version="2.0"/></tpm>`
	for _, c := range []struct {
		version   float64
		devices   string
		undefined bool
	}{{9, tpm, true}, {8, tpm, true}, {6, tpm, false}, {6, "", true}} {
		d := &daemon{version: c.version, xml: "<domain><devices>" + c.devices + "</devices></domain>"}
		err := undefine(d, libvirt.Domain{Name: "wiki"})
		if d.tpmDeleted || (d.xml == "") != c.undefined || (err == nil) != c.undefined {
			t.Errorf("%+v: left %+v with error %v", c, d, err)
		}
	}
}
