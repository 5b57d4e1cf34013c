package discovered

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/lazyregexp"
)

var packageName = lazyregexp.New(`^[a-z0-9][a-z0-9+.-]+$`)

// service proposes to adopt a unit: as active where it runs, and as a standby where it is only installed.
func (b *builder) service() error {
	unit := b.Service()
	installed := selectHosts(b.hosts, func(h Host) bool { return h.Unit.Installed })
	running := selectHosts(installed, func(h Host) bool { return h.Unit.Running })
	lacking := selectHosts(b.hosts, func(h Host) bool { return !h.Unit.Installed })
	switch {
	case len(installed) == 0:
		return refuse("%s is not installed on %s; forestall discover lists the running services", unit, cmp.Or(names(lacking), "any node"))
	case len(running) == 0:
		return refuse("%s is not running on %s; on the host that has its data, run: systemctl start %[1]s", unit, names(installed))
	case len(lacking) > 0 && (len(installed) < 2 || len(b.Nodes) > 0):
		remedy := "install it there with the same configuration"
		if name := running[0].Unit.Package; packageName.MatchString(name) {
			remedy = "run there: apt install " + name + ", and copy its configuration"
		}
		return refuse("%s is needed on a second host, and is missing on %s; %s", unit, names(lacking), remedy)
	case len(installed) < 2:
		return refuse("%s needs a second host; add one with forestall join, or list more nodes", unit)
	}
	port, err := b.servicePort(running)
	if err != nil {
		return err
	}
	spec := &b.Spec
	spec.Kind, spec.Driver, spec.Home, spec.Systemd = forestall.Service, Unit, running[0].Node.Environment, &forestall.SystemdSpec{}
	if spec.WriterPolicy, err = b.writerPolicy(running); err != nil {
		return err
	}
	standbys := selectHosts(installed, func(h Host) bool { return !h.Unit.Running })
	for _, h := range slices.Concat(running, standbys) {
		switch {
		case h.Unit.Unusable != "":
			return refuse("on %s, %s", h.Node.ID, h.Unit.Unusable)
		case h.Unit.Name != unit:
			return refuse("on %s, %s is an alias; use the name %q", h.Node.ID, unit, h.Unit.Name)
		case h.Used >= h.Node.Slots:
			return refuse("all slots of %s are taken; raise slots in the agent's configuration", h.Node.ID)
		case !h.Unit.Running && slices.Contains(h.Ports, port):
			return refuse("%s could not start on %s, because port %d is in use there; stop that program, or list the other nodes with --nodes", unit, h.Node.ID, port)
		}
		spec.Systemd.Units = append(spec.Systemd.Units, forestall.SystemdUnit{Name: unit, Node: h.Node.ID, Port: port, Standby: !h.Unit.Running})
	}
	b.note("%s keeps running on %s.", unit, names(running))
	if len(running) > 1 {
		b.note("Clients are spread over all of these hosts, so each must serve the same content. If only one is configured, run forestall group release %s, "+
			"then systemctl disable --now %s on the others, and repeat this command.", b.ID, unit)
	}
	if len(standbys) > 0 {
		b.note("It stays stopped on %s until it must take over.", names(standbys))
	}
	if spec.WriterPolicy == forestall.Single {
		b.note("It runs on one host at a time, and only Forestall can start it. If several may run at once, use --writer-policy multi.")
	}
	b.note("Forestall copies neither its configuration nor its files; keep them the same on all hosts.")
	if port == 0 && b.Listen == "" {
		b.note("It listens on no TCP port, so it gets no router, and only its process is checked.")
		return nil
	}
	if len(selectHosts(running, func(h Host) bool { return h.Unit.HTTP })) == len(running) {
		spec.Probes = []forestall.ProbeSpec{HangProbe()}
		b.note("Its probe checks only that port %d responds to HTTP; if it has a health page, add that to the spec.", port)
	} else {
		b.note("The only check is a TCP connect to port %d; add probes to the spec to detect a hung service.", port)
	}
	first := min(port+1, 65000)
	if port < 1024 {
		first = port + 8000
	}
	return b.listen("0.0.0.0", first)
}

// servicePort returns the port on which all running instances serve, or 0 for a worker.
func (b *builder) servicePort(running []Host) (int, error) {
	port := b.Port
	for n, h := range running {
		var f Finding
		if i := slices.IndexFunc(h.Findings, func(f Finding) bool { return f.Name == b.Service() }); i >= 0 {
			f = h.Findings[i]
		}
		if n == 0 {
			port = cmp.Or(port, f.Port)
		}
		switch {
		case f.Skipped != "":
			return 0, refuse("%s on %s: %s", b.Service(), h.Node.ID, f.Skipped)
		case f.Database():
			return 0, refuse("%s on %s is a database server, whose data must be replicated; run forestall protect %s", b.Service(), h.Node.ID, f.Type)
		case f.IP.IsValid():
			return 0, refuse("%s on %s listens only on %s; make it listen on the node's address, %s", b.Service(), h.Node.ID, f.IP, h.Node.Address)
		case port != f.Port && !slices.Contains(f.Ports, port):
			return 0, refuse("%s on %s listens on the ports %v; select one that all hosts use with --port", b.Service(), h.Node.ID, f.Ports)
		case n == 0 && len(f.Ports) > 1:
			b.note("It listens on the ports %v; only %d is routed. Select another with --port.", f.Ports, port)
		}
	}
	return port, nil
}

// writerPolicy keeps the number of instances that run at once. A service with data needs the operator's
// decision, because another host does not have that data unless the storage is shared.
func (b *builder) writerPolicy(running []Host) (forestall.WriterPolicy, error) {
	stateful := selectHosts(running, func(h Host) bool { return h.Unit.Data != "" })
	switch {
	case b.WriterPolicy == forestall.Single && len(running) > 1:
		return "", refuse("%s runs on %s, but only one may write; on all but the host that has its data, run: systemctl stop %[1]s", b.Service(), names(running))
	case b.WriterPolicy != "":
		return b.WriterPolicy, nil
	case len(stateful) > 0:
		return "", refuse("%s keeps data in %q on %s, which Forestall does not copy to the other hosts; if that storage is shared or replicated, add --writer-policy single, "+
			"and if each instance can use its own data, add --writer-policy multi", b.Service(), stateful[0].Unit.Data, stateful[0].Node.ID)
	case len(running) > 1:
		return forestall.Multi, nil
	}
	return forestall.Single, nil
}
