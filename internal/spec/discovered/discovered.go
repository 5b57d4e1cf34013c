// Package discovered defines what an agent reports about the workloads on its host, and the group
// specs that observe them. Agents report facts instead of specs, because a spec is applied with an
// operator's role, and an agent must not be able to add commands to it.
package discovered

import (
	"net"
	"net/netip"
	"strconv"

	"github.com/forestall/forestall/api/forestall"
)

// The types of workload.
const (
	Postgres  = "postgres"
	MySQL     = "mysql" // or MariaDB
	Redis     = "redis"
	Unit      = "systemd"
	Domain    = "libvirt"
	Container = "container"
)

// The account with which a MySQL server is observed. The operator creates it.
const (
	probeUser         = "forestall_probe"
	probePasswordFile = "/etc/forestall/mysql-probe.password"
)

var defaultPorts = map[string]int{Postgres: 5432, MySQL: 3306, Redis: 6379}

// DefaultPort returns the usual port of a type of database, or 0 for other types.
func DefaultPort(kind string) int { return defaultPorts[kind] }

// Report is the result of a task with forestall.VerbDiscover and no spec.
type Report struct {
	Findings []Finding `json:"findings"`
	Warnings []string  `json:"warnings,omitempty"` // what could not be searched
}

// Finding is one workload on one host.
type Finding struct {
	Type string `json:"type"`
	// Name is the name of the unit or domain. For a database outside a unit, it is the program's.
	Name    string     `json:"name"`
	IP      netip.Addr `json:"ip,omitzero"` // zero if it listens on the node's address
	Port    int        `json:"port,omitempty"`
	Ports   []int      `json:"ports,omitempty"` // all on which it listens
	Replica bool       `json:"replica,omitempty"`
	// Program and DataDir are a database server's executable and working directory.
	Program string `json:"program,omitempty"`
	DataDir string `json:"data_dir,omitempty"`
	// Unusable is why the systemd driver would reject the unit.
	Unusable  string          `json:"unusable,omitempty"`
	Skipped   string          `json:"skipped,omitempty"`   // why it cannot be observed, with the remedy
	Container *ContainerFacts `json:"container,omitempty"` // set for that type

	// Node is set by the receiver of a report.
	Node forestall.Node `json:"-"`
}

// Database reports whether f is a database server.
func (f Finding) Database() bool { return DefaultPort(f.Type) != 0 }

// Address returns the host:port to probe.
func (f Finding) Address() string {
	host := f.Node.Address
	if f.IP.IsValid() {
		host = f.IP.String()
	}
	return net.JoinHostPort(host, strconv.Itoa(f.Port))
}

// Driver returns the driver that observes f. Databases and domains get the external driver, because
// their own drivers change what they adopt and therefore adopt nothing under autonomy observe.
func (f Finding) Driver() string {
	if f.Container != nil {
		return "process"
	}
	if f.Type == Unit && !f.IP.IsValid() && f.Unusable == "" {
		return "systemd"
	}
	return "external"
}

// Spec returns a group that observes the members, which must have the same type and driver.
func Spec(id forestall.GroupID, members ...Finding) forestall.GroupSpec {
	first := members[0]
	spec := forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: id, Driver: first.Driver(), Home: first.Node.Environment,
		Policy: forestall.Policy{Autonomy: forestall.Observe},
	}
	if first.Container != nil {
		return runContainers(spec, members)
	}
	switch first.Type {
	case Postgres, Redis:
		spec.Kind = forestall.Database
	case MySQL: // the default TCP probe would get the nodes blocked after max_connect_errors
		spec.Kind = forestall.Database
		// MariaDB offers no TLS by default, and the account has no privileges.
		options := map[string]string{"user": probeUser, "password_file": probePasswordFile, "allow_plaintext": "true"}
		spec.Probes = []forestall.ProbeSpec{{Name: "login", Type: "mysql", Options: options}}
	case Domain:
		spec.Kind = forestall.VM
	case Unit:
		spec.Kind, spec.WriterPolicy = forestall.Service, forestall.Multi
	}
	if spec.Driver == "systemd" {
		spec.Systemd = &forestall.SystemdSpec{}
		for _, m := range members {
			spec.Systemd.Units = append(spec.Systemd.Units, forestall.SystemdUnit{Name: m.Name, Node: m.Node.ID, Port: m.Port})
		}
		return spec
	}
	spec.External = &forestall.ExternalSpec{}
	for _, m := range members {
		spec.External.Endpoints = append(spec.External.Endpoints, forestall.ExternalEndpoint{Address: m.Address(), Name: string(m.Node.ID), Node: m.Node.ID})
	}
	return spec
}

// DomainQuery returns the settings with which the libvirt driver searches for domains to observe.
// Their storage does not matter for that, and setting it skips its detection.
func DomainQuery() forestall.GroupSpec {
	return forestall.GroupSpec{Kind: forestall.VM, Driver: Domain, Libvirt: &forestall.LibvirtSpec{Storage: forestall.StorageLocal}}
}

// FromDomain converts a result of DomainQuery.
func FromDomain(w forestall.Workload) Finding {
	f := Finding{Type: Domain, Name: w.Name, Skipped: w.Skipped}
	if w.Spec != nil {
		var err error
		f.Port = w.Spec.Libvirt.Port
		if f.IP, err = netip.ParseAddr(w.Spec.Libvirt.Adopt.Address); err != nil {
			f.Skipped = err.Error()
		}
	}
	return f
}
