package xds

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"net/netip"
	"slices"

	"github.com/forestall/forestall"
)

// Types of resources.
const (
	listeners = "type.googleapis.com/envoy.config.listener.v3.Listener"
	routes    = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
	clusters  = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	endpoints = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"

	httpManager = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
	httpRouter  = "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"
)

// order is that in which changes are told: what is led to before what leads there.
var order = []string{clusters, endpoints, listeners, routes}

// resource is one as it is sent. Its version follows from what it says, so that a
// client which comes back, also to an agent that was restarted, gets only what is new.
type resource struct {
	data    []byte
	version string
}

// snapshot is all that there is, by type and name; it is never changed.
type snapshot struct {
	resources map[string]map[string]resource
	versions  map[string]string // of each type as a whole
	replaced  chan struct{}     // closed when there is a newer one
}

// target is an endpoint that is told of.
type target struct {
	resource forestall.ResourceID
	address  netip.AddrPort
	weight   int // 0: it keeps the connections that it has
}

func version(parts ...[]byte) string {
	h := sha256.New()
	for _, p := range parts {
		h.Write(p)
		h.Write([]byte{0})
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// empty is where a server begins.
func empty() *snapshot {
	s := &snapshot{resources: map[string]map[string]resource{}, versions: map[string]string{}, replaced: make(chan struct{})}
	for _, url := range order {
		s.resources[url] = map[string]resource{}
	}
	return s
}

// with is s after a group's resources, by type, became these; nil: it has none. It
// is s itself where that changes nothing.
func (s *snapshot) with(name string, made map[string]resource) *snapshot {
	next := empty()
	same := true
	for _, url := range order {
		all := maps.Clone(s.resources[url])
		before, had := all[name]
		r, has := made[url]
		if delete(all, name); has {
			all[name] = r
		}
		same = same && had == has && before.version == r.version
		var parts [][]byte
		for _, name := range slices.Sorted(maps.Keys(all)) {
			parts = append(parts, []byte(name), []byte(all[name].version))
		}
		next.resources[url], next.versions[url] = all, version(parts...)
	}
	if same {
		return s
	}
	return next
}

// resources of a group are a listener, a route, a cluster and its endpoints, all of
// its name.
func resources(name string, targets []target) map[string]resource {
	made := map[string]resource{}
	for url, data := range map[string][]byte{
		listeners: listener(name), routes: route(name), clusters: cluster(name), endpoints: assignment(name, targets),
	} {
		made[url] = resource{data, version(data)}
	}
	return made
}

// byADS is a ConfigSource: the stream by which this came, in version 3.
func byADS() []byte { return append(message(3), count(6, 2)...) }

// listener is a Listener for gRPC clients.
func listener(name string) []byte {
	rds := message(3, message(1, byADS()), text(2, name))
	filter := message(5, text(1, "router"), packed(4, httpRouter))
	return slices.Concat(text(1, name), message(19, packed(1, httpManager, text(2, name), rds, filter)))
}

// route is a RouteConfiguration that leads all to the cluster of the same name.
func route(name string) []byte {
	noTimeout := message(8) // Envoy would otherwise end requests after 15 s
	all := message(3, message(1, text(1, "")), message(2, text(1, name), noTimeout))
	return slices.Concat(text(1, name), message(2, text(1, name), text(2, "*"), all))
}

// cluster is a Cluster of type EDS, round robin.
func cluster(name string) []byte {
	return slices.Concat(text(1, name), count(2, 3), message(3, message(1, byADS())))
}

// Health of an endpoint.
const (
	healthy  = 1
	draining = 3
)

// assignment is a ClusterLoadAssignment. Each endpoint is a locality of its own and
// has its weight twice, since gRPC heeds that of localities and Envoy that of
// endpoints. One that drains has none.
func assignment(name string, targets []target) []byte {
	out := text(1, name)
	for _, t := range targets {
		at := message(1, message(1, text(2, t.address.Addr().String()), count(3, uint64(t.address.Port()))))
		where := message(1, text(3, string(t.resource)))
		if t.weight == 0 {
			out = append(out, message(2, where, message(2, message(1, at), count(2, draining)))...)
			continue
		}
		weight := count(1, uint64(t.weight)) //nolint:gosec // a percentage
		out = append(out, message(2, where, message(2, message(1, at), count(2, healthy), message(4, weight)), message(3, weight))...)
	}
	return out
}
