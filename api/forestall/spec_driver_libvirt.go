package forestall

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

var libvirtDriver = driverEntry{
	Capabilities:  Capabilities{Driver: "libvirt", Kinds: []Kind{VM}, Adoption: true},
	present:       func(s GroupSpec) bool { return s.Libvirt != nil },
	sectionHint:   "with storage and either adopt or image",
	validate:      GroupSpec.validateLibvirt,
	configure:     GroupSpec.libvirtCapabilities,
	defaultProbe:  tcpProbe,
	keywordFields: []string{"warm"},
	access:        GroupSpec.libvirtAccess,
	unrestricted:  []string{"user_data"}, // runs in the guest
	changes: FieldChanges{
		Live:      []string{"adopt", "guest_node", "stop_grace", "migration", "state", "reset_after", "start_after", "anti_affinity"},
		Restart:   []string{"cpus", "memory"},
		Replace:   []string{"image", "template", "pool", "disk", "sizes", "warm", "user_data", "network_config", "addresses"},
		Immutable: []string{"uri", "storage", "port"},
	},
}

// LibvirtSpec configures the libvirt driver. In Template, UserData, NetworkConfig and
// GuestNode, the driver replaces ${resource}, ${group} and ${ip}. Other text, such as a
// shell's ${HOME}, is left as it is.
type LibvirtSpec struct {
	// URI is the address of each node's own libvirt daemon. Default: qemu:///system.
	URI string `json:"uri,omitempty"`
	// Storage is either shared (every hypervisor reaches the same disks at the same paths)
	// or local (a migration copies the disks). Only a VM on shared storage can restart
	// elsewhere after the loss of its host. Required.
	Storage string `json:"storage"`
	// Port is the guest's TCP port that is probed and routed to. A VM is ready when it
	// accepts connections. Default: 22.
	Port int `json:"port,omitempty"`
	// Adopt names a running domain that becomes the group's first VM.
	Adopt *LibvirtAdopt `json:"adopt,omitempty"`
	// Image is the path of the disk image for new VMs, in a storage pool on every
	// hypervisor. Each VM gets a copy-on-write overlay, so the image must not change.
	Image string `json:"image,omitempty" names:"file"`
	// Template is the path, on each node, of the domain XML for new VMs, without writable
	// disks. Default: a KVM guest on libvirt's default network.
	Template string `json:"template,omitempty" names:"file"`
	// Pool is the storage pool for the disks of new VMs. Default: default.
	Pool string `json:"pool,omitempty"`
	// Disk is the minimum size of a new VM's root disk. Default: the size of the image.
	Disk Bytes `json:"disk,omitempty"`
	// CPUs is the number of virtual CPUs of a new VM when it is active. Default: as in the
	// template.
	CPUs int `json:"cpus,omitempty"`
	// Memory is the memory of a new VM when it is active. Default: as in the template.
	Memory Bytes `json:"memory,omitempty"`
	// Sizes defines the reduced sizes that standbys[].size refers to.
	Sizes map[string]VMSize `json:"sizes,omitempty"`
	// Warm is how a warm standby waits: paused (in memory) or saved (on disk). Default:
	// paused.
	Warm string `json:"warm,omitempty"`
	// UserData is the cloud-init user data of new VMs.
	UserData string `json:"user_data,omitempty" redact:"true"`
	// NetworkConfig is the cloud-init network configuration of new VMs. Default: DHCP.
	NetworkConfig string `json:"network_config,omitempty"`
	// Addresses lists IP addresses for new VMs. Each VM receives an unused one as ${ip}.
	// Default: the address is read from libvirt's DHCP leases, the QEMU guest agent or ARP.
	Addresses []string `json:"addresses,omitempty"`
	// GuestNode is the node name of a Forestall agent inside each guest, such as
	// ${resource}. That agent's host telemetry counts towards the VM's Failure Score.
	// Default: none.
	GuestNode string `json:"guest_node,omitempty"`
	// StopGrace is the time between an ACPI shutdown request and a forced power-off.
	// Default: 45s.
	StopGrace Duration `json:"stop_grace,omitempty"`
	// Migration configures moves between hypervisors.
	Migration MigrationSpec `json:"migration,omitzero"`
	// State is running or stopped. A stopped VM is shut down, and is not restarted or reported
	// as failed. Default: running.
	State string `json:"state,omitempty"`
	// ResetAfter is how long a running guest must accept no connection, even from its own host,
	// before it is reset. It must exceed the guest's longest reboot. Default: never.
	ResetAfter Duration `json:"reset_after,omitempty"`
	// StartAfter lists the groups that should be serving before this VM boots again.
	// Default: none.
	StartAfter []GroupID `json:"start_after,omitempty"`
	// AntiAffinity is a name. VMs with the same name are kept on different hosts, unless one
	// would otherwise stay down or on a host that it must leave. Default: none.
	AntiAffinity string `json:"anti_affinity,omitempty"`
}

