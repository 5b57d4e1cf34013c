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
	"strings"
)

// Sockets is a set of sockets, named as in /proc/PID/fd.
type Sockets map[string]bool

// Listening returns the local TCP sockets that accept connections to ip and port. The
// zero ip matches every address.
func Listening(ip netip.Addr, port uint16) (Sockets, error) {
	found := Sockets{}
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		f, err := os.Open(table)
		if errors.Is(err, fs.ErrNotExist) { // IPv6 is disabled
			continue
		} else if err != nil {
			return nil, err
		}
		rows := bufio.NewScanner(f)
		for rows.Scan(); rows.Scan(); { // the first row is a header
			const address, state, inode, listen = 1, 3, 9, "0A"
			row := strings.Fields(rows.Text())
			if len(row) <= inode || row[state] != listen {
				break // listeners come first, and a busy host has very many connections
			}
			if host, ok := strings.CutSuffix(row[address], fmt.Sprintf(":%04X", port)); ok && accepts(host, ip) {
				found["socket:["+row[inode]+"]"] = true
			}
		}
		if err := errors.Join(rows.Err(), f.Close()); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// accepts reports whether a socket accepts connections to ip. Its address is given as
// hexadecimal 32-bit words in host byte order.
func accepts(words string, ip netip.Addr) bool {
	b, err := hex.DecodeString(words)
	if err != nil || len(b)%4 != 0 {
		return false
	}
	for word := range slices.Chunk(b, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	bound, _ := netip.AddrFromSlice(b)
	return !ip.IsValid() || bound.IsUnspecified() || bound.Unmap() == ip.Unmap()
}

// HeldBy reports whether p has one of the sockets open. It returns false if p's files
// are unreadable, as for another user's process.
func (s Sockets) HeldBy(p Proc) bool {
	dir := fmt.Sprintf("/proc/%d/fd/", p.PID)
	files, err := os.ReadDir(dir)
	return err == nil && slices.ContainsFunc(files, func(f fs.DirEntry) bool {
		target, err := os.Readlink(dir + f.Name())
		return err == nil && s[target]
	})
}
