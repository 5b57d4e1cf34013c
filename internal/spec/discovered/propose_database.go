package discovered

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// The first ports to try. They avoid the default ones, which a packaged server that is stopped now takes at the next boot.
var (
	serverPorts = map[string]int{Postgres: 5433, MySQL: 3307, Redis: 6381}
	routerPorts = map[string]int{Postgres: 6432, MySQL: 6033, Redis: 6380}
)

// The names of the generated passwords.
const (
	OwnSecret    = "forestall"
	ClientSecret = "app"
)

// newDatabase proposes an empty database.
func (b *builder) newDatabase() error {
	s, found := commonSoftware(b.Create, b.hosts)
	if !found {
		s = Software{Type: b.Create, Product: map[string]string{Postgres: "PostgreSQL", MySQL: "MySQL or MariaDB", Redis: "Redis"}[b.Create], Packages: usualPackages[b.Create], needs: []string{""}}
	}
	if len(b.Nodes) == 0 {
		slices.SortStableFunc(b.hosts, func(x, y Host) int { return x.Used - y.Used })
	}
	chosen, err := b.place(s, b.hosts, len(b.Nodes))
	if err != nil {
		return err
	}
	if users := usersOf(b.Port, chosen); len(users) > 0 {
		return refuse("port %d is in use on %s; choose another port", b.Port, names(users))
	}
	b.fleet.Ports = append(slices.Clip(b.fleet.Ports), b.Port, portOf(b.Listen))
	host := "0.0.0.0"
	if s.Type == Redis { // its clients send their password first, and do not ask for TLS
		host = "127.0.0.1"
	}
	if err := b.listen(host, routerPorts[s.Type]); err != nil {
		return err
	}
	b.database(s, chosen, b.Port)
	client, name := forestall.SecretRef(ClientSecret), accountName(b.ID)
	switch spec := b.Spec; s.Type {
	case Postgres:
		spec.Postgres.ClientPasswordFile, spec.Postgres.ClientUser = client, name
	case MySQL:
		spec.MySQL.ClientPasswordFile, spec.MySQL.ClientUser = client, name
	case Redis:
		spec.Redis.ClientPasswordFile = client
	}
	if others := selectHosts(chosen, func(h Host) bool { return slices.Contains(h.Ports, DefaultPort(s.Type)) }); len(others) > 0 {
		b.note("The new database is empty. The server on port %d of %s is not used or changed.", DefaultPort(s.Type), names(others))
	}
	return nil
}

// accountName derives the name of the application's account and database from that of its group.
func accountName(id forestall.GroupID) string {
	name := strings.NewReplacer("-", "_", ".", "_").Replace(string(id))
	reserved := []string{"postgres", "root", "mysql", "sys", "public", "none", "template0", "template1", "information_schema", "performance_schema"}
	if len(name) > 32 || !forestall.PlainRole(name) || slices.Contains(reserved, name) || strings.HasPrefix(name, "forestall") || strings.HasPrefix(name, "pg_") {
		return "app"
	}
	return name
}

// place chooses a host for each copy from candidates, in their order and each in its own environment. It needs at
// least the first required candidates.
func (b *builder) place(s Software, candidates []Host, required int) ([]Host, error) {
	var usable, chosen []Host
	for _, h := range candidates {
		if h.has(s) && h.Used < h.Node.Slots {
			if usable = append(usable, h); !slices.ContainsFunc(chosen, func(c Host) bool { return c.Node.Environment == h.Node.Environment }) {
				chosen = append(chosen, h)
			}
		}
	}
	want := cmp.Or(b.Copies, max(2, required))
	if b.Copies == 0 && s.Type == MySQL { // after a move, the commits of a pair wait for the former primary's restart
		want = max(want, min(3, len(chosen)))
	}
	needed := candidates
	if len(chosen) >= want {
		needed = candidates[:required]
	}
	lacking := selectHosts(needed, func(h Host) bool { return !h.has(s) })
	switch full := selectHosts(needed, func(h Host) bool { return h.Used >= h.Node.Slots }); {
	case len(lacking) > 0:
		return nil, refuse("%s is needed on %d hosts, and is missing or incomplete on %s; run there: apt install %s", s.Product, want, names(lacking), s.Packages)
	case len(full) > 0:
		return nil, refuse("all slots of %s are taken; raise slots in the agent's configuration", names(full))
	case len(usable) < want:
		return nil, refuse("%d copies need %[1]d hosts, but there are only %d; add a host with forestall join", want, len(usable))
	case len(chosen) < want:
		return nil, refuse("%d copies need %[1]d environments, but %s are in only %d; join a host to another environment", want, names(usable), len(chosen))
	}
	chosen = chosen[:want]
	inChosenEnvironment := func(h Host) bool {
		return slices.ContainsFunc(chosen, func(c Host) bool { return c.Node.Environment == h.Node.Environment })
	}
	if required > 1 {
		b.Spec.Hosts = &forestall.HostSelector{Names: nodeIDs(usable)}
	} else if usable = selectHosts(usable, inChosenEnvironment); len(usable) < len(selectHosts(b.fleet.Hosts, inChosenEnvironment)) {
		b.Spec.Hosts = &forestall.HostSelector{Names: nodeIDs(usable)}
	}
	return chosen, nil
}