// LibvirtAdopt identifies a running, persistent domain.
type LibvirtAdopt struct {
	// Node is the hypervisor on which the domain runs now. Required.
	Node NodeID `json:"node"`
	// Domain is the domain's name, as shown by virsh list. Required.
	Domain string `json:"domain" names:"unit"`
	// Address is the guest's IP address. Default: read from libvirt's DHCP leases, the
	// QEMU guest agent or ARP.
	Address string `json:"address,omitempty"`
}

// VMSize is the size of a standby VM until it is activated.
type VMSize struct {
	// CPUs is the number of virtual CPUs. Default: the full number.
	CPUs int `json:"cpus,omitempty"`
	// Memory is the memory that the balloon leaves to the guest. Default: all of it.
	Memory Bytes `json:"memory,omitempty"`
}

// MigrationSpec configures how VMs move between hypervisors.
type MigrationSpec struct {
	// URI is how an agent reaches the destination's libvirt daemon. ${host} is the
	// destination node's address and ${node} its name. Default: qemu+ssh://${host}/system.
	URI string `json:"uri,omitempty"`
	// Environments lists the environments that may receive the VMs, in addition to home
	// and those of the standby rules.
	Environments []EnvironmentID `json:"environments,omitempty"`
	// Concurrency makes a migration wait while this many others, of any group, involve its
	// source or destination node. Default: 2.
	Concurrency int `json:"concurrency,omitempty"`
	// Timeout is the time after which an unfinished migration is aborted. Default: 30m.
	Timeout Duration `json:"timeout,omitempty"`
	// MaxDowntime is the longest pause that QEMU aims for. Default: 300ms.
	MaxDowntime Duration `json:"max_downtime,omitempty"`
	// Bandwidth limits the bytes per second of each migration. Default: unlimited.
	Bandwidth Bytes `json:"bandwidth,omitempty"`
	// AutoConverge slows a guest that changes its memory faster than it can be copied.
	AutoConverge bool `json:"auto_converge,omitempty"`
	// TLS encrypts the memory and disk streams, with certificates that the cluster issues unless
	// QEMU has its own. Default: true.
	TLS *bool `json:"tls,omitempty"`
	// Unsafe skips libvirt's check that the disks are shared and cache-coherent. If they
	// are not, a migration loses data.
	Unsafe bool `json:"unsafe,omitempty"`
	// TLSDestination is the name in the destination's QEMU certificate, such as
	// ${node}.example.com. Default: the node's address.
	TLSDestination string `json:"tls_destination,omitempty"`
}

// Values of the Storage, Warm and State fields of LibvirtSpec.
const (
	StorageShared  = "shared"
	StorageLocal   = "local"
	WarmPaused     = "paused"
	WarmSaved      = "saved"
	DesiredRunning = "running"
	DesiredStopped = "stopped"
)

// Encrypts reports whether migrations use TLS. The leader sets TLS in the spec of a new group.
func (m MigrationSpec) Encrypts() bool { return m.TLS != nil && *m.TLS }

// Resolved returns m with its defaults.
func (m MigrationSpec) Resolved() MigrationSpec {
	setDefault(&m.URI, "qemu+ssh://${host}/system")
	setDefault(&m.Concurrency, 2)
	setDefault(&m.Timeout, Duration(30*time.Minute))
	setDefault(&m.MaxDowntime, Duration(300*time.Millisecond))
	return m
}

