package virt

import (
	"fmt"
	"time"

	"github.com/digitalocean/go-libvirt"
)

// Sample is one value of a series. Its fields mean the same as those of collect.Sample.
// Series of the guest begin with "guest.", and those of its host with "hypervisor.".
type Sample struct {
	Series       string
	Value, Limit float64
	Unit, Role   string
}

// Sampler turns the counters of one domain into samples. The zero value is ready to use.
type Sampler struct {
	at       time.Time
	previous map[string]float64
	updated  time.Time // when the guest last sent memory statistics
}

// balloonLifetime is the age at which the guest's memory statistics are ignored. QEMU repeats
// the last ones after the guest's driver has stopped.
const balloonLifetime = 30 * time.Second

const statGroups = libvirt.DomainStatsState | libvirt.DomainStatsBalloon | libvirt.DomainStatsVCPU | libvirt.DomainStatsInterface | libvirt.DomainStatsBlock

// Sample reads the domain's statistics. It omits those that would wait for a busy or
// frozen QEMU. Rates appear from the second call.
func (s *Sampler) Sample(c *Conn, d libvirt.Domain, now time.Time) ([]Sample, error) {
	records, err := c.ConnectGetAllDomainStats([]libvirt.Domain{d}, uint32(statGroups), uint32(libvirt.ConnectGetAllDomainsStatsNowait))
	if err != nil || len(records) == 0 {
		return nil, err
	}
	return s.convert(Numbers(records[0].Params), now), nil
}

func (s *Sampler) convert(stats map[string]float64, now time.Time) []Sample {
	previous, seconds := s.previous, now.Sub(s.at).Seconds()
	s.previous, s.at = stats, now
	if stats["state.state"] != float64(libvirt.DomainRunning) {
		return nil
	}
	var out []Sample
	if stamp, ok := stats["balloon.last-update"]; !ok || stamp != previous["balloon.last-update"] {
		s.updated = now
	}
	// The guest's balloon driver reports MemTotal as available and MemAvailable as usable.
	if usable, ok := stats["balloon.usable"]; ok && stats["balloon.available"] > 0 && usable <= stats["balloon.available"] && now.Sub(s.updated) <= balloonLifetime {
		total := stats["balloon.available"]
		out = append(out, Sample{"guest.memory.used", (total - usable) * 1024, total * 1024, "bytes", "usage"})
	}
	// rate sums counters. It is negative if one is missing or was reset.
	rate := func(names ...string) float64 {
		sum := 0.0
		for _, name := range names {
			was, had := previous[name]
			is, has := stats[name]
			if !had || !has || is < was {
				return -1
			}
			sum += is - was
		}
		if len(names) == 0 || seconds <= 0 {
			return -1
		}
		return sum / seconds
	}
	each := func(device, count string, counters ...string) float64 {
		var names []string
		for i := range int(stats[device+"."+count]) {
			for _, counter := range counters {
				name := fmt.Sprintf("%s.%d.%s", device, i, counter)
				if _, ok := stats[name]; ok { // an empty CD-ROM drive has no counters
					names = append(names, name)
				}
			}
		}
		return rate(names...)
	}
	add := func(series string, value, limit float64, unit, role string) {
		if value >= 0 {
			out = append(out, Sample{series, value, limit, unit, role})
		}
	}
	cpus := max(stats["vcpu.current"], 1)
	add("guest.cpu", each("vcpu", "maximum", "time")/1e9, cpus, "ratio", "")
	add("guest.swap.out", rate("balloon.swap_out")*1024, 0, "bytes_per_second", "")
	add("guest.faults.major", rate("balloon.major_fault"), 0, "per_second", "")
	add("guest.disk.io", each("block", "count", "rd.bytes", "wr.bytes"), 0, "bytes_per_second", "")
	add("guest.net.drops", each("net", "count", "rx.drop", "tx.drop"), 0, "per_second", "")
	add("hypervisor.net.errors", each("net", "count", "rx.errs", "tx.errs"), 0, "per_second", "")
	add("hypervisor.cpu.steal", min(each("vcpu", "maximum", "delay")/1e9/cpus, 1), 0, "ratio", "stall")
	if requests := each("block", "count", "rd.reqs", "wr.reqs", "fl.reqs"); requests > 0 {
		add("hypervisor.disk.wait", each("block", "count", "rd.times", "wr.times", "fl.times")/1e9/requests, 0, "seconds", "latency")
	}
	return out
}
