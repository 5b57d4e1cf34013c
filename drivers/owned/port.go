package owned

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"net"
	"strconv"

	"github.com/forestall/forestall/drivers"
)

// Address returns host:port, or "" if port is 0.
func Address(host string, port int) string {
	if port == 0 {
		return ""
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// The ports that are given out: below the kernel's usual range for outgoing
// connections (32768 on), where a port that was free a moment ago is often not.
const firstPort, lastPort = 20000, 32767

// FreePort returns the port for a server and checks that it is free. It uses the port
// from the spec, or else the previous port had. If both are 0, it searches from a hash
// of the resource's directory, so that two agents on one host rarely pick the same
// port.
func FreePort(ref drivers.Ref, spec, had int) (int, error) {
	if want := cmp.Or(spec, had); want != 0 {
		if err := free(ref.Host, want); err != nil {
			return 0, fmt.Errorf("port %d is not available; stop the process that uses it or configure another port: %w", want, err)
		}
		return want, nil
	}
	h := fnv.New32a()
	fmt.Fprint(h, ref.Dir) //nolint:errcheck // a hash's Write returns no error
	const n = lastPort - firstPort + 1
	for i := range uint32(1000) {
		port := firstPort + int((h.Sum32()+i*7919)%n)
		if free(ref.Host, port) == nil {
			return port, nil
		}
	}
	return 0, fmt.Errorf("no free port on %s between %d and %d", ref.Host, firstPort, lastPort)
}

func free(host string, port int) error {
	l, err := net.Listen("tcp", Address(host, port))
	if err != nil {
		return err
	}
	return l.Close()
}
