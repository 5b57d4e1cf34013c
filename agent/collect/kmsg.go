//go:build linux

package collect

import (
	"bytes"
	"fmt"

	"golang.org/x/sys/unix"
)

// kmsg reads the kernel's messages from the
// moment it was opened (kernel: Documentation/ABI/testing/dev-kmsg).
type kmsg struct{ fd int }

func openKmsg(path string) (*kmsg, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	if _, err := unix.Seek(fd, 0, unix.SEEK_END); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("seek %s: %w", path, err)
	}
	return &kmsg{fd: fd}, nil
}

// read passes each new message of the kernel to classify, and returns the number of errors
// that remain unclassified. It reads at most 1024, so that a flood cannot delay the samples.
func (k *kmsg) read(buf []byte, classify func(text string) bool) (troubles int, ok bool) {
	if k == nil {
		return 0, false
	}
	for range 1024 {
		n, err := unix.Read(k.fd, buf)
		switch {
		case err == unix.EPIPE: // the ring buffer overflowed; the next read continues after the gap
			continue
		case err != nil || n == 0:
			return troubles, true
		}
		for record := range bytes.Lines(buf[:n]) {
			var priority [1]uint64
			// Indented lines hold a record's properties. Programs cannot use the kernel's facility, 0.
			if record[0] == ' ' || numbers(record, priority[:]) != 1 || priority[0] >= 8 {
				continue
			}
			_, text, _ := bytes.Cut(bytes.TrimSpace(record), []byte(";"))
			if !classify(string(text)) && isKernelError(record) && !incidentalMessage.Match(text) {
				troubles++
			}
		}
	}
	return troubles, true
}

func (k *kmsg) close() {
	if k != nil {
		unix.Close(k.fd)
	}
}

// isKernelError reports whether a record, such as "6,339,5140900,-;text", is an error of the
// kernel. The first number is facility*8 + severity, as in syslog. Facility 0 is the kernel.
func isKernelError(record []byte) bool {
	var priority [1]uint64
	if numbers(record, priority[:]) != 1 || priority[0] >= 8 {
		return false
	}
	if priority[0] <= 3 {
		return true
	}
	_, text, _ := bytes.Cut(record, []byte(";"))
	for _, words := range kernelErrorTexts {
		if bytes.Contains(text, []byte(words)) {
			return true
		}
	}
	return false
}

// kernelErrorTexts identify errors that kernels log at a lower severity than "error".
var kernelErrorTexts = [...]string{
	"Out of memory", "oom-kill", "I/O error", "blocked for more than", "soft lockup", "remounting filesystem read-only",
	"Hardware Error", "link is down", "Link is Down", "nf_conntrack: table full",
}
