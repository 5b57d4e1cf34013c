package discovered

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Request describes the group that forestall create or forestall protect asks for. Zero values are chosen automatically.
type Request struct {
	Create       string // a type of database, or Service
	Protect      string // a unit, or a type of database
	ID           forestall.GroupID
	Nodes        []forestall.NodeID // the primary's first
	Copies       int
	Listen       string
	WriterPolicy forestall.WriterPolicy
	Port         int
	// These apply to a Service.
	Image, HealthPath string
	Env               map[string]string
}

// Proposal is the response to a Request.
type Proposal struct {
	Spec   forestall.GroupSpec
	Notes  []string
	Exists bool   // Spec is that of an existing group
	Unit   string // of a database server that is not adopted yet
}

// Fleet is what a proposal is based on.
type Fleet struct {
	Hosts []Host // all nodes, by name
	Ports []int  // those that groups use or have reserved
	// Pull has a node pull Request.Image.
	Pull func(forestall.Node) (ImageState, error)
	// CanIssue reports whether the hosts of a database accept certificates from the cluster's CA. nil means no.
	CanIssue func(forestall.GroupSpec) bool
}

// Database returns the type of database that r is about, or "" for a service.
func (r Request) Database() string {
	if r.Create == Service {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimSuffix(r.Protect, ".service"), "@")
	if strings.HasPrefix(name, "postgresql-") && strings.Trim(name[len("postgresql-"):], "0123456789") == "" {
		return Postgres
	}
	return cmp.Or(r.Create, map[string]string{
		"postgres": Postgres, "postgresql": Postgres, "mysql": MySQL, "mysqld": MySQL, "mariadb": MySQL,
		"redis": Redis, "redis-server": Redis, "valkey": Redis, "valkey-server": Redis,
	}[name])
}

// Service returns the name of the unit to protect, with its suffix.
func (r Request) Service() string { return forestall.SystemdUnit{Name: r.Protect}.Service() }

// Validate checks the fields that do not depend on the cluster.
func (r Request) Validate() error {
	var errs forestall.FieldErrors
	bad := func(wrong bool, field string, value any, remedy string) {
		if wrong {
			errs = append(errs, &forestall.FieldError{Field: field, Value: fmt.Sprint(value), Remedy: remedy})
		}
	}
	service := r.Protect != "" && r.Database() == ""
	bad((r.Create == "") == (r.Protect == ""), "create", r.Create, "set either create or protect")
	bad(r.Create != "" && r.Create != Service && DefaultPort(r.Create) == 0, "create", r.Create, "use postgres, mysql, redis or service")
	_, badImage := forestall.ParseImage(r.Image)
	bad(r.Create == Service && badImage != nil, "image", r.Image, fmt.Sprint(badImage))
	bad(r.Create != Service && len(r.Image)+len(r.HealthPath)+len(r.Env) > 0, "create", r.Create, "use service with image, env and health_path")
	bad(r.HealthPath != "" && r.HealthPath[0] != '/', "health_path", r.HealthPath, "begin with /")
	bad((r.Create != "" || r.ID != "") && forestall.CheckName("id", string(r.ID)) != nil, "id", r.ID, "use up to 63 lowercase letters, digits, hyphens and dots, with a letter or digit at each end")
	bad(r.Copies != 0 && (r.Copies < 2 || r.Copies > 9), "copies", r.Copies, "use 2 to 9; the primary counts as one")
	bad(r.Copies != 0 && service, "copies", r.Copies, "omit this for a service, and list its nodes instead")
	bad(r.Port < 0 || r.Port > 65535, "port", r.Port, "use 1 to 65535")
	bad(r.WriterPolicy != "" && r.WriterPolicy != forestall.Single && (r.WriterPolicy != forestall.Multi || r.Database() != ""), "writer_policy", r.WriterPolicy, "use single or, for a service, multi")
	bad(len(slices.Compact(slices.Sorted(slices.Values(r.Nodes)))) < len(r.Nodes), "nodes", r.Nodes, "list each node once")
	if service {
		example := Spec("example", Finding{Type: Unit, Name: r.Protect, Port: 1, Node: forestall.Node{ID: "example", Environment: "example"}})
		bad(example.WithDefaults().Validate() != nil, "protect", r.Protect, "name one service unit, such as nginx.service, or postgres, mysql or redis")
	}
	if len(errs) > 0 {
		return errs
	}
	return nil
}

