package lan

import (
	"encoding/binary"
	"net/netip"
)

// Segment is a TCP segment over IPv4.
type Segment struct {
	From, To netip.AddrPort
	SYN      bool
	Payload  []byte // valid only during the filter's call
}

// Filter shows every TCP segment to pass, which may be called concurrently. The switch drops those
// for which it returns false.
func (s *Switch) Filter(pass func(Segment) bool) { s.filter.Store(&pass) }

func (s *Switch) passes(frame []byte) bool {
	const ipv4, tcp, minHeader, syn = 0x0800, 6, 20, 0x02
	pass, packet := s.filter.Load(), frame[header:]
	if pass == nil || binary.BigEndian.Uint16(frame[12:]) != ipv4 || len(packet) < 2*minHeader || packet[9] != tcp {
		return true
	}
	segment := packet[int(packet[0]&0xf)*4:]
	end := func(address, port []byte) netip.AddrPort {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(address)), binary.BigEndian.Uint16(port))
	}
	return (*pass)(Segment{From: end(packet[12:], segment), To: end(packet[16:], segment[2:]), SYN: segment[13]&syn != 0, Payload: segment[int(segment[12]>>4)*4:]})
}
