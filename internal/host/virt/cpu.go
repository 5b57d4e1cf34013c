package virt

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

func cpuMode(caps *libvirtxml.DomainCaps, name string) libvirtxml.DomainCapsCPUMode {
	for _, mode := range cmp.Or(caps.CPU, &libvirtxml.DomainCapsCPU{}).Modes {
		if mode.Name == name {
			return mode
		}
	}
	return libvirtxml.DomainCapsCPUMode{}
}

// checkCPU checks that d can boot with this host's CPU. Only a custom model can be
// incompatible, because the other modes adapt to the host at each boot.
func (c *Conn) checkCPU(d *libvirtxml.Domain, caps *libvirtxml.DomainCaps) error {
	if d.VCPU != nil && caps.VCPU != nil && d.VCPU.Value > caps.VCPU.Max {
		return fmt.Errorf("the VM has %d CPUs, and this host supports %d; reduce their number", d.VCPU.Value, caps.VCPU.Max)
	}
	cpu := d.CPU
	if cpu == nil || cmp.Or(cpu.Mode, "custom") != "custom" || cpu.Model == nil || cpu.Check == "none" {
		return nil
	}
	usable := slices.ContainsFunc(cpuMode(caps, "custom").Models, func(m libvirtxml.DomainCapsCPUModel) bool {
		return m.Name == cpu.Model.Value && m.Usable == "yes"
	})
	extended := slices.ContainsFunc(cpu.Features, func(f libvirtxml.DomainCPUFeature) bool { return cmp.Or(f.Policy, "require") == "require" })
	if usable && !extended || cpu.Check == "" && d.Type == "qemu" { // an emulated CPU is not checked by default
		return nil
	}
	err := c.compareCPU(d, cpu)
	if err != nil && d.Type == "kvm" && cpu.Check != "full" { // a partial check also accepts features that only the physical CPU has
		if result, _ := c.ConnectCompareCPU(cpuXML(cpu), 0); result > int32(libvirt.CPUCompareIncompatible) {
			return nil
		}
	}
	if err != nil {
		return fmt.Errorf("this host cannot provide CPU model %s: %w; use a model from virsh hypervisor-cpu-baseline", cpu.Model.Value, err)
	}
	return nil
}

func cpuXML(cpu *libvirtxml.DomainCPU) string {
	text, _ := (&libvirtxml.DomainCPU{Mode: "custom", Match: "exact", Model: cpu.Model, Vendor: cpu.Vendor, Features: cpu.Features}).Marshal() // only strings
	return text
}

// compareCPU returns an error if the hypervisor for d is known to be unable to provide cpu.
// libvirt cannot compare the CPUs of every architecture.
func (c *Conn) compareCPU(d *libvirtxml.Domain, cpu *libvirtxml.DomainCPU) error {
	emulator, arch, machine, kind := platform(d)
	_, err := c.ConnectCompareHypervisorCPU(emulator, arch, machine, kind, cpuXML(cpu), uint32(libvirt.ConnectCompareCPUFailIncompatible))
	if Is(err, libvirt.ErrCPUIncompatible) || Is(err, libvirt.ErrInternalError) { // the latter for an unknown model or feature
		return err
	}
	return nil
}

// PassesCPUThrough reports whether the guest sees the host's CPU. libvirt then migrates it
// without comparing the CPUs.
func PassesCPUThrough(d *libvirtxml.Domain) bool {
	return d.CPU != nil && (d.CPU.Mode == "host-passthrough" || d.CPU.Mode == "maximum")
}

// CheckLiveCPU checks that peer provides the CPU features that a running domain has on c.
func (c *Conn) CheckLiveCPU(live *libvirtxml.Domain, peer *Conn) error {
	cpu := live.CPU
	if PassesCPUThrough(live) {
		cpu = c.hostModel(live)
	}
	if cpu == nil || cpu.Model == nil {
		return nil
	}
	// A comparison that also fails on the host that runs the domain is inconclusive.
	if err := peer.compareCPU(live, cpu); err != nil && c.compareCPU(live, cpu) == nil {
		return fmt.Errorf("the destination lacks CPU features of the running guest: %w; restart the VM with a model from virsh hypervisor-cpu-baseline", err)
	}
	return nil
}

// hostModel returns libvirt's description of the host's CPU, or nil.
func (c *Conn) hostModel(d *libvirtxml.Domain) *libvirtxml.DomainCPU {
	caps, err := c.capabilities(d)
	if err != nil {
		return nil
	}
	host := cpuMode(caps, "host-model")
	if len(host.Models) == 0 {
		return nil
	}
	cpu := &libvirtxml.DomainCPU{Model: &libvirtxml.DomainCPUModel{Value: host.Models[0].Name}, Vendor: host.Vendor}
	for _, f := range host.Features {
		cpu.Features = append(cpu.Features, libvirtxml.DomainCPUFeature(f))
	}
	return cpu
}