// Resolved returns l with its defaults.
func (l LibvirtSpec) Resolved() LibvirtSpec {
	setDefault(&l.Port, 22)
	setDefault(&l.Warm, WarmPaused)
	setDefault(&l.StopGrace, Duration(45*time.Second))
	l.Migration = l.Migration.Resolved()
	return l
}

func (s GroupSpec) libvirtCapabilities(c Capabilities) Capabilities {
	if l := s.Libvirt; l != nil {
		c.Migration, c.SharedStorage = &l.Migration, l.Storage == StorageShared
		if l.Adopt != nil {
			c.Adopt = &AdoptSpec{Node: l.Adopt.Node}
		}
	}
	return c
}

func (s GroupSpec) libvirtAccess(_ string, a *NodeAccess) {
	l := s.Libvirt.Resolved()
	a.Hosts = []string{anyHost}
	a.connect("libvirt.port", anyHost, l.Port)
	for i, ip := range l.Addresses {
		a.connect(fmt.Sprintf("libvirt.addresses[%d]", i), ip, l.Port)
	}
	if l.Adopt != nil && l.Adopt.Address != "" {
		a.connect("libvirt.adopt.address", l.Adopt.Address, l.Port)
	}
	a.add(RestrictedValue{Field: "libvirt.uri", Syntax: "libvirt-uri", Text: l.URI})
	a.add(RestrictedValue{Field: "libvirt.migration.uri", Syntax: "libvirt-uri", Text: l.Migration.URI})
}

func (s GroupSpec) validateLibvirt(f *fieldChecker) {
	l := s.Libvirt.Resolved()
	u, err := url.Parse(l.URI)
	localURI := err == nil && u.Host == "" && (u.Scheme == "qemu" || u.Scheme == "qemu+unix")
	if l.URI != "" && !localURI {
		f.add("libvirt.uri", l.URI, "use a local URI, such as qemu:///system; an agent runs on each hypervisor")
	}
	if l.Storage != StorageShared && l.Storage != StorageLocal {
		f.add("libvirt.storage", l.Storage, "use shared if every hypervisor reaches the same disks, or local to copy them in a migration")
	}
	f.inRange("libvirt.port", l.Port, 1, 65535)
	f.durationInRange("libvirt.stop_grace", l.StopGrace, time.Millisecond, 4*time.Minute)
	if a := l.Adopt; a != nil {
		if a.Node == "" {
			f.missing("libvirt.adopt.node", "name the hypervisor on which the domain runs")
		}
		if a.Domain == "" {
			f.missing("libvirt.adopt.domain", "give the name that virsh list shows")
		}
		if _, err := netip.ParseAddr(a.Address); err != nil && a.Address != "" {
			f.add("libvirt.adopt.address", a.Address, "use an IP address without a port, and set libvirt.port")
		}
	}
	if l.GuestNode != "" && CheckName("node", string(s.GuestNode(Resource{ID: "r", Address: "192.0.2.1:22"}))) != nil {
		f.add("libvirt.guest_node", l.GuestNode, "use a node name, which may contain ${resource}, ${group} and ${ip}")
	}
	uniquePerVM := strings.Contains(l.GuestNode, "${resource}") || strings.Contains(l.GuestNode, "${ip}")
	if l.GuestNode != "" && s.WriterPolicy == Multi && !uniquePerVM {
		f.add("libvirt.guest_node", l.GuestNode, "include ${resource} or ${ip}, because each VM has its own agent")
	}
	if len(s.Standbys) > 0 && s.WriterPolicy == Single {
		f.add("standbys", len(s.Standbys), "a standby VM boots from libvirt.image and lacks the active VM's data; set writer_policy: multi if the VMs are interchangeable, or remove standbys and list the destinations in libvirt.migration.environments")
	}
	if len(s.DependsOn) > 0 {
		f.add("depends_on", s.DependsOn[0], "remove this field: VMs migrate independently of other groups")
	}
	if s.Policy.OnControlLoss == Fence {
		f.add("policy.on_control_loss", Fence, "remove this field: a VM holds no lease and keeps running without the servers")
	}
	s.validateNewVMs(f, l)
	s.validateVMPolicy(f, l)
	l.Migration.validate(f)
}

