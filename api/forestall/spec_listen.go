package forestall

import (
	"fmt"
	"net/netip"
	"slices"
)

// ListenSpec configures how the agents' routers serve a group.
type ListenSpec struct {
	// Address is the host:port on which each router listens. Required.
	Address string `json:"address"`
	// Hosts lists the host names that this group serves, so that several groups can share
	// address. Protocol http uses each request's Host header, and tcp uses the TLS server
	// name (SNI). `*.example.com` matches all subdomains, and `*` every client. The most
	// specific entry wins. Default: the group has the address to itself.
	Hosts []string `json:"hosts,omitempty"`
	// Paths lists the path prefixes that this group serves, so that several groups can share a
	// name in hosts. `/api` matches /api and /api/v1, but not /apidocs. The longest entry wins.
	// Only for HTTP. Default: all paths.
	Paths []string `json:"paths,omitempty"`
	// RedirectFrom is a second host:port, on which routers redirect unencrypted HTTP requests to
	// address. It requires tls: terminate. Default: none.
	RedirectFrom string `json:"redirect_from,omitempty"`
	// Nodes lists the nodes that route for this group. Default: all nodes, or with
	// confined, those in the group's environments.
	Nodes []NodeID `json:"nodes,omitempty"`
	// HoldFor is how long a connection or request is queued while no endpoint is
	// available. A single writer's image with cold standbys gets 10s instead. Default: 2s.
	HoldFor Duration `json:"hold_for,omitempty"`
	// HoldMax is the maximum number of queued connections per router. Default: 1024.
	HoldMax int `json:"hold_max,omitempty"`
	// Protocol is one of tcp (forward bytes), http (balance each request; requires
	// writer_policy multi), http2 or grpc (like http, for instances that accept only HTTP/2)
	// and postgres (pause sessions between transactions during a move). UDP is not routed.
	// Default: tcp, but the unencrypted calls of a multi-writer group with a grpc probe are balanced.
	Protocol string `json:"protocol,omitempty"`
	// TLS is how the router treats client encryption. With terminate (protocols http and
	// postgres), it requires TLS and decrypts it. Protocol postgres also has refuse; offer, which
	// also admits clients without TLS; and pass, which forwards TLS end to end but cannot migrate
	// sessions. Default: terminate with postgres.tls issued on an address other than loopback, or
	// offer for such a group from before 0.6.0, and otherwise refuse.
	TLS string `json:"tls,omitempty"`
	// PassFile is the path, on each node, of a password file in libpq's .pgpass format.
	// Sessions of its users are migrated to a new primary; others are closed between
	// transactions. Only for protocol postgres.
	PassFile string `json:"pass_file,omitempty" names:"file"`
	// Balance is either adaptive (reduce the weight of slow or failing endpoints) or
	// fixed. Single-writer routes are always fixed. Default: adaptive.
	Balance string `json:"balance,omitempty"`
	// AnswerWithin is the timeout for the start of a response, including queueing and
	// retries. The client then gets status 504. Only for protocol http. Default: no
	// timeout.
	AnswerWithin Duration `json:"answer_within,omitempty"`
	// HedgeAfter is the delay after which a read-only request is also sent to a second
	// endpoint. At most one request in five is hedged or retried. Only for protocol http.
	// Default: no hedging.
	HedgeAfter Duration `json:"hedge_after,omitempty"`
	// StartRate limits the new connections (or HTTP requests) per second that each router
	// sends to an endpoint in its first active minute. The excess goes to other endpoints
	// or is queued. Default: unlimited.
	StartRate int `json:"start_rate,omitempty"`
	// Prefer enables locality-aware routing if set to near: routers prefer endpoints in
	// their own environment, as far as the weights allow. It requires writer_policy multi.
	Prefer string `json:"prefer,omitempty"`
	// Affinity keeps a client on one endpoint: cookie (protocol http) or source (the
	// client's IP address). It requires writer_policy multi. Default: none.
	Affinity string `json:"affinity,omitempty"`
	// ProxyProtocol is the version of the PROXY protocol, v1 or v2, with which routers send
	// the client's address to the group's resources. Probes and readiness checks of the same
	// port send a header too. Only for protocols tcp and http. Default: none.
	ProxyProtocol string `json:"proxy_protocol,omitempty"`
	// TrustedProxies lists the IP addresses or CIDR ranges of proxies in front of the
	// router. With protocol http, they may send a PROXY protocol header or the Forwarded,
	// X-Forwarded-For, X-Forwarded-Host, X-Forwarded-Proto and X-Real-IP headers, which are
	// discarded for other clients. With protocol tcp, they must send a PROXY protocol header.
	// Default: none.
	TrustedProxies []string `json:"trusted_proxies,omitempty"`
	// CertFile is the path, on each node, of the PEM certificate chain for tls: terminate.
	// A renewed file takes effect without a restart. Default: a certificate for the node's
	// address from the cluster's CA.
	CertFile string `json:"cert_file,omitempty" names:"file"`
	// KeyFile is the path, on each node, of the private key for cert_file. Default: none.
	KeyFile string `json:"key_file,omitempty" names:"file"`
	// BackendTLS is how the router encrypts connections to the group's resources: disable,
	// require (without verification), verify-ca or verify-full. Only for protocols http
	// and postgres, and for Redis. Default: verify-full with postgres.tls or redis.replication_tls
	// issued, otherwise disable.
	BackendTLS string `json:"backend_tls,omitempty"`
	// BackendCAFile is the path, on each node, of the CA certificates for backend_tls.
	// Default: the cluster's CA.
	BackendCAFile string `json:"backend_ca_file,omitempty" names:"file"`
	// ReadOnly adds a second address, which balances connections over a database's standbys.
	// It shares the other settings of this section.
	ReadOnly *ReadOnlySpec `json:"read_only,omitempty"`
}

