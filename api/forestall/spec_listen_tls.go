package forestall

import (
	"cmp"
	"math"
	"net/netip"
	"strconv"
	"strings"
)

// TLSTerminate is the value of ListenSpec.TLS with which the router terminates TLS.
const TLSTerminate = "terminate"

// TLSOffer is like TLSTerminate for PostgreSQL, but also admits clients without TLS.
const TLSOffer = "offer"

// ProtocolRedisTLS relays like ProtocolTCP, over verified TLS to the second port of a Redis server. Only routes have
// it, and a router of the previous release takes it for ProtocolTCP.
const ProtocolRedisTLS = "redis-tls"

// IsLoopback reports whether only clients on a router's own host can reach l.
func (l ListenSpec) IsLoopback() bool {
	address, _ := netip.ParseAddrPort(l.Address)
	return strings.HasPrefix(l.Address, "localhost:") || address.Addr().IsLoopback()
}

// TerminatesPostgresTLS reports whether routers decrypt the logins of PostgreSQL clients.
func (l ListenSpec) TerminatesPostgresTLS() bool {
	return l.Protocol == ProtocolPostgres && (l.TLS == TLSTerminate || l.TLS == TLSOffer)
}

// OffersTLS reports whether the spec leaves it open if the clients of a PostgreSQL router on the network must use TLS.
func (s GroupSpec) OffersTLS() bool {
	l := s.Listen
	return l.HoldsSessions() && l.TLS == "" && !l.IsLoopback() && s.BackendTLS() == BackendTLSVerifyFull
}

// HasSecondTLSPort reports whether the group's servers present their issued certificate at RedisTLSPort.
func (s GroupSpec) HasSecondTLSPort() bool {
	return s.Redis != nil && s.Redis.ReplicationTLS == TLSIssued
}

// RoutesToRedisTLS reports whether routers connect to the second port of a Redis server.
func (s GroupSpec) RoutesToRedisTLS() bool {
	return s.HasSecondTLSPort() && s.Listen != nil && s.Listen.BackendTLS == BackendTLSVerifyFull
}

// RedisTLSPortOffset is the distance from a Redis server's port to its second one, which has the issued certificate.
const RedisTLSPortOffset = 10000

// RedisTLSPort returns the second port of the Redis server on port.
func RedisTLSPort(port int) int {
	if port+RedisTLSPortOffset > math.MaxUint16 {
		return port - RedisTLSPortOffset
	}
	return port + RedisTLSPortOffset
}

// RedisTLSAddress is like RedisTLSPort for a host:port.
func RedisTLSAddress(address string) string {
	i := strings.LastIndexByte(address, ':') + 1
	port, _ := strconv.Atoi(address[i:]) // drivers report numbers
	return address[:i] + strconv.Itoa(RedisTLSPort(port))
}

// Values of ListenSpec.BackendTLS. They have the meanings of libpq's sslmode.
const (
	BackendTLSDisable    = "disable"
	BackendTLSRequire    = "require"
	BackendTLSVerifyCA   = "verify-ca"
	BackendTLSVerifyFull = "verify-full"
)

// BackendTLS returns how routers encrypt connections to the group's resources, with
// the default applied. The empty string means that they do not.
func (s GroupSpec) BackendTLS() string {
	issued := s.Postgres != nil && s.Postgres.TLS == TLSIssued
	switch l := s.Listen; {
	case l == nil:
		return ""
	case l.BackendTLS == "" && l.Protocol == ProtocolPostgres && l.TLS != TLSPass && issued:
		return BackendTLSVerifyFull
	default:
		return l.BackendTLS
	}
}

func (s GroupSpec) validateListenTLS(f *fieldChecker) {
	l := s.Listen
	layer7 := l.IsHTTP() || l.Protocol == ProtocolPostgres
	switch {
	case l.TLS == TLSTerminate && !layer7:
		f.add("listen.tls", l.TLS, "set listen.protocol to http or postgres; protocol tcp passes TLS through")
	case l.TLS != TLSTerminate && l.Protocol != ProtocolPostgres:
		f.onlyPostgres("listen.tls", l.TLS)
	}
	switch {
	case l.CertFile+l.KeyFile != "" && l.TLS != TLSTerminate:
		f.add("listen.cert_file", l.CertFile, "set listen.tls: terminate, or remove cert_file and key_file")
	case (l.CertFile == "") != (l.KeyFile == ""):
		f.add("listen.key_file", l.KeyFile, "set both listen.cert_file and listen.key_file")
	}
	mode := cmp.Or(l.BackendTLS, BackendTLSDisable)
	oneOf(f, "listen.backend_tls", mode, BackendTLSDisable, BackendTLSRequire, BackendTLSVerifyCA, BackendTLSVerifyFull)
	switch {
	case mode == BackendTLSDisable, s.RoutesToRedisTLS() && l.BackendCAFile == "":
	case s.Redis != nil && s.Redis.TLS == nil:
		f.add("listen.backend_tls", mode, "use verify-full with redis.replication_tls: issued and without listen.backend_ca_file, or use disable")
	case !layer7 || l.TLS == TLSPass:
		f.add("listen.backend_tls", mode, "remove this field; with protocol tcp or tls: pass, the client negotiates TLS with the backend")
	}
	if l.BackendCAFile != "" && mode != BackendTLSVerifyCA && mode != BackendTLSVerifyFull {
		f.add("listen.backend_ca_file", l.BackendCAFile, "set listen.backend_tls to verify-ca or verify-full, or remove this field")
	}
	f.optionalPath("listen.cert_file", l.CertFile)
	f.optionalPath("listen.key_file", l.KeyFile)
	f.optionalPath("listen.backend_ca_file", l.BackendCAFile)
}
