package forestall

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"
)

const maxRequestRate = 1_000_000_000

// validateCapacity checks the optimiser and throughput settings of one standby rule.
func (s GroupSpec) validateCapacity(f *fieldChecker, r StandbyRule, at func(string) string) {
	f.inRange(at("requests_per_second"), r.RequestsPerSecond, 0, maxRequestRate)
	f.inRange(at("minimum.requests_per_second"), r.Minimum.RequestsPerSecond, 0, maxRequestRate)
	if r.Optimize && (r.Minimum.Availability == 0 || r.Minimum.Availability == 100) {
		f.add(at("minimum.availability"), r.Minimum.Availability, "give the optimiser a target above 0 and below 100, such as 99.99")
	}
	switch {
	case r.MaxCount == 0:
	case r.Optimize:
		f.inRange(at("max_count"), r.MaxCount, r.Count, MaxInstances)
	default:
		f.add(at("max_count"), r.MaxCount, "set optimize: true, or use count for a fixed number")
	}
}

func (f *fieldChecker) price(field string, m Money) {
	if m < 0 || m > 1_000_000_000_000 {
		f.add(field, m, "use an amount from 0 to 1000000000")
	}
}

func (f *fieldChecker) required(field, value, remedy string) {
	if value == "" {
		f.missing(field, remedy)
	}
}

func (e Environment) validateCapacity(f *fieldChecker) {
	f.price("spend_limit", e.SpendLimit)
	f.price("warm_hourly_cost", e.WarmHourlyCost)
	f.price("cold_hourly_cost", e.ColdHourlyCost)
	p := e.Provider
	if p == nil {
		return
	}
	oneOf(f, "provider.type", p.Type, "libvirt", "ec2", "exec")
	f.inRange("provider.max_hosts", p.MaxHosts, 0, 10_000)
	f.durationInRange("provider.join_timeout", Duration(p.JoinWithin()), 10*time.Second, 24*time.Hour)
	f.durationInRange("provider.idle_timeout", Duration(p.IdleFor()), time.Second, 30*24*time.Hour)
	for i, a := range p.Servers {
		if !isHostPort(a) {
			f.add(fmt.Sprintf("provider.servers[%d]", i), a, "use host:port")
		}
	}
	if len(p.Setup) > 8<<10 { // EC2 limits user data to 16 KiB
		f.add("provider.setup", Bytes(len(p.Setup)), "use at most 8KiB; put longer scripts in the image")
	}
	p.validateSizes(f)
	p.validateSections(f)
}

func (p *HostProvider) validateSizes(f *fieldChecker) {
	if n := len(p.Sizes); n == 0 || n > 16 {
		f.missing("provider.sizes", "list 1 to 16 sizes, each with a name and an hourly_cost")
	}
	for i, s := range p.Sizes {
		at := fmt.Sprintf("provider.sizes[%d].", i)
		if s.Name == "" || len(s.Name) > 63 || slices.ContainsFunc(p.Sizes[:i], func(o HostSize) bool { return o.Name == s.Name }) {
			f.add(at+"name", s.Name, "use a unique name of 1 to 63 characters")
		}
		if f.price(at+"hourly_cost", s.HourlyCost); s.HourlyCost == 0 {
			f.missing(at+"hourly_cost", "give a price of at least 0.001; for your own hardware, use a relative weight")
		}
		if s.StoppedHourlyCost < 0 || s.StoppedHourlyCost > max(0, s.HourlyCost) {
			f.add(at+"stopped_hourly_cost", s.StoppedHourlyCost, "use an amount from 0 to hourly_cost")
		}
		f.inRange(at+"slots", s.Slots, 0, 10_000)
		f.inRange(at+"requests_per_second", s.RequestsPerSecond, 0, maxRequestRate)
		f.inRange(at+"cpus", s.CPUs, 0, 1024)
		if s.Memory != 0 {
			f.sizeInRange(at+"memory", s.Memory, 64<<20, 64<<40)
		}
		if p.Type == "ec2" && (s.CPUs != 0 || s.Memory != 0) {
			f.add(at+"name", s.Name, "remove cpus and memory; the instance type determines them")
		}
	}
}

func (p *HostProvider) validateSections(f *fieldChecker) {
	for _, s := range []struct {
		kind, field string
		set         bool
	}{{"libvirt", "libvirt", p.Libvirt != nil}, {"ec2", "ec2", p.EC2 != nil}, {"exec", "command", len(p.Command) > 0}} {
		if s.set && p.Type != s.kind {
			f.add("provider.type", p.Type, "use type "+s.kind+", or remove provider."+s.field)
		} else if !s.set && p.Type == s.kind {
			f.missing("provider."+s.field, "type "+s.kind+" requires this field")
		}
	}
	if len(p.Command) > 0 && !strings.HasPrefix(p.Command[0], "/") {
		f.add("provider.command[0]", p.Command[0], "use the program's absolute path on the servers")
	}
	if l := p.Libvirt; l != nil {
		if u, err := url.Parse(l.URI); err != nil || u.Scheme == "" || strings.Contains(u.User.String(), ":") {
			f.missing("provider.libvirt.uri", "give a libvirt URI without a password, such as qemu+tls://kvm1/system")
		}
		f.required("provider.libvirt.template", l.Template, "name the shut-off domain to copy")
	}
	if c := p.EC2; c != nil {
		f.required("provider.ec2.region", c.Region, "name the AWS region, such as eu-west-1")
		f.required("provider.ec2.image", c.Image, "give the ID of an AMI")
		if u, err := url.Parse(c.Endpoint); c.Endpoint != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil) {
			f.missing("provider.ec2.endpoint", "use an http:// or https:// URL without a user name or password")
		}
	}
}