// validateVMPolicy checks the fields that determine when and where a VM runs.
func (s GroupSpec) validateVMPolicy(f *fieldChecker, l LibvirtSpec) {
	oneOf(f, "libvirt.state", cmp.Or(l.State, DesiredRunning), DesiredRunning, DesiredStopped)
	if l.ResetAfter != 0 {
		f.durationInRange("libvirt.reset_after", l.ResetAfter, 10*time.Second, 6*time.Hour)
	}
	for i, id := range l.StartAfter {
		if CheckName("id", string(id)) != nil || id == s.ID || slices.Index(l.StartAfter, id) < i {
			f.add(fmt.Sprintf("libvirt.start_after[%d]", i), id, "list the IDs of other groups, each once")
		}
	}
	if l.AntiAffinity != "" && CheckName("name", l.AntiAffinity) != nil {
		f.add("libvirt.anti_affinity", l.AntiAffinity, "use a name of up to 63 characters from a-z, 0-9, '-' and '.', such as dns")
	}
	if s.WriterPolicy != Multi {
		return
	}
	const singleOnly = "remove this field: it applies to a single VM, and writer_policy multi replaces a VM that is down"
	if l.State == DesiredStopped {
		f.add("libvirt.state", l.State, singleOnly)
	}
	if l.ResetAfter != 0 {
		f.add("libvirt.reset_after", l.ResetAfter, singleOnly)
	}
	if len(l.StartAfter) > 0 {
		f.add("libvirt.start_after", l.StartAfter[0], singleOnly)
	}
}

// validateNewVMs checks the fields that describe VMs created from the image.
func (s GroupSpec) validateNewVMs(f *fieldChecker, l LibvirtSpec) {
	configuresNewVMs := l.Template+l.Pool+l.UserData+l.NetworkConfig+s.Libvirt.Warm != "" ||
		l.Disk != 0 || l.Memory != 0 || l.CPUs != 0 || len(l.Sizes)+len(l.Addresses) > 0
	switch {
	case l.Image == "" && l.Adopt == nil:
		f.missing("libvirt.image", "give the image for new VMs, or name a running domain in libvirt.adopt")
	case l.Image == "" && (configuresNewVMs || len(s.Standbys) > 0 || s.Instances > 1):
		f.missing("libvirt.image", "give the image for new VMs, or remove the settings for them; an adopted domain keeps its own configuration")
	case l.Image != "" && l.Adopt != nil && s.WriterPolicy == Single:
		f.add("libvirt.image", l.Image, "remove this field or libvirt.adopt; a group with writer_policy single has one VM")
	case l.Image != "" && !strings.HasPrefix(l.Image, "/"):
		f.add("libvirt.image", l.Image, "use an absolute path")
	}
	if l.Template != "" && !strings.HasPrefix(l.Template, "/") {
		f.missing("libvirt.template", "use the absolute path of a file with domain XML")
	}
	oneOf(f, "libvirt.warm", l.Warm, WarmPaused, WarmSaved)
	if l.Disk != 0 {
		f.sizeInRange("libvirt.disk", l.Disk, 1<<20, 1<<50)
	}
	full, most := VMSize{l.CPUs, l.Memory}, VMSize{4096, 1 << 46}
	full.validate(f, "libvirt", most)
	for _, name := range slices.Sorted(maps.Keys(l.Sizes)) {
		l.Sizes[name].validate(f, "libvirt.sizes."+name, VMSize{cmp.Or(l.CPUs, most.CPUs), cmp.Or(l.Memory, most.Memory)})
	}
	need := s.Instances
	for i, r := range s.Standbys {
		need = max(need, s.Instances+r.Count)
		if _, ok := l.Sizes[r.Size]; !ok && r.Size != "" {
			f.add(fmt.Sprintf("standbys[%d].size", i), r.Size, "define this size in libvirt.sizes, with cpus and memory")
		}
	}
	for i, a := range l.Addresses {
		if _, err := netip.ParseAddr(a); err != nil || slices.Index(l.Addresses, a) < i || l.Adopt != nil && a == l.Adopt.Address {
			f.add(fmt.Sprintf("libvirt.addresses[%d]", i), a, "use distinct, unused IP addresses without a port or prefix length")
		}
	}
	if n := len(l.Addresses); n < need && (n > 0 || strings.Contains(l.UserData+l.NetworkConfig, "${ip}")) {
		f.add("libvirt.addresses", n, fmt.Sprintf("list at least %d addresses: one for each instance and standby", need))
	}
}

