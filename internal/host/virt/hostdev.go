package virt

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

// checkHostDevice checks that the host has a PCI, USB or mediated device.
func (c *Conn) checkHostDevice(d libvirtxml.DomainHostdev) error {
	switch {
	case d.SubsysPCI != nil:
		return c.checkPCI(d.SubsysPCI.Source)
	case d.SubsysUSB != nil:
		return c.checkUSB(d.SubsysUSB.Source)
	case d.SubsysMDev != nil && d.SubsysMDev.Source != nil && d.SubsysMDev.Source.Address != nil:
		id := d.SubsysMDev.Source.Address.UUID
		return c.findDevice("mediated device "+id, libvirt.ConnectListNodeDevicesCapMdev, func(n libvirt.NodeDevice) bool {
			return strings.HasPrefix(n.Name, "mdev_"+strings.ReplaceAll(id, "-", "_"))
		})
	}
	return nil
}

func number(n *uint) int { return int(*cmp.Or(n, new(uint))) }

func (c *Conn) checkPCI(s *libvirtxml.DomainHostdevSubsysPCISource) error {
	if s == nil || s.Address == nil {
		return nil
	}
	a := s.Address
	address := fmt.Sprintf("%04x:%02x:%02x.%x", number(a.Domain), number(a.Bus), number(a.Slot), number(a.Function))
	name := "pci_" + strings.NewReplacer(":", "_", ".", "_").Replace(address)
	return c.findDevice("PCI device "+address, libvirt.ConnectListNodeDevicesCapPciDev, func(n libvirt.NodeDevice) bool { return n.Name == name })
}

func (c *Conn) checkUSB(s *libvirtxml.DomainHostdevSubsysUSBSource) error {
	var want string
	switch {
	case s == nil || s.StartUpPolicy == "optional":
		return nil
	case s.Vendor != nil && s.Product != nil:
		want = strings.ToLower(s.Vendor.ID + ":" + s.Product.ID)
	case s.Address != nil && s.Address.Device != nil:
		want = fmt.Sprintf("%d.%d", number(s.Address.Bus), number(s.Address.Device))
	default:
		return nil
	}
	return c.findDevice("USB device "+want, libvirt.ConnectListNodeDevicesCapUsbDev, func(n libvirt.NodeDevice) bool {
		var device libvirtxml.NodeDevice
		if text, err := c.NodeDeviceGetXMLDesc(n.Name, 0); err != nil || device.Unmarshal(text) != nil {
			return false
		}
		usb := device.Capability.USBDevice
		return usb != nil && (want == usb.Vendor.ID+":"+usb.Product.ID || want == fmt.Sprintf("%d.%d", usb.Bus, usb.Device))
	})
}

// findDevice returns an error if libvirt lists the host's devices and none matches. The list
// comes from an optional daemon, which a start does not need.
func (c *Conn) findDevice(what string, kind libvirt.ConnectListAllNodeDeviceFlags, matches func(libvirt.NodeDevice) bool) error {
	if all, _, err := c.ConnectListAllNodeDevices(1, uint32(kind)); err == nil && !slices.ContainsFunc(all, matches) {
		return fmt.Errorf("%s does not exist on this host; add it, or detach it from the domain", what)
	}
	return nil
}
