package specref

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
)

// addressRefs lists the addresses on which a spec makes a workload listen on the node at
// self, and those to which it makes the agent connect. The router checks listen.address.
func addressRefs(spec forestall.GroupSpec, self string) (refs list) {
	add := func(kind, field, host string, port int) {
		if port != 0 {
			refs.add(kind, field, net.JoinHostPort(host, strconv.Itoa(port)))
		}
	}
	hosts := []string{self} // hosts on which the group's resources run
	if p := spec.Process; p != nil {
		add(Listen, "process.port", self, p.Port)
	}
	if r := spec.Redis; r != nil {
		add(Listen, "redis.port", self, r.Port)
	}
	if p := spec.Postgres; p != nil {
		add(Listen, "postgres.port", self, p.Port)
		if p.Adopt != nil {
			add(Connect, "postgres.adopt.port", self, cmp.Or(p.Adopt.Port, 5432))
		}
		for i, r := range p.AdoptReplicas {
			add(Connect, fmt.Sprintf("postgres.adopt_replicas[%d].port", i), self, cmp.Or(r.Port, 5432))
		}
	}
	if s := spec.Systemd; s != nil {
		for i, u := range s.Units {
			add(Connect, fmt.Sprintf("systemd.units[%d].port", i), self, u.Port)
		}
	}
	if x := spec.External; x != nil {
		hosts = nil
		for i, m := range spec.Members() {
			hosts = append(hosts, strings.Trim(m.Host, "[]"))
			refs.add(Connect, fmt.Sprintf("external.endpoints[%d].address", i), m.Host+":"+m.Port)
			if x.SNMP != nil {
				add(Connect, "external.snmp.port", hosts[i], x.SNMP.Port)
			}
		}
	}
	if spec.Libvirt != nil {
		l := spec.Libvirt.Resolved()
		hosts = []string{netallow.Any}
		add(Connect, "libvirt.port", netallow.Any, l.Port)
		for i, ip := range l.Addresses {
			add(Connect, fmt.Sprintf("libvirt.addresses[%d]", i), ip, l.Port)
		}
		if l.Adopt != nil && l.Adopt.Address != "" {
			add(Connect, "libvirt.adopt.address", l.Adopt.Address, l.Port)
		}
		refs.libvirtURI("libvirt.uri", l.URI)
		refs.libvirtURI("libvirt.migration.uri", l.Migration.URI)
	}
	for i, p := range spec.Probes {
		port, _ := strconv.Atoi(p.Options["port"])
		for _, host := range hosts {
			add(Connect, fmt.Sprintf("probes[%d].options.port", i), host, port)
		}
	}
	if m := spec.Monitoring; m != nil && m.Prometheus != "" {
		refs.add(Connect, "monitoring.prometheus", URLAddress(m.Prometheus))
	}
	return refs
}

var defaultPorts = map[string]string{
	"http": "80", "https": "443", "ldap": "389", "ldaps": "636",
	"qemu": "16514", "qemu+tls": "16514", "qemu+tcp": "16509", "qemu+ssh": "22",
}

// URLAddress returns the host:port of a URL, or the text itself if it is not a URL.
func URLAddress(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return text
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPorts[u.Scheme]))
}

// libvirtURI adds the host of a libvirt URI, and the sockets and keys in its parameters.
func (l *list) libvirtURI(field, uri string) {
	base, query, _ := strings.Cut(uri, "?")
	if scheme, rest, _ := strings.Cut(base, "://"); scheme != "qemu+unix" && rest != "" && (scheme != "qemu" || rest[0] != '/') {
		address := URLAddress(strings.NewReplacer("${host}", netallow.Any, "${node}", netallow.Any).Replace(base))
		if host, port, _ := net.SplitHostPort(address); strings.Contains(host, netallow.Any) {
			address = net.JoinHostPort(netallow.Any, port) // the driver checks each destination
		}
		l.add(Connect, field, address)
	}
	values, _ := url.ParseQuery(query) // the client ignores malformed parameters too
	for _, name := range []string{"socket", "keyfile", "known_hosts", "pkipath"} {
		for _, value := range values[name] {
			for _, path := range strings.Fields(value) { // ssh accepts several files
				l.add(File, field, path)
			}
		}
	}
}

// uris returns pointers to the libvirt URIs of a spec, keyed by field.
func uris(spec forestall.GroupSpec) map[string]*string {
	if spec.Libvirt == nil {
		return nil
	}
	return map[string]*string{"libvirt.uri": &spec.Libvirt.URI, "libvirt.migration.uri": &spec.Libvirt.Migration.URI}
}