func (z VMSize) validate(f *fieldChecker, field string, limit VMSize) {
	if z.CPUs != 0 {
		f.inRange(field+".cpus", z.CPUs, 1, limit.CPUs)
	}
	if z.Memory != 0 {
		f.sizeInRange(field+".memory", z.Memory, 16<<20, limit.Memory)
	}
}

func (m MigrationSpec) validate(f *fieldChecker) {
	text, err := Variables{"host": "host", "node": "node"}.Expand(m.URI)
	u, bad := url.Parse(text)
	if err != nil || bad != nil || text == m.URI || !slices.Contains([]string{"qemu", "qemu+ssh", "qemu+tls", "qemu+tcp", "qemu+unix"}, u.Scheme) {
		f.add("libvirt.migration.uri", m.URI, "use a qemu+ssh, qemu+tls or qemu+tcp URI with ${host} or ${node}, such as qemu+tls://${host}/system")
	}
	switch name, err := (Variables{"host": "host", "node": "node"}).Expand(m.TLSDestination); {
	case m.TLSDestination == "":
	case err != nil || slices.ContainsFunc(strings.Split(strings.ToLower(name), "."), func(label string) bool { return CheckName("label", label) != nil }):
		f.add("libvirt.migration.tls_destination", m.TLSDestination, "use a host name, which may contain ${host} or ${node}, such as ${node}.example.com")
	case !m.Encrypts():
		f.add("libvirt.migration.tls_destination", m.TLSDestination, "set libvirt.migration.tls: true, or remove this field")
	}
	f.inRange("libvirt.migration.concurrency", m.Concurrency, 1, 64)
	f.durationInRange("libvirt.migration.timeout", m.Timeout, time.Second, 24*time.Hour)
	f.durationInRange("libvirt.migration.max_downtime", m.MaxDowntime, time.Millisecond, time.Minute)
	if m.Bandwidth != 0 {
		f.sizeInRange("libvirt.migration.bandwidth", m.Bandwidth, 1<<20, 1<<40)
	}
}

// Leased reports whether the group's active resource must hold a lease. A VM holds none,
// so that it survives the loss of its agent. Its host is powered off instead.
func (s GroupSpec) Leased() bool { return s.WriterPolicy != Multi && s.Libvirt == nil }

// HostSize returns the provider's host size that r asks for. It is empty if r.Size names
// the size of a VM instead.
func (s GroupSpec) HostSize(r StandbyRule) string {
	if s.Libvirt != nil {
		return ""
	}
	return r.Size
}

// ExpandVM replaces ${resource}, ${group} and ${ip} in text.
func (s GroupSpec) ExpandVM(text string, id ResourceID, ip string) string {
	return strings.NewReplacer("${resource}", string(id), "${group}", string(s.ID), "${ip}", ip).Replace(text)
}

// GuestNode returns the node whose agent runs inside r, or "".
func (s GroupSpec) GuestNode(r Resource) NodeID {
	if s.Libvirt == nil || s.Libvirt.GuestNode == "" {
		return ""
	}
	return NodeID(s.ExpandVM(s.Libvirt.GuestNode, r.ID, r.host()))
}

// NewVM returns the address and size with which to create r, one of the group's members.
func (s GroupSpec) NewVM(r Resource, members []Resource) VMTask {
	var t VMTask
	if s.Libvirt == nil {
		return t
	}
	for _, ip := range slices.Backward(s.Libvirt.Addresses) {
		if !slices.ContainsFunc(members, func(m Resource) bool { return m.ID != r.ID && m.host() == ip }) {
			t.IP = ip
		}
	}
	// While the group is active in a standby rule's environment, that rule places its standbys
	// in the group's home environment.
	best := 0
	for _, rule := range s.Standbys {
		match := 0
		if rule.Environment == r.Environment {
			match += 2
		}
		if rule.Tier == r.Tier {
			match++
		}
		if match > best && len(members) > 1 {
			best, t.Size = match, rule.Size
		}
	}
	return t
}
