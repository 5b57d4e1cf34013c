package agent

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// HAProxy configures publishing routes through HAProxy's runtime API.
type HAProxy struct {
	// Socket is the path of HAProxy's stats socket, which needs level admin. Required.
	Socket string `json:"socket"`
	// Backends lists the backends to manage. Required.
	Backends []HAProxyBackend `json:"backends"`
}

// HAProxyBackend maps a group to an HAProxy backend. Only servers with the Slots
// prefix are modified.
type HAProxyBackend struct {
	// Group is the group whose route is published. Required.
	Group forestall.GroupID `json:"group"`
	// Backend is the name of the backend in haproxy.cfg. Required.
	Backend string `json:"backend"`
	// Slots is the name prefix of the backend's server-template. Default: slot.
	Slots string `json:"slots,omitempty"`
	// OnDrift is the response to an outside change: report, or reassert to revert it.
	// Default: report.
	OnDrift string `json:"on_drift,omitempty"`
}

// Values of the OnDrift fields.
const (
	DriftReport   = "report"
	DriftReassert = "reassert"
)

// DNS configures the agent's authoritative DNS server.
type DNS struct {
	// Listen is the host:port to serve on, over UDP and TCP. Required.
	Listen string `json:"listen"`
	// Zone is the name of the zone, such as db.example.com. Required.
	Zone string `json:"zone"`
	// Groups lists the groups to publish as GROUP.ZONE. Required.
	Groups []forestall.GroupID `json:"groups"`
	// TTL is the time to live of records and negative responses. Default: 1s.
	TTL forestall.Duration `json:"ttl,omitempty"`
	// Hosts lists the zone's name servers, for its NS records.
	Hosts []string `json:"hosts,omitempty"`
}

// XDS configures the agent's xDS server.
type XDS struct {
	// Listen is the loopback host:port to serve on. Required.
	Listen string `json:"listen"`
	// Groups lists the groups to publish as xds:///GROUP. Required.
	Groups []forestall.GroupID `json:"groups"`
}

// VirtualIP configures an IP address that moves with a group's active resource.
type VirtualIP struct {
	// Group is the group whose active host takes the address. Required.
	Group forestall.GroupID `json:"group"`
	// Address is the IP address, without a prefix length. Required.
	Address string `json:"address"`
	// Interface is the network interface, such as eth0. Required.
	Interface string `json:"interface"`
	// OnDrift is the response to an outside change: report, or reassert to revert it.
	// Default: report.
	OnDrift string `json:"on_drift,omitempty"`
}

// DNSUpdate configures a name that is kept current through dynamic updates (RFC 2136).
type DNSUpdate struct {
	// Group is the group whose route is published. Required.
	Group forestall.GroupID `json:"group"`
	// Server is the host:port of the zone's primary name server. Required.
	Server string `json:"server"`
	// Zone is the name of the zone, such as example.com. Required.
	Zone string `json:"zone"`
	// Name is the name to update, such as shop.example.com. Required.
	Name string `json:"name"`
	// KeyFile is the path of a TSIG key in the format of tsig-keygen. Required.
	KeyFile string `json:"key_file"`
	// TTL is the time to live of the records. Default: 5s.
	TTL forestall.Duration `json:"ttl,omitempty"`
	// OnDrift is the response to an outside change: report, or reassert to revert it.
	// Default: report.
	OnDrift string `json:"on_drift,omitempty"`
}

// Hook configures a program or webhook that receives a group's route.
type Hook struct {
	// Group is the group whose route is published. Required.
	Group forestall.GroupID `json:"group"`
	// Exec is the absolute path of a program, followed by its arguments. Set either this
	// or url.
	Exec []string `json:"exec,omitempty"`
	// URL is the address of a webhook. It must use https unless the host is a loopback
	// address.
	URL string `json:"url,omitempty"`
	// TokenFile is the path of a file with a bearer token for the webhook.
	TokenFile string `json:"token_file,omitempty"`
	// OnDrift is the response to an outside change: report, or reassert to revert it.
	// Default: report.
	OnDrift string `json:"on_drift,omitempty"`
}

// reportFunc records a validation error.
type reportFunc = func(field, value, remedy string)

