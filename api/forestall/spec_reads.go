package forestall

import (
	"cmp"
	"strings"
	"time"
)

// ReadOnlySpec configures a database's read-only address.
type ReadOnlySpec struct {
	// Address is the host:port on which each router accepts readers. Required.
	Address string `json:"address"`
	// MaxLag is how far a standby's replay may be behind the primary, from 1s to 1h.
	// Default: 10s.
	MaxLag Duration `json:"max_lag,omitempty"`
	// Fallback selects where readers go while no standby qualifies: primary, or none to
	// reject them after listen.hold_for. Default: none.
	Fallback string `json:"fallback,omitempty"`
}

// Values of ReadOnlySpec.Fallback.
const (
	FallbackNone    = "none"
	FallbackPrimary = "primary"
)

// LagLimit returns MaxLag or its default.
func (r ReadOnlySpec) LagLimit() time.Duration { return cmp.Or(r.MaxLag.D(), 10*time.Second) }

// RoleChecksSpec configures the HTTP role checks for an external load balancer.
type RoleChecksSpec struct {
	// Address is the host:port on which each node with a copy of the database responds, without
	// TLS or authentication. The host ${host} is the node's address. Required.
	Address string `json:"address"`
}

// AddressOn returns the listen address for the node with the given host name or IP address.
func (r RoleChecksSpec) AddressOn(host string) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return strings.Replace(r.Address, "${host}", host, 1)
}

// PublishesCopies reports whether the nodes that route or host the group need the addresses
// and roles of all its resources.
func (s GroupSpec) PublishesCopies() bool {
	return s.RoleChecks != nil || s.Listen != nil && s.Listen.ReadOnly != nil
}

// Listener is an address on which the routers of a group listen.
type Listener struct {
	Field   string // path in the group spec
	Address string
}

// Listeners returns the addresses on which the group's routers listen.
func (s GroupSpec) Listeners() []Listener {
	if s.Listen == nil {
		return nil
	}
	all := []Listener{{"listen.address", s.Listen.Address}}
	if r := s.Listen.ReadOnly; r != nil {
		all = append(all, Listener{"listen.read_only.address", r.Address})
	}
	if from := s.Listen.RedirectFrom; from != "" {
		all = append(all, Listener{"listen.redirect_from", from})
	}
	return all
}

func (s GroupSpec) validateReads(f *fieldChecker) {
	if s.Listen != nil && s.Listen.ReadOnly != nil {
		r := s.Listen.ReadOnly
		if !s.replicates() {
			f.add("listen.read_only", r.Address, "remove this section; only the postgres, mysql and redis drivers have readable standbys")
		}
		if !isHostPort(r.Address) || strings.Contains(r.Address, "$") {
			f.add("listen.read_only.address", r.Address, "use host:port with a fixed port, such as 127.0.0.1:6433")
		}
		f.durationInRange("listen.read_only.max_lag", Duration(r.LagLimit()), time.Second, time.Hour)
		oneOf(f, "listen.read_only.fallback", cmp.Or(r.Fallback, FallbackNone), FallbackNone, FallbackPrimary)
	}
	if r := s.RoleChecks; r != nil {
		if !s.replicates() {
			f.add("role_checks", r.Address, "remove this section; only the postgres, mysql and redis drivers have role checks")
		}
		if a := r.AddressOn("host"); !isHostPort(a) || strings.Contains(a, "$") {
			f.add("role_checks.address", r.Address, "use host:port with a fixed port, such as ${host}:8008 or 0.0.0.0:8008")
		}
	}
}

// replicates reports whether the group's standbys report a replication position.
func (s GroupSpec) replicates() bool { return s.Postgres != nil || s.MySQL != nil || s.Redis != nil }
