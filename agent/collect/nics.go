//go:build linux

package collect

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	interfacesEvery = 30 * time.Second
	// A network interface is faulty if it reaches both nicErrorRate errors per second and
	// nicErrorShare errors per packet.
	nicErrorRate, nicErrorShare = 10, 0.002
	// nicInUse is the minimum share of the node's traffic at which a link counts as active and
	// not as a backup link.
	nicInUse = 0.1
)

// nics watches the physical interfaces that carry the node's traffic.
type nics struct {
	proc, sys string
	address   netip.Addr // the node's; may be invalid
	at        time.Time
	used      []*nic
}

type nic struct {
	name            string
	packets, errors counter
	traffic         float64 // packets per second, averaged over about a minute
	packetRate      float64
	errorRate       float64
}

// find lists the physical interfaces below the default route and the route of the node's address.
// Without an IPv4 route, it lists all of them.
func (n *nics) find() {
	class := filepath.Join(n.sys, "class/net")
	names := n.routed()
	if len(names) == 0 {
		names = dirNames(class)
	}
	old := n.used
	n.used = nil
	for i := 0; i < len(names); i++ {
		name := names[i]
		for _, entry := range dirNames(filepath.Join(class, name)) {
			if lower, ok := strings.CutPrefix(entry, "lower_"); ok && !slices.Contains(names, lower) {
				names = append(names, lower)
			} else if entry == "device" {
				n.used = append(n.used, &nic{name: name})
			}
		}
	}
	for i, c := range n.used {
		if j := slices.IndexFunc(old, func(o *nic) bool { return o.name == c.name }); j >= 0 {
			n.used[i] = old[j]
		}
	}
}

func (n *nics) routed() (names []string) {
	table, _ := os.ReadFile(filepath.Join(n.proc, "net/route")) // a missing table has no routes
	for text := range strings.Lines(string(table)) {
		f := strings.Fields(text) // Iface Destination Gateway Flags RefCnt Use Metric Mask
		if len(f) < 8 || slices.Contains(names, f[0]) {
			continue
		}
		destination, err1 := strconv.ParseUint(f[1], 16, 32)
		mask, err2 := strconv.ParseUint(f[7], 16, 32)
		if err1 == nil && err2 == nil && (mask == 0 || n.address.Is4() && uint64(binary.NativeEndian.Uint32(n.address.AsSlice()))&mask == destination) {
			names = append(names, f[0])
		}
	}
	return names
}

// sample reads the content of /proc/net/dev. Drops are not errors: they include unknown
// protocols and full queues.
func (n *nics) sample(now time.Time, b []byte, s *sink) {
	if len(b) > 0 && now.Sub(n.at) >= interfacesEvery {
		n.at = now
		n.find()
	}
	for _, c := range n.used {
		c.packetRate, c.errorRate = 0, 0
	}
	for len(b) > 0 && len(n.used) > 0 {
		var head []byte
		head, b = line(b)
		name, rest, _ := bytes.Cut(bytes.TrimLeft(head, " "), []byte(":"))
		var v [16]uint64
		if i := slices.IndexFunc(n.used, func(c *nic) bool { return c.name == string(name) }); i >= 0 && numbers(rest, v[:]) == len(v) {
			c := n.used[i]
			c.packetRate, _ = c.packets.rate(v[1]+v[9], now)
			c.errorRate, _ = c.errors.rate(v[2]+v[10], now)
			c.traffic += (c.packetRate - c.traffic) / 60
		}
	}
	for _, c := range n.used {
		if all := c.packetRate + c.errorRate; c.errorRate >= nicErrorRate && c.errorRate >= nicErrorShare*all && n.inUse(c.name) {
			s.fault(FaultNICErrors, fmt.Sprintf("%s: %.0f errors/s, %.1f %% of its packets", c.name, c.errorRate, 100*c.errorRate/all))
			return
		}
	}
}

// inUse reports whether the named interface carries a part of the node's traffic.
func (n *nics) inUse(name string) bool {
	var own, all float64
	for _, c := range n.used {
		if all += c.traffic; c.name == name {
			own = c.traffic
		}
	}
	return own > 0 && own >= nicInUse*all
}