// Values of the Protocol, TLS, Balance and Prefer fields of ListenSpec.
const (
	ProtocolTCP      = "tcp"
	ProtocolPostgres = "postgres"
	ProtocolHTTP     = "http"
	TLSRefuse        = "refuse"
	TLSPass          = "pass"
	BalanceAdaptive  = "adaptive"
	BalanceFixed     = "fixed"
	PreferNear       = "near"
)

// HoldsSessions reports whether routers pause client sessions between transactions
// during a switchover. l may be nil.
func (l *ListenSpec) HoldsSessions() bool { return l != nil && l.Protocol == ProtocolPostgres }

// RoutedBy reports whether a node's router serves the group.
func (s GroupSpec) RoutedBy(n Node) bool {
	if s.Listen == nil {
		return false
	}
	return slices.Contains(s.Listen.Nodes, n.ID) || len(s.Listen.Nodes) == 0 && s.Reaches(n.Environment)
}

// Trusts reports whether addr is in TrustedProxies.
func (l ListenSpec) Trusts(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return slices.ContainsFunc(l.TrustedProxies, func(s string) bool {
		p, err := parseRange(s)
		return err == nil && p.Contains(addr)
	})
}

// parseRange parses a CIDR range or a single IP address.
func parseRange(s string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(s); err == nil {
		a = a.Unmap()
		return a.Prefix(a.BitLen())
	}
	return netip.ParsePrefix(s)
}

func (l ListenSpec) validateTrustedProxies(f *fieldChecker) {
	if len(l.TrustedProxies) > 0 && l.Protocol == ProtocolPostgres {
		f.add("listen.trusted_proxies", l.TrustedProxies, "set listen.protocol to http or tcp, or leave it out")
	}
	for i, s := range l.TrustedProxies {
		if p, err := parseRange(s); err != nil || p.Addr().Is4In6() {
			f.add(fmt.Sprintf("listen.trusted_proxies[%d]", i), s, "use an IP address or a CIDR range, such as 10.0.0.0/24")
		}
	}
}
