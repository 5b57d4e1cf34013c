package procset

import "bytes"

// InContainer reports whether the path of one of p's cgroups contains text, such as a container's ID.
// Podman's monitor process does not count, although its cgroup can be named after the container.
func (p Proc) InContainer(text string) bool {
	b := buffers.Get().(*[4 << 10]byte)
	defer buffers.Put(b)
	for line := range bytes.Lines(b[:read(p.PID, "cgroup", b[:])]) {
		if bytes.Contains(line, []byte(text)) && !bytes.Contains(line, []byte("libpod-conmon-")) {
			return true
		}
	}
	return false
}
