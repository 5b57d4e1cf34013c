//go:build linux

package collect

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// wrappers are the programs that start a service, wait for it or copy its output. Their own memory
// and limits would hide the service's until it outgrew them.
var wrappers = []string{
	"sh", "ash", "bash", "dash", "ksh", "zsh", "npm",
	"cat", "flock", "logger", "runuser", "sleep", "su", "sudo", "tail", "tee", "timeout",
	"catatonit", "conmon", "dumb-init", "podman", "podman-init", "tini",
}

// isWrapper reports whether the process whose /proc directory is dir is one of the wrappers.
func isWrapper(dir string) bool {
	line, _ := os.ReadFile(dir + "/cmdline") // empty if the process has exited
	title, _, _ := strings.Cut(string(line), "\x00")
	program, _, _ := strings.Cut(title, " ") // as in "npm start"
	return slices.Contains(wrappers, filepath.Base(program))
}

// consumption is the memory and the open files of some processes. For per-process limits, it holds the
// process that is closest to its limit.
type consumption struct {
	rss             float64
	data, as, files nearest
}

// addEndangered lets the wrappers count for each limit of which they have used more than half.
func (h *consumption) addEndangered(wrappers consumption) {
	add := func(to *nearest, n nearest) {
		if n.limit > 0 && n.value > n.limit/2 {
			to.take(n.value, n.limit)
		}
	}
	add(&h.data, wrappers.data)
	add(&h.as, wrappers.as)
	add(&h.files, wrappers.files)
}
