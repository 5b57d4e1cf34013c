package local

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// The test uses 400 ports per process, because two random choices of that size would have 16
// ports in common on average.
func TestPortsAreUniqueAcrossCallsAndProcesses(t *testing.T) {
	const child, n = "FORESTALL_TEST_PRINT_PORTS", 400
	var all []string
	for range n {
		got, err := Ports(1)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, got...)
	}
	if os.Getenv(child) != "" {
		fmt.Println(strings.Join(all, " "))
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	line, _, _ := strings.Cut(string(out), "\n")
	all = append(all, strings.Fields(line)...)
	if distinct := len(slices.Compact(slices.Sorted(slices.Values(all)))); distinct != 2*n {
		t.Errorf("two processes got %d distinct ports, want %d", distinct, 2*n)
	}
}
