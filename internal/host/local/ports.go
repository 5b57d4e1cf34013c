package local

import (
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/forestall/forestall/internal/host/portlock"
)

// This range is below the ports that agents give to workloads (from 20000) and the
// kernel's default range for outgoing connections (from 32768).
const firstPort, portCount = 10000, 10000

// reservations keeps the garbage collector from releasing this process's ports.
var reservations struct {
	sync.Mutex
	releases []func()
}

// Ports returns n loopback addresses that are free for TCP and UDP. Their ports are
// reserved until this process exits, so no other call in any process returns them.
func Ports(n int) ([]string, error) {
	reservations.Lock()
	defer reservations.Unlock()
	var out []string
	start := rand.IntN(portCount)
	for i := 0; len(out) < n; i++ {
		if i == portCount {
			return nil, fmt.Errorf("no free ports between %d and %d", firstPort, firstPort+portCount)
		}
		port := firstPort + (start+i)%portCount
		// Reserve first, because the check would briefly occupy another process's port.
		release, ok := portlock.Reserve(port)
		if !ok {
			continue
		}
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if portlock.Probe("tcp", address) != nil || portlock.Probe("udp", address) != nil {
			release()
			continue
		}
		reservations.releases = append(reservations.releases, release)
		out = append(out, address)
	}
	return out, nil
}