// Propose returns the spec of a protected group. r must be valid and have an ID.
func Propose(r Request, f Fleet) (p Proposal, err error) {
	hosts := f.Hosts
	if len(r.Nodes) > 0 {
		hosts = nil
	}
	for _, id := range r.Nodes {
		i := slices.IndexFunc(f.Hosts, func(h Host) bool { return h.Node.ID == id })
		if i < 0 {
			return p, fmt.Errorf("node %q: %w", id, forestall.ErrUnknown)
		} else if h := f.Hosts[i]; h.Problem != "" {
			return p, refuse("%s cannot be used: %s", id, h.Problem)
		}
		hosts = append(hosts, f.Hosts[i])
	}
	b := &builder{Request: r, fleet: f, hosts: selectHosts(hosts, func(h Host) bool { return h.Problem == "" })}
	b.Spec = forestall.GroupSpec{Schema: forestall.SchemaGroup, ID: r.ID, Policy: forestall.Policy{Autonomy: forestall.Auto}}
	for _, h := range hosts {
		if h.Problem != "" {
			b.note("%s was not considered: %s.", h.Node.ID, h.Problem)
		}
	}
	unavailable := strings.Join(b.Notes, "\n")
	switch {
	case r.Create == Service:
		err = b.newService()
	case r.Create != "":
		err = b.newDatabase()
	case r.Database() != "":
		err = b.runningDatabase()
	default:
		err = b.service()
	}
	if err != nil && unavailable != "" {
		return p, fmt.Errorf("%w\n%s", err, unavailable)
	} else if err != nil {
		return p, err
	}
	return b.Proposal, b.Spec.WithDefaults().Validate()
}

// builder assembles a Proposal.
type builder struct {
	Request
	Proposal
	fleet Fleet
	hosts []Host // those that the group may use
}

func (b *builder) note(format string, args ...any) {
	b.Notes = append(b.Notes, fmt.Sprintf(format, args...))
}

// refusal matches forestall.ErrRefused, without including its text.
type refusal string

func (r refusal) Error() string { return string(r) }
func (r refusal) Unwrap() error { return forestall.ErrRefused }

func refuse(format string, args ...any) error { return refusal(fmt.Sprintf(format, args...)) }

// freePort reserves the first port from first on that no host and no group uses.
func (b *builder) freePort(first int) int {
	for slices.Contains(b.fleet.Ports, first) || len(usersOf(first, b.fleet.Hosts)) > 0 {
		first++
	}
	b.fleet.Ports = append(slices.Clip(b.fleet.Ports), first)
	return first
}

func usersOf(port int, hosts []Host) []Host {
	return selectHosts(hosts, func(h Host) bool { return slices.Contains(h.Ports, port) })
}

// listen gives the group a router on every node.
func (b *builder) listen(host string, firstPort int) error {
	b.Spec.Listen = &forestall.ListenSpec{Address: b.Listen}
	if b.Listen == "" {
		b.Spec.Listen.Address = net.JoinHostPort(host, strconv.Itoa(b.freePort(firstPort)))
	} else if users := usersOf(portOf(b.Listen), b.fleet.Hosts); len(users) > 0 {
		return refuse("the port of %s is in use on %s; choose another address for the routers", b.Listen, names(users))
	}
	return nil
}

// portOf returns the port of a host:port, or 0.
func portOf(address string) int {
	_, text, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(text)
	return port
}

