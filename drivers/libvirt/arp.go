package libvirt

import (
	"os"
	"strings"
)

// neighborIP returns the IPv4 address that the host's ARP table has for mac, or "". libvirt's own
// lookup fails with "wrong nlmsg len" on some combinations of libvirt and the kernel.
func neighborIP(mac string) string {
	table, _ := os.ReadFile("/proc/net/arp") // without it, the address stays unknown
	for line := range strings.Lines(string(table)) {
		const incomplete = "0x0"
		if f := strings.Fields(line); len(f) > 3 && f[2] != incomplete && strings.EqualFold(f[3], mac) && !strings.HasPrefix(f[0], "169.254.") {
			return f[0]
		}
	}
	return ""
}
