package libvirt

import (
	"context"
	"os"
	"strconv"
	"strings"

	lv "github.com/digitalocean/go-libvirt"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/virt"
)

var _ drivers.MemoryReporter = (*Driver)(nil)

// FreeMemory implements drivers.MemoryReporter. It counts all domains, including unmanaged ones.
// The result is unknown until a group has used this node, because the spec has libvirt's URI.
func (d *Driver) FreeMemory(ctx context.Context) (int64, error) {
	uri, known := d.uri.Load().(string)
	if !known {
		return 0, nil
	}
	c, err := virt.Dial(ctx, uri)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	host := parseMeminfo(string(text))
	domains, err := c.ConnectGetAllDomainStats(nil, uint32(lv.DomainStatsBalloon), uint32(lv.ConnectGetAllDomainsStatsActive))
	if err != nil {
		return 0, err
	}
	var untouched int64
	for _, dom := range domains {
		if host["HugePages_Total"] == 0 || !usesHugePages(c, dom.Dom) {
			untouched += untouchedKiB(dom.Params)
		}
	}
	return host.free(untouched), nil
}

// usesHugePages reports whether QEMU has reserved all of a domain's memory. Its RSS omits that.
func usesHugePages(c *virt.Conn, dom lv.Domain) bool {
	text, _ := c.DomainGetXMLDesc(dom, 0) // the domain may have just stopped
	d, err := parseDomain(text)
	return err == nil && d.MemoryBacking != nil && d.MemoryBacking.MemoryHugePages != nil
}

// untouchedKiB returns the memory that a guest may still take from its host.
func untouchedKiB(stats []lv.TypedParam) (kib int64) {
	for _, p := range stats {
		switch n, _ := p.Value.I.(uint64); p.Field {
		case "balloon.current":
			kib += int64(n)
		case "balloon.rss":
			kib -= int64(n)
		}
	}
	return max(0, kib)
}

// meminfo holds the numbers of /proc/meminfo, most of which are KiB.
type meminfo map[string]int64

func parseMeminfo(text string) meminfo {
	m := meminfo{}
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) > 1 {
			m[strings.TrimSuffix(f[0], ":")], _ = strconv.ParseInt(f[1], 10, 64)
		}
	}
	return m
}

// free returns the bytes that a new VM can have. Swap may back the untouched memory of the other
// guests, which is how a host is overcommitted safely.
func (m meminfo) free(untouchedKiB int64) int64 {
	normal := m["MemAvailable"] - max(0, untouchedKiB-m["SwapFree"])
	return max(1, normal<<10, m["HugePages_Free"]*m["Hugepagesize"]<<10)
}
