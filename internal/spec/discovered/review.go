package discovered

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Review asks a host what still depends on the less safe defaults of earlier releases.
type Review struct {
	// Hosted and Watched are specs to check against the safe defaults of the allow lists. The host only probes
	// and routes the latter.
	Hosted  []forestall.GroupSpec `json:"hosted,omitempty"`
	Watched []forestall.GroupSpec `json:"watched,omitempty"`
	// Enforce makes the host apply those defaults from now on.
	Enforce bool `json:"enforce,omitempty"`
	// Meet lists addresses at which nothing listens yet. The host listens at its own for a moment, and connects to
	// the others, so all of them must be asked at once.
	Meet []string `json:"meet,omitempty"`
	// Verify lists addresses that must present an issued certificate to the host.
	Verify []string `json:"verify,omitempty"`
}

// Reviewed is the answer to a Review.
type Reviewed struct {
	// FormerDefaults is true if the host does not enforce the safe defaults of its allow lists.
	FormerDefaults bool `json:"former_defaults,omitempty"`
	// Obstacle names a spec that depends on that, or an address that failed.
	Obstacle string `json:"obstacle,omitempty"`
	// Unencrypted has the routers' latest PostgreSQL client without TLS, by group.
	Unencrypted map[forestall.GroupID]Sighting `json:"unencrypted,omitempty"`
}

// Sighting is a client, and how long ago it was connected.
type Sighting struct {
	Client string             `json:"client"`
	Ago    forestall.Duration `json:"ago"`
}

// MayHost reports whether a spec permits its group to run on a node.
func MayHost(spec forestall.GroupSpec, n forestall.Node) bool {
	permits := func(r forestall.StandbyRule) bool {
		return r.Environment == n.Environment && cmp.Or(r.Hosts, spec.Hosts).Matches(n)
	}
	return n.Environment == spec.Home && spec.Hosts.Matches(n) || slices.ContainsFunc(spec.Standbys, permits)
}
