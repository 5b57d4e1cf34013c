package procset

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Sockets is a set of sockets, named as in /proc/PID/fd.
type Sockets map[string]bool

// TCPSocket is a row of the kernel's socket tables.
type TCPSocket struct {
	Name      string // as in /proc/PID/fd
	Local     netip.AddrPort
	Remote    netip.AddrPort
	Listening bool
	User      uint64 // ID of the user who created it
}

// EachTCP visits the IPv4 and then the IPv6 sockets. If visit returns false, it skips the rest of
// that family.
func EachTCP(visit func(TCPSocket) bool) error { return eachTCP("/proc/net", visit) }

// EachTCP is like the function EachTCP, for the network namespace of p.
func (p Proc) EachTCP(visit func(TCPSocket) bool) error {
	return eachTCP(fmt.Sprintf("/proc/%d/net", p.PID), visit)
}

func eachTCP(dir string, visit func(TCPSocket) bool) error {
	for _, table := range []string{dir + "/tcp", dir + "/tcp6"} {
		f, err := os.Open(table)
		if errors.Is(err, fs.ErrNotExist) { // IPv6 is disabled
			continue
		} else if err != nil {
			return err
		}
		rows := bufio.NewScanner(f)
		for rows.Scan(); rows.Scan(); { // the first row is a header
			const local, remote, state, uid, inode, listen = 1, 2, 3, 7, 9, "0A"
			row := strings.Fields(rows.Text())
			if len(row) <= inode {
				break
			}
			user, _ := strconv.ParseUint(row[uid], 10, 32)
			if !visit(TCPSocket{"socket:[" + row[inode] + "]", parseAddress(row[local]), parseAddress(row[remote]), row[state] == listen, user}) {
				break
			}
		}
		if err := errors.Join(rows.Err(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// parseAddress parses hexadecimal 32-bit words in host byte order, a colon and a hexadecimal port.
// It returns the zero value for anything else.
func parseAddress(text string) netip.AddrPort {
	words, service, _ := strings.Cut(text, ":")
	b, err := hex.DecodeString(words)
	port, portErr := strconv.ParseUint(service, 16, 16)
	if err != nil || portErr != nil || len(b)%4 != 0 {
		return netip.AddrPort{}
	}
	for word := range slices.Chunk(b, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	ip, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(ip.Unmap(), uint16(port))
}

// Listeners returns the addresses of the listening TCP sockets, by name.
func Listeners() (map[string]netip.AddrPort, error) {
	found := map[string]netip.AddrPort{}
	return found, EachTCP(func(s TCPSocket) bool {
		if s.Listening {
			found[s.Name] = s.Local
		}
		return s.Listening // listeners come first, and a busy host has very many connections
	})
}

// Listening returns the local TCP sockets that accept connections to ip and port. The
// zero ip matches every address.
func Listening(ip netip.Addr, port uint16) (Sockets, error) {
	all, err := Listeners()
	if err != nil {
		return nil, err
	}
	found := Sockets{}
	for name, bound := range all {
		if bound.Port() == port && (!ip.IsValid() || bound.Addr().IsUnspecified() || bound.Addr() == ip.Unmap()) {
			found[name] = true
		}
	}
	return found, nil
}

// HeldBy reports whether p has one of the sockets open. It returns false if p's files
// are unreadable, as for another user's process.
func (s Sockets) HeldBy(p Proc) bool {
	return p.hasFile(func(target string) bool { return s[target] })
}

// Sockets returns the names of p's open sockets, or nil if its files are unreadable.
func (p Proc) Sockets() (names []string) {
	p.hasFile(func(target string) bool {
		if strings.HasPrefix(target, "socket:") {
			names = append(names, target)
		}
		return false
	})
	return names
}

func (p Proc) hasFile(matches func(target string) bool) bool {
	dir := fmt.Sprintf("/proc/%d/fd/", p.PID)
	files, err := os.ReadDir(dir)
	return err == nil && slices.ContainsFunc(files, func(f fs.DirEntry) bool {
		target, err := os.Readlink(dir + f.Name())
		return err == nil && matches(target)
	})
}