// database sets what new and adopted databases share. The first host gets the primary, and port 0 is a free one.
func (b *builder) database(s Software, hosts []Host, port int) {
	spec := &b.Spec
	spec.Kind, spec.Driver, spec.Home = forestall.Database, s.Type, hosts[0].Node.Environment
	for _, h := range hosts[1:] {
		spec.Standbys = append(spec.Standbys, forestall.StandbyRule{Environment: h.Node.Environment, When: forestall.StandbyWhen{Always: true}})
	}
	if port == 0 {
		port = b.freePort(serverPorts[s.Type])
	}
	password, policy := forestall.SecretRef(OwnSecret), ""
	b.note("%s runs on %s, with the primary on %s.", s.Product, names(hosts), hosts[0].Node.ID)
	switch {
	case s.Type == Redis:
		b.note("Redis replicates asynchronously, so a failover can lose the most recent writes.")
		b.note("Such a failover waits for an operator, unless the spec accepts that loss with policy.autonomy_for.failover: auto.")
	case len(hosts) == 2:
		policy = pairPolicy
		b.note("Each commit waits for the standby. While one host is down, commits continue on one copy after 5s.")
	default:
		b.note("Each commit waits for one standby.")
	}
	switch s.Type {
	case Postgres:
		spec.Postgres = &forestall.PostgresSpec{Port: port, PasswordFile: password, Sync: new(1), SyncPolicy: policy}
		spec.Listen.Protocol = forestall.ProtocolPostgres
	case MySQL:
		spec.MySQL = &forestall.MySQLSpec{Port: port, PasswordFile: password, Sync: new(1), SyncPolicy: policy}
	case Redis:
		spec.Redis = &forestall.RedisSpec{Port: port, PasswordFile: password}
		b.note("Replicas, probes and routers connect to a second port with TLS: the server's port plus 10000. Open it between the hosts.")
	}
	*spec = s.setIn(*spec)
}

// adoptedPostgresTLS lets the routers read the sessions, so that they notice a canceled commit. TLS passes through
// only to a server that keeps its own certificate, because its clients may verify that.
func (b *builder) adoptedPostgresTLS() {
	if b.fleet.CanIssue == nil || !b.fleet.CanIssue(b.Spec) {
		b.Spec.Listen.TLS = forestall.TLSPass
		b.note("The server keeps its TLS settings, so the routers pass TLS through. A failover can then lose a commit that a client has canceled, " +
			"although it returned success. To prevent that, set listen.tls: terminate and listen.backend_tls.")
		return
	}
	b.Spec = WithIssuedTLS(b.Spec)
	if address, _ := netip.ParseAddrPort(b.Spec.Listen.Address); address.Addr().IsLoopback() {
		b.note("The routers use TLS to the server, but not on loopback. If clients require it there, set listen.tls: terminate.")
	} else {
		b.Spec.Listen.TLS = forestall.TLSTerminate
	}
}