func checkGroup(g forestall.GroupID, repeated bool, field string, fault reportFunc) {
	switch {
	case forestall.CheckName("group", string(g)) != nil:
		fault(field, string(g), "use a group ID of 1 to 63 characters from a-z, 0-9, '-' and '.'")
	case repeated:
		fault(field, string(g), "name each group once")
	}
}

func checkDrift(onDrift, field string, fault reportFunc) {
	if onDrift != "" && onDrift != DriftReport && onDrift != DriftReassert {
		fault(field, onDrift, "use report or reassert")
	}
}

// haproxyName matches the valid names of HAProxy backends and servers.
var haproxyName = lazyregexp.New(`^[A-Za-z0-9_.:-]+$`)

func (h HAProxy) check(fault reportFunc) {
	if h.Socket == "" && len(h.Backends) == 0 {
		return
	}
	if !filepath.IsAbs(h.Socket) {
		fault("haproxy.socket", h.Socket, "use the absolute path of HAProxy's stats socket, such as /run/haproxy/admin.sock")
	}
	if len(h.Backends) == 0 {
		fault("haproxy.backends", "", "list at least one group with its HAProxy backend")
	}
	for i, b := range h.Backends {
		at := func(field string) string { return fmt.Sprintf("haproxy.backends[%d].%s", i, field) }
		before := h.Backends[:i]
		checkGroup(b.Group, slices.ContainsFunc(before, func(x HAProxyBackend) bool { return x.Group == b.Group }), at("group"), fault)
		switch {
		case !haproxyName.MatchString(b.Backend):
			fault(at("backend"), b.Backend, "give the name of a backend in haproxy.cfg")
		case slices.ContainsFunc(before, func(x HAProxyBackend) bool { return x.Backend == b.Backend }):
			fault(at("backend"), b.Backend, "give each group a backend of its own")
		}
		if b.Slots != "" && !haproxyName.MatchString(b.Slots) {
			fault(at("slots"), b.Slots, "use the prefix of a server-template, such as slot")
		}
		checkDrift(b.OnDrift, at("on_drift"), fault)
	}
}

// validDomain reports whether s is a domain name, with or without a trailing dot, that is
// short enough to be prefixed with a group and a resource.
func validDomain(s string) bool {
	return forestall.CheckName("", strings.TrimSuffix(s, ".")) == nil && !strings.Contains(s, "..")
}

func checkTTL(ttl forestall.Duration, field, defaultValue string, fault reportFunc) {
	if ttl.D() < 0 || ttl.D() > time.Hour || ttl.D()%time.Second != 0 {
		fault(field, ttl.String(), "use whole seconds, up to 1h; "+defaultValue+" is the default")
	}
}

func (d DNS) check(fault reportFunc) {
	if d.Listen == "" && d.Zone == "" && len(d.Groups) == 0 {
		return
	}
	if !hostPort(d.Listen) {
		fault("dns.listen", d.Listen, "use host:port, such as 10.0.1.1:53")
	}
	if !validDomain(d.Zone) {
		fault("dns.zone", d.Zone, "use a lowercase domain of up to 63 characters that only agents serve, such as db.example.com")
	}
	if len(d.Groups) == 0 {
		fault("dns.groups", "", "list the groups to publish in the zone")
	}
	for i, g := range d.Groups {
		at := fmt.Sprintf("dns.groups[%d]", i)
		checkGroup(g, slices.Contains(d.Groups[:i], g), at, fault)
		if strings.Contains(string(g), "..") {
			fault(at, string(g), "remove this group: its ID is not a valid DNS name")
		}
		if j := slices.IndexFunc(d.Groups, func(of forestall.GroupID) bool { return strings.HasSuffix(string(g), "."+string(of)) }); j >= 0 {
			fault(at, string(g), fmt.Sprintf("remove this group: its name could collide with the records of the resources of %s", d.Groups[j]))
		}
	}
	checkTTL(d.TTL, "dns.ttl", "1s", fault)
	for i, h := range d.Hosts {
		if !validDomain(h) {
			fault(fmt.Sprintf("dns.hosts[%d]", i), h, "use the full name of a host, such as a1.example.com")
		}
	}
}

