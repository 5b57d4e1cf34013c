package vip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// request is a netlink message type with its flags (rtnetlink(7)).
type request struct{ kind, flags uint16 }

var (
	add    = request{unix.RTM_NEWADDR, unix.NLM_F_CREATE | unix.NLM_F_REPLACE}
	remove = request{unix.RTM_DELADDR, 0}
)

// change adds ip to an interface for lifetime, or removes it. The address has a host prefix,
// so outgoing connections keep using the interface's own address and routes.
func change(what request, at *net.Interface, ip netip.Addr) error {
	order, family := binary.NativeEndian, byte(unix.AF_INET)
	if ip.Is6() {
		family = unix.AF_INET6
	}
	attribute := func(kind uint16, value []byte) []byte { // all values are multiples of four bytes, so no padding is needed
		out := order.AppendUint16(nil, uint16(4+len(value)))
		return append(order.AppendUint16(out, kind), value...)
	}
	life := make([]byte, 16) // struct ifa_cacheinfo; a preferred lifetime of 0 keeps it from being chosen as a source address
	order.PutUint32(life[4:], uint32(lifetime.Seconds()))
	body := slices.Concat(
		[]byte{family, byte(ip.BitLen()), 0, 0}, order.AppendUint32(nil, uint32(at.Index)),
		attribute(unix.IFA_LOCAL, ip.AsSlice()),
		attribute(unix.IFA_ADDRESS, ip.AsSlice()),
		attribute(unix.IFA_CACHEINFO, life),
		attribute(unix.IFA_FLAGS, order.AppendUint32(nil, unix.IFA_F_NODAD)), // skip duplicate address detection: the previous owner may still have it
	)
	head := order.AppendUint32(nil, uint32(unix.NLMSG_HDRLEN+len(body)))
	head = order.AppendUint16(head, what.kind)
	head = order.AppendUint16(head, unix.NLM_F_REQUEST|unix.NLM_F_ACK|what.flags)
	head = append(head, make([]byte, 8)...) // sequence and port
	if err := netlinkRequest(append(head, body...)); err != nil {
		return fmt.Errorf("change the addresses of %s: %w", at.Name, err)
	}
	return nil
}

// netlinkRequest sends one request to the kernel and returns the error from its
// acknowledgement.
func netlinkRequest(message []byte) (err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	if err := unix.Sendto(fd, message, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}
	answer := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, answer, 0)
	if err != nil {
		return err
	}
	if n < unix.NLMSG_HDRLEN+4 || binary.NativeEndian.Uint16(answer[4:]) != unix.NLMSG_ERROR {
		return fmt.Errorf("unexpected netlink response %x", answer[:n])
	}
	if code := int32(binary.NativeEndian.Uint32(answer[unix.NLMSG_HDRLEN:])); code != 0 {
		return unix.Errno(-code)
	}
	return nil
}

// announce notifies the neighbours that ip is now on this interface.
func announce(at *net.Interface, ip netip.Addr) (err error) {
	if len(at.HardwareAddr) != 6 {
		return fmt.Errorf("%s is not an Ethernet interface, so %s cannot be announced", at.Name, ip)
	}
	kind, protocol := unix.SOCK_DGRAM, 0
	family := unix.AF_PACKET
	if ip.Is6() {
		family, kind, protocol = unix.AF_INET6, unix.SOCK_RAW, unix.IPPROTO_ICMPV6
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return fmt.Errorf("announce %s: %w", ip, err)
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	if ip.Is6() {
		err = advertise(fd, at, ip)
	} else {
		to := &unix.SockaddrLinklayer{Protocol: arp, Ifindex: at.Index, Halen: 6, Addr: [8]byte{255, 255, 255, 255, 255, 255}}
		err = unix.Sendto(fd, gratuitous(at.HardwareAddr, ip), 0, to)
	}
	if err != nil {
		return fmt.Errorf("announce %s: %w", ip, err)
	}
	return nil
}

// arp is the EtherType of ARP (ETH_P_ARP) in network byte order.
var arp = binary.NativeEndian.Uint16([]byte{unix.ETH_P_ARP >> 8, unix.ETH_P_ARP & 0xff})

// gratuitous returns an ARP announcement: a request for ip with ip as the sender (RFC 5227,
// section 3).
func gratuitous(mac net.HardwareAddr, ip netip.Addr) []byte {
	return slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, 1}, mac, ip.AsSlice(), make([]byte, 6), ip.AsSlice())
}

// advertise sends an unsolicited neighbour advertisement with the override flag (RFC 4861,
// section 7.2.6).
func advertise(fd int, at *net.Interface, ip netip.Addr) error {
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_IF, at.Index),
	); err != nil {
		return err
	}
	message := slices.Concat([]byte{136, 0, 0, 0, 0x20, 0, 0, 0}, ip.AsSlice(), []byte{2, 1}, at.HardwareAddr)
	return unix.Sendto(fd, message, 0, &unix.SockaddrInet6{Addr: [16]byte{0: 0xff, 1: 2, 15: 1}, ZoneId: uint32(at.Index)})
}