// runningDatabase proposes to adopt a running server, and to copy it to other hosts.
func (b *builder) runningDatabase() error {
	f, err := b.primary()
	if err != nil {
		return err
	}
	s, known := runningSoftware(f)
	if !known || !strings.HasPrefix(f.DataDir, "/") {
		return refuse("the server on %s runs %q, which is not a usual location of a supported version; write a spec with %s.adopt", f.Node.ID, f.Program, f.Type)
	}
	candidates, required := b.hosts, len(b.Nodes)
	if required < 2 { // a single node selects only the server
		candidates, required = selectHosts(b.fleet.Hosts, func(h Host) bool { return h.Problem == "" }), 1
		slices.SortStableFunc(candidates, func(x, y Host) int { return x.Used - y.Used })
	}
	isPrimary := func(h Host) bool { return h.Node.ID == f.Node.ID }
	chosen, err := b.place(s, append(selectHosts(candidates, isPrimary), selectHosts(candidates, func(h Host) bool { return !isPrimary(h) })...), required)
	if err != nil {
		return err
	}
	b.fleet.Ports = append(slices.Clip(b.fleet.Ports), portOf(b.Listen))
	if err := b.listen("127.0.0.1", routerPorts[s.Type]); err != nil { // other addresses would bypass the server's access rules
		return err
	}
	b.database(s, chosen, 0)
	b.Unit = f.Name
	b.note("The server in %s on %s keeps its data and port %d. The standbys are new copies of it; other servers on their hosts are not used or changed.", f.DataDir, f.Node.ID, f.Port)
	switch spec := b.Spec; s.Type {
	case Postgres:
		spec.Postgres.Adopt = &forestall.AdoptSpec{Node: f.Node.ID, DataDir: f.DataDir, Port: f.Port}
		if f.IP.IsLoopback() {
			spec.Postgres.HBA = routerRules(b.fleet.Hosts)
			b.note("postgres.hba admits logins with a password from the nodes, whose routers forward them.")
		}
		b.adoptedPostgresTLS()
	case MySQL:
		spec.MySQL.Adopt = &forestall.MySQLAdoptSpec{Node: f.Node.ID, DataDir: f.DataDir, Port: f.Port}
		b.note("Clients of a router connect from its node's address, so their accounts must permit that host.")
	case Redis:
		spec.Redis.Adopt = &forestall.RedisAdoptSpec{Node: f.Node.ID, DataDir: f.DataDir, Port: f.Port}
		spec.Redis.ClientPasswordFile = forestall.SecretRef(ClientSecret)
		if resource := path.Dir(f.DataDir); f.Name == "redis-"+path.Base(resource)+".service" { // the unit of a release
			spec.Redis.Adopt.ConfigFile = resource + "/conf/redis.conf"
			break
		}
		if s.OSUser != "" {
			spec.Redis.Adopt.ConfigFile = "/etc/valkey/valkey.conf"
		}
		spec.Redis.Settings = map[string]string{"appendonly": "no", "save": "3600 1 300 100 60 10000"} // Redis's defaults; adoption reports any difference
	}
	return nil
}

// routerRules returns the lines of pg_hba.conf for the clients of the routers. Method md5 uses SCRAM for a password that is stored for it.
func routerRules(hosts []Host) (rules []string) {
	for _, h := range hosts {
		address := h.Node.Address
		if ip, err := netip.ParseAddr(address); err == nil {
			address = netip.PrefixFrom(ip, ip.BitLen()).String()
		} else if forestall.CheckName("", strings.ToLower(address)) != nil {
			continue
		}
		rules = append(rules, "host all all "+address+" md5")
	}
	return rules
}

// primary returns the only server that the request can mean. It never guesses, because packages start an
// empty server on every host.
func (b *builder) primary() (Finding, error) {
	hosts := b.hosts
	if len(b.Nodes) > 0 {
		hosts = hosts[:1]
	}
	var found []Finding
	var where []string
	for _, h := range hosts {
		for _, f := range h.Findings {
			named := !strings.Contains(b.Protect, "@") || f.Name == b.Service()
			if f.Node = h.Node; f.Type == b.Database() && named && !f.Replica && f.Skipped == "" && cmp.Or(b.Port, f.Port) == f.Port {
				found, where = append(found, f), append(where, fmt.Sprintf("--nodes %s --port %d", h.Node.ID, f.Port))
			}
		}
	}
	switch len(found) {
	case 0:
		return Finding{}, refuse("no unmanaged primary of %s was found on %s; see forestall discover, or run forestall create %s NAME", b.Protect, cmp.Or(names(hosts), "any node"), b.Database())
	case 1:
		return found[0], nil
	}
	return Finding{}, refuse("%d servers are running; select the one that has your data with %s", len(found), strings.Join(where, ", or "))
}
