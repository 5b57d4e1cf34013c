// Package icmp pings a resource's host. It tests the host and the network path, not
// the workload. The agent needs CAP_NET_RAW, or its group must be in
// net.ipv4.ping_group_range.
package icmp

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
)

// tries is how many echo requests are sent, because packets can be lost.
const tries = 3

// Probe implements the icmp probe type.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

// family holds the parameters that differ between IPv4 and IPv6.
type family struct {
	ping, raw, any string
	protocol       int
	echo, reply    icmp.Type
}

func work(ctx context.Context, t probes.Target) (probes.Answer, error) {
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", t.Host())
	if err != nil || len(addrs) == 0 {
		return probes.Answer{}, probes.Unclear(err)
	}
	ip := addrs[0].Unmap()
	if err := netallow.CheckResolved(ctx, net.JoinHostPort(t.Host(), netallow.Any), net.JoinHostPort(ip.String(), netallow.Any)); err != nil {
		return probes.Answer{}, err
	}
	f := family{"udp4", "ip4:icmp", "0.0.0.0", 1, ipv4.ICMPTypeEcho, ipv4.ICMPTypeEchoReply}
	if ip.Is6() {
		f = family{"udp6", "ip6:ipv6-icmp", "::", 58, ipv6.ICMPTypeEchoRequest, ipv6.ICMPTypeEchoReply}
	}
	var to net.Addr = &net.UDPAddr{IP: ip.AsSlice(), Zone: ip.Zone()}
	c, err := icmp.ListenPacket(f.ping, f.any)
	if errors.Is(err, os.ErrPermission) {
		to = &net.IPAddr{IP: ip.AsSlice(), Zone: ip.Zone()}
		c, err = icmp.ListenPacket(f.raw, f.any)
	}
	if err != nil {
		return probes.Answer{}, probes.Unclear(fmt.Errorf("%w; add the agent's group to net.ipv4.ping_group_range, or grant the agent CAP_NET_RAW", err))
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.SetReadDeadline(time.Unix(1, 0)) })()
	if err := f.exchange(ctx, c, to); err != nil {
		return probes.Answer{}, err
	}
	return probes.Answer{Reason: "echo from " + ip.String()}, nil
}

// exchange sends up to tries echo requests and returns at the first reply.
func (f family) exchange(ctx context.Context, c *icmp.PacketConn, to net.Addr) error {
	data := make([]byte, 32) // random, to recognize the reply: a raw socket receives every echo reply
	rand.Read(data)
	deadline, _ := ctx.Deadline()
	each := time.Until(deadline) / tries
	id := int(binary.BigEndian.Uint16(data))
	buffer := make([]byte, 1500)
	for n := 1; ctx.Err() == nil; n++ {
		request, err := (&icmp.Message{Type: f.echo, Body: &icmp.Echo{ID: id, Seq: n, Data: data}}).Marshal(nil)
		if err != nil {
			return err
		}
		if _, err := c.WriteTo(request, to); err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Now().Add(each)); err != nil {
			return err
		}
		for {
			n, _, err := c.ReadFrom(buffer)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return err
			}
			if f.isReply(buffer[:n], data) {
				return nil
			}
		}
	}
	return context.Cause(ctx)
}

// isReply reports whether a packet is the reply to a request with data.
func (f family) isReply(packet, data []byte) bool {
	m, err := icmp.ParseMessage(f.protocol, packet)
	if err != nil || m.Type != f.reply {
		return false
	}
	echo, ok := m.Body.(*icmp.Echo)
	return ok && bytes.Equal(echo.Data, data)
}
