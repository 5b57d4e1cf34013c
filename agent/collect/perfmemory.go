//go:build linux

package collect

import (
	"bytes"
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// perfMagic begins HotSpot's performance counters.
const perfMagic = "\xca\xfe\xc0\xc0"

// perfMemory reads the counters of a JVM that keeps them in private memory, as it does with
// -XX:+PerfDisableSharedMem or without a writable /tmp. Reading does not pause the process.
type perfMemory struct {
	*file   // /proc/PID/mem
	address int64
	size    int
}

func (m perfMemory) read(buf []byte) []byte {
	n, err := unix.Pread(m.fd, buf[:min(m.size, len(buf))], m.address)
	if err != nil {
		return nil
	}
	return buf[:n]
}

// findPerfMemory returns nil if the process has no counters, or if its memory may not be read.
// The counters begin a page of a small anonymous mapping. The JVM allocates them early, and the
// kernel assigns addresses downward, so they are in one of the highest such mappings.
func findPerfMemory(dir string, buf []byte) *jvm {
	const largestMapping, mostPages = 512 << 10, 1024 // smaller than a thread's stack
	mem, err := openFile(dir + "/mem")
	if err != nil {
		return nil
	}
	var pages []int64
	for text := range mappings(dir+"/maps", buf) {
		if start, end, ok := anonymousMapping(text); ok && end-start <= largestMapping {
			for at := start; at < end; at += uint64(pageSize) {
				pages = append(pages, int64(at))
			}
		}
	}
	for _, at := range slices.Backward(pages[max(0, len(pages)-mostPages):]) {
		const headerSize, usedAt = 32, 8
		header := perfMemory{mem, at, headerSize}.read(buf)
		if len(header) < headerSize || !bytes.HasPrefix(header, []byte(perfMagic)) {
			continue
		}
		if j := newJVM(perfMemory{mem, at, int(binary.NativeEndian.Uint32(header[usedAt:]))}, buf); j != nil {
			return j
		}
	}
	mem.close()
	return nil
}