func (x XDS) check(fault reportFunc) {
	if x.Listen == "" && len(x.Groups) == 0 {
		return
	}
	if host, _, _ := net.SplitHostPort(x.Listen); !hostPort(x.Listen) || !conns.IsLoopback(host) {
		fault("xds.listen", x.Listen, "use a loopback address, such as 127.0.0.1:7610; this endpoint has no authentication")
	}
	if len(x.Groups) == 0 {
		fault("xds.groups", "", "list the groups to publish to xDS clients")
	}
	for i, g := range x.Groups {
		checkGroup(g, slices.Contains(x.Groups[:i], g), fmt.Sprintf("xds.groups[%d]", i), fault)
	}
}

// maxInterface is the maximum length of an interface name: IFNAMSIZ, less the terminating NUL.
const maxInterface = 15

func checkVirtualIPs(all []VirtualIP, fault reportFunc) {
	for i, v := range all {
		at := func(field string) string { return fmt.Sprintf("virtual_ips[%d].%s", i, field) }
		before := all[:i]
		checkGroup(v.Group, slices.ContainsFunc(before, func(x VirtualIP) bool { return x.Group == v.Group }), at("group"), fault)
		switch ip, err := netip.ParseAddr(v.Address); {
		case err != nil || ip.Is4In6() || ip.Zone() != "" || !ip.IsGlobalUnicast():
			fault(at("address"), v.Address, "use an unassigned IP address without a prefix length, such as 10.0.1.100")
		case slices.ContainsFunc(before, func(x VirtualIP) bool { return x.Address == v.Address }):
			fault(at("address"), v.Address, "give each group an address of its own")
		}
		if v.Interface == "" || len(v.Interface) > maxInterface {
			fault(at("interface"), v.Interface, "name the interface that gets the address, such as eth0")
		}
		checkDrift(v.OnDrift, at("on_drift"), fault)
	}
}

func checkDNSUpdates(all []DNSUpdate, fault reportFunc) {
	for i, u := range all {
		at := func(field string) string { return fmt.Sprintf("dns_updates[%d].%s", i, field) }
		checkGroup(u.Group, false, at("group"), fault)
		if !hostPort(u.Server) {
			fault(at("server"), u.Server, "use host:port of the zone's primary, such as 10.0.0.53:53")
		}
		if !validDomain(u.Zone) {
			fault(at("zone"), u.Zone, "use the name of a zone on that server, such as example.com")
		}
		switch name := strings.TrimSuffix(u.Name, "."); {
		case !validDomain(u.Name) || !strings.HasSuffix(name, "."+strings.TrimSuffix(u.Zone, ".")):
			fault(at("name"), u.Name, "use a name in the zone, such as shop.example.com")
		case slices.ContainsFunc(all[:i], func(x DNSUpdate) bool { return strings.TrimSuffix(x.Name, ".") == name }):
			fault(at("name"), u.Name, "give each group a name of its own")
		}
		if !filepath.IsAbs(u.KeyFile) {
			fault(at("key_file"), u.KeyFile, "use the absolute path of a file that tsig-keygen wrote")
		}
		checkTTL(u.TTL, at("ttl"), "5s", fault)
		checkDrift(u.OnDrift, at("on_drift"), fault)
	}
}

func checkHooks(all []Hook, fault reportFunc) {
	for i, h := range all {
		at := func(field string) string { return fmt.Sprintf("hooks[%d].%s", i, field) }
		checkGroup(h.Group, false, at("group"), fault)
		u, err := url.Parse(h.URL)
		switch {
		case (len(h.Exec) == 0) == (h.URL == ""):
			fault(at("exec"), strings.Join(h.Exec, " "), "give either exec or url")
		case h.URL == "" && !filepath.IsAbs(h.Exec[0]):
			fault(at("exec"), h.Exec[0], "use the absolute path of a program")
		case h.URL != "" && (err != nil || u.Host == "" || u.Scheme != "https" && !(u.Scheme == "http" && conns.IsLoopback(u.Hostname()))):
			fault(at("url"), h.URL, "use https://, or http:// on a loopback address")
		}
		if h.TokenFile != "" && (h.URL == "" || !filepath.IsAbs(h.TokenFile)) {
			fault(at("token_file"), h.TokenFile, "use an absolute path, and only together with url")
		}
		checkDrift(h.OnDrift, at("on_drift"), fault)
	}
}
