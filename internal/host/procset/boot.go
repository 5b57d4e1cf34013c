package procset

import (
	"os"
	"strings"
	"sync"
)

// BootID identifies the current boot of this host, or is empty if it cannot be read. A PID and
// a start time are valid only within one boot.
var BootID = sync.OnceValue(func() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(b))
})
