// Package origin detects a data directory that was copied to another host, as in a cloned or restored VM.
package origin

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
)

// File is the name of the file in a data directory that records its host.
const File = "origin.json"

// Host identifies the host on which a data directory is used.
type Host struct {
	Hardware string `json:"hardware,omitempty"` // DMI UUID, which a hypervisor changes for a clone; only root can read it
	System   string `json:"system,omitempty"`   // machine ID of the operating system
	Address  string `json:"address"`
}

// Current identifies this host, which has the given name or IP address.
func Current(address string) Host {
	return Host{Hardware: Digest(read("/sys/class/dmi/id/product_uuid")), System: Digest(read("/etc/machine-id")), Address: address}
}

// read returns an identifier of this host, or "" if it is unavailable.
func read(path string) string {
	b, _ := os.ReadFile(path)
	return strings.ToLower(strings.TrimSpace(string(b)))
}

// Digest hides an identifier that should not leave its host. It preserves "".
func Digest(id string) string {
	if id == "" {
		return ""
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte("forestall "+id)))
}

// Differs reports whether at least two of the three identifiers differ. A single one
// changes with a new mainboard, a reinstalled system or a new address.
func (h Host) Differs(now Host) bool {
	changed := 0
	for _, pair := range [][2]string{{h.Hardware, now.Hardware}, {h.System, now.System}, {h.Address, now.Address}} {
		if pair[0] != "" && pair[1] != "" && pair[0] != pair[1] {
			changed++
		}
	}
	return changed >= 2
}