// PortsOf returns the ports that a group uses or will use.
func PortsOf(spec forestall.GroupSpec, resources []forestall.Resource) (ports []int) {
	if l := spec.Listen; l != nil {
		ports = append(ports, portOf(l.Address), portOf(l.RedirectFrom))
		if l.ReadOnly != nil {
			ports = append(ports, portOf(l.ReadOnly.Address))
		}
	}
	if spec.Systemd != nil {
		for _, u := range spec.Systemd.Units {
			ports = append(ports, u.Port)
		}
	}
	if spec.Process != nil {
		ports = append(ports, spec.Process.Port)
	}
	for _, r := range resources {
		ports = append(ports, portOf(r.Address))
	}
	return append(ports, serverPort(spec), SecondPort(spec))
}

// SecondPort returns the fixed port at which a group's servers present their issued certificate, or 0.
func SecondPort(spec forestall.GroupSpec) int {
	if port := serverPort(spec); port != 0 && spec.HasSecondTLSPort() {
		return forestall.RedisTLSPort(port)
	}
	return 0
}

func serverPort(spec forestall.GroupSpec) int {
	switch {
	case spec.Postgres != nil:
		return spec.Postgres.Port
	case spec.MySQL != nil:
		return spec.MySQL.Port
	case spec.Redis != nil:
		return spec.Redis.Port
	}
	return 0
}

// Conflict returns how the stored spec of the group r.ID differs from what r asks for, or "".
func (r Request) Conflict(spec forestall.GroupSpec) string {
	full, can := spec.WithDefaults(), spec.Capabilities()
	copies, port := 1, serverPort(spec)
	for _, rule := range full.Standbys {
		if rule.When.Always {
			copies += rule.Count
		}
	}
	var nodes []forestall.NodeID
	if spec.Hosts != nil {
		nodes = slices.Clone(spec.Hosts.Names)
	}
	if spec.Systemd != nil {
		for _, u := range spec.Systemd.Units {
			nodes, port = append(nodes, u.Node), u.Port
		}
	}
	if can.Adopt != nil {
		port = can.Adopt.Port
	} else if spec.Process != nil {
		port = spec.Process.Container.Port
	}
	switch {
	case r.Create == Service && spec.Process != nil && spec.Process.Image != r.Image && spec.Process.Artifact != r.Image:
		return "runs " + cmp.Or(spec.Process.Image, "a command")
	case r.Create == Service && spec.Process != nil && len(r.Env) > 0 && !maps.Equal(r.Env, spec.Process.Env):
		return "has another process.env"
	case r.HealthPath != "" && !slices.ContainsFunc(spec.Probes, func(p forestall.ProbeSpec) bool { return p.HTTP != nil && p.HTTP.Path == r.HealthPath }):
		return "has no probe of " + r.HealthPath
	case spec.Driver != cmp.Or(r.Database(), map[string]string{Service: "process"}[r.Create], Unit):
		return "has driver " + spec.Driver
	case spec.Systemd != nil && !slices.ContainsFunc(spec.Systemd.Units, func(u forestall.SystemdUnit) bool { return u.Service() == r.Service() }):
		return "manages another unit"
	case r.Protect != "" && spec.Systemd == nil && can.Adopt == nil:
		return "has not adopted a server"
	case r.Protect != "" && can.Adopt != nil && len(r.Nodes) > 0 && r.Nodes[0] != can.Adopt.Node:
		return "has adopted the server on " + string(can.Adopt.Node)
	case full.Policy.Autonomy == forestall.Observe:
		return "has autonomy observe"
	case r.Copies != 0 && r.Copies != copies:
		return fmt.Sprintf("has %d copies", copies)
	case r.Port != 0 && r.Port != port:
		return "has another port"
	case r.Listen != "" && (spec.Listen == nil || spec.Listen.Address != r.Listen):
		return "has another listen.address"
	case r.WriterPolicy != "" && r.WriterPolicy != full.WriterPolicy:
		return "has writer_policy " + string(full.WriterPolicy)
	case (len(r.Nodes) > 1 || len(r.Nodes) == 1 && can.Adopt == nil) && !slices.Equal(slices.Sorted(slices.Values(r.Nodes)), slices.Sorted(slices.Values(nodes))):
		return "has other nodes"
	}
	return ""
}
