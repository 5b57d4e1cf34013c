package protection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// verify returns the protection status of o, or withdraws it if a prerequisite is missing.
func (s Survey) verify(in *situation.Snapshot, o outcome) forestall.Protection {
	if o.State == forestall.Unprotected || o.lost == (loss{}) {
		o.Warning = migrationWarning(in)
		return o.Protection
	}
	if o.placed {
		all := s.displaced(o.lost)
		if p := all.placed[in.Spec.ID]; p != nil {
			o.target.Node, o.env = p.Node, p.Environment
		}
		if p, short := all.short[o.env]; short {
			return p
		}
	}
	p := s.verifyDestination(in, o)
	if p.State == forestall.Unprotected {
		return p
	}
	switch lost, unlocated := s.quorumAfter(o.lost); {
	case lost != "":
		p.State, p.Guard, p.Reason, p.Remedy = forestall.Unprotected, "", lost, "run a majority of the servers elsewhere; see forestall doctor"
	case unlocated && o.lost.env != "":
		p.Reason += ", if the servers keep their quorum (their failure_domain is not set)"
	}
	return p
}

// verifyDestination applies the result of the destination's takeover check, or its provider's status.
func (s Survey) verifyDestination(in *situation.Snapshot, o outcome) forestall.Protection {
	k, p, node := situation.New(*in), o.Protection, o.target.Node
	switch {
	case p.State != forestall.Protected:
	case o.replaced:
		p.Reason = fmt.Sprintf("if %s is lost, the group is down until a replacement has started in %s; see forestall cost %s", o.lost, o.env, in.Spec.ID)
	case o.placed:
		p.Reason = takesOver(o.lost, restartedVM, node)
	}
	if node == "" {
		supply := k.Environment(o.env).Supply
		if why := unprovenSupply(k, o.env); why != "" {
			p = finding("host-capacity", fmt.Sprintf("a replacement would need a new host in %s", o.env), why)
		}
		p.CheckedAt = supply.CheckedAt
		return p
	}
	if unfit, ok := unfitStandby(k, o.target.Resource); ok {
		return unfit
	}
	c, checked := in.TakeoverCheck(node, o.target.Resource)
	source, _ := in.TakeoverCheck(k.Source.Node, o.target.Resource)
	switch {
	case c.Blocker != "":
		p = finding(situation.GuardNodeCheck, fmt.Sprintf("%s could not take over", node), c.Blocker)
	case source.Blocker != "":
		p, c.At = finding(situation.GuardNodeCheck, fmt.Sprintf("%s could not leave %s", source.Resource, source.Node), source.Blocker), source.At
	case !checked && s.c.View.Prerequisites != nil && s.c.View.Nodes[node].Connected: // see Observation.Unattended
		p = pending(unprotected(situation.GuardNodeCheck, fmt.Sprintf("%s has not completed a takeover check yet", node), "wait a few seconds"))
	default:
		warnings := []string{migrationWarning(in), onNode(source.Node, source.Warning), onNode(node, c.Warning)}
		for _, m := range k.Standbys {
			if m.Seen != nil && len(m.Seen.BlockedFrom) > 0 {
				warnings = append(warnings, blockedPort(k, m))
			}
		}
		if c.MoveBlocker != "" && !o.placed {
			warnings = append(warnings, "a switchover would fail: "+onNode(node, c.MoveBlocker))
		}
		p.Warning = strings.Join(slices.DeleteFunc(warnings, func(w string) bool { return w == "" }), "; ")
	}
	p.CheckedAt = c.At
	return p
}

// unfitStandby returns the status of a group whose standby would be promoted but could not serve all clients,
// and otherwise false.
func unfitStandby(k *situation.Group, id forestall.ResourceID) (forestall.Protection, bool) {
	const guard = "destination-ready"
	for _, m := range k.Standbys {
		switch {
		case m.ID != id || m.Seen == nil:
		case m.Seen.Mismatch != "":
			return finding(guard, string(m.ID), m.Seen.Mismatch), true
		case m.Tier != forestall.Hot || !k.Condition(m).Runs() || m.Seen.ReachedFromOthers(m.Node):
		case len(m.Seen.BlockedFrom) > 0:
			return unprotected(guard, blockedPort(k, m), fmt.Sprintf("allow that port in the firewall of %s, and check that the standby listens on that address", m.Node)), true
		case k.In.Now.Sub(m.PhaseSince) < settleWithin && k.Source != nil && k.Source.Seen.ReachedFromOthers(k.Source.Node):
			return pending(unprotected(guard, fmt.Sprintf("no other node has reached %s yet", m.ID), "wait a few seconds")), true
		}
	}
	return forestall.Protection{}, false
}

func blockedPort(k *situation.Group, m *situation.Member) string {
	address := m.Address
	if k.In.Spec.HasSecondTLSPort() {
		address += " or " + forestall.RedisTLSAddress(address)
	}
	return fmt.Sprintf("%s cannot connect to the standby %s at %s", facts.Names(m.Seen.BlockedFrom), m.ID, address)
}

// finding returns the status for a text of the form "problem; remedy". Several such lines stay together.
func finding(guard, subject, text string) forestall.Protection {
	problem, remedy, found := strings.Cut(text, "; ")
	if !found || strings.Contains(text, "\n") {
		problem, remedy = strings.ReplaceAll(text, "\n", "; "), "correct this; the check is repeated automatically"
	}
	return unprotected(guard, subject+": "+problem, remedy)
}

func onNode(node forestall.NodeID, text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf("on %s, %s", node, strings.ReplaceAll(text, "\n", "; "))
}

// migrationWarning returns why a VM of the group could not be migrated to its best destination, or "".
func migrationWarning(in *situation.Snapshot) string {
	if in.Spec.Libvirt == nil {
		return ""
	}
	k := situation.New(*in)
	for _, m := range k.Active {
		source, _ := in.TakeoverCheck(m.Node, m.ID)
		to, _ := in.TakeoverCheck(placement.VM(k, forestall.Migrate, m, "", "").Node, m.ID)
		if why := cmp.Or(onNode(source.Node, source.MoveBlocker), onNode(to.Node, cmp.Or(to.Blocker, to.MoveBlocker))); why != "" {
			return "a live migration would fail: " + why
		}
	}
	return ""
}

// unreportedVM returns the status of a VM that serves while its host does not report it, and otherwise
// false. A restart on another host could not verify that it has all changes made since.
func unreportedVM(in *situation.Snapshot) (forestall.Protection, bool) {
	if in.Spec.Libvirt == nil {
		return forestall.Protection{}, false
	}
	k := situation.New(*in)
	is := k.Condition(k.Source)
	if !k.SingleVM() || k.Source == nil || k.Failed() || !is.Silent && (!is.Observed || k.Source.Seen.Inconclusive == "" || is.Process != facts.ProcessUnknown) {
		return forestall.Protection{}, false
	}
	return unprotected(situation.GuardNodeCheck,
		fmt.Sprintf("%s does not report %s, so its stored definition may be outdated, and a snapshot taken meanwhile can keep it from starting on another host", k.Source.Node, k.Source.ID),
		fmt.Sprintf("restore the agent, libvirtd and the connection to the servers on %s", k.Source.Node)), true
}

// guardRouter appears only in a protection status. It blocks no operation.
const guardRouter = "router"

// withoutRouter returns the status of a group whose address no router would serve after l, and
// otherwise false.
func (s Survey) withoutRouter(spec *forestall.GroupSpec, l loss) (forestall.Protection, bool) {
	if spec.Listen == nil {
		return forestall.Protection{}, false
	}
	p := unprotected(guardRouter, fmt.Sprintf("all routers of the group would be lost with %s", l), "add another node to listen.nodes")
	serves := func(n forestall.Node) bool {
		switch view := s.c.View; {
		case l.covers(n.Environment, n.ID):
		case !view.Nodes[n.ID].Connected:
			p = unprotected(guardRouter, fmt.Sprintf("no router would serve %s: the agent on %s is not connected", spec.Listen.Address, n.ID), "start that agent, or add another node to listen.nodes")
		case view.Prerequisites != nil && view.Prerequisites.RouterError(spec.ID, n.ID) != "":
			p = unprotected(guardRouter, fmt.Sprintf("no router would serve %s: %s", spec.Listen.Address, onNode(n.ID, view.Prerequisites.RouterError(spec.ID, n.ID))),
				"correct this on that node, or change listen.address")
		default:
			return true
		}
		return false
	}
	for _, id := range spec.Listen.Nodes {
		if n, exists := s.c.State.Node(id); !exists {
			p = unprotected(guardRouter, fmt.Sprintf("no router would serve %s: listen.nodes names %s, which does not exist", spec.Listen.Address, id), "correct listen.nodes; see forestall node list")
		} else if serves(n) {
			return p, false
		}
	}
	if len(spec.Listen.Nodes) == 0 {
		for n := range s.c.State.Nodes() {
			if spec.Reaches(n.Environment) && serves(n) {
				return p, false
			}
		}
	}
	return p, true
}

// locatedVoter is a voter and the node on the same host, if there is one.
type locatedVoter struct {
	situation.Voter
	node forestall.Node
}

func locateVoters(c *fleet.Totals) (all []locatedVoter) {
	if c.View.Prerequisites == nil {
		return nil
	}
	for _, v := range c.View.Prerequisites.Voters() {
		located := locatedVoter{Voter: v}
		if ip, _ := netip.ParseAddr(v.Host); !ip.IsLoopback() { // a demonstration's nodes share that address
			for n := range c.State.Nodes() {
				if n.Address == v.Host {
					located.node = n
				}
			}
		}
		all = append(all, located)
	}
	return all
}

// quorumAfter returns why the servers would lose their quorum with l, or "". unlocated is true if
// the quorum depends on servers whose location is unknown.
func (s Survey) quorumAfter(l loss) (lost string, unlocated bool) {
	if s.cache.voters == nil {
		s.cache.voters = locateVoters(s.c)
	}
	e, _ := s.c.State.Environment(l.env)
	domain, voters := situation.FailureDomain(situation.EnvironmentInfo{Environment: e}), s.cache.voters
	var inside []forestall.ServerID
	left, unknown := 0, 0
	for _, v := range voters {
		switch {
		case !v.Alive:
		case v.node.ID != "" && l.covers(v.node.Environment, v.node.ID), len(v.Domain) >= len(domain) && slices.Equal(v.Domain[:len(domain)], domain):
			inside = append(inside, v.ID)
		case v.node.ID == "" && v.Domain == nil:
			unknown++
		default:
			left++
		}
	}
	if len(inside) > 0 && left+unknown <= len(voters)/2 {
		return fmt.Sprintf("the loss of %s includes %s and leaves %d of %d servers, which is no quorum", l, facts.Names(inside), left+unknown, len(voters)), false
	}
	return "", unknown > 0 && left <= len(voters)/2
}

// unprovenSupply returns Supply.Unproven for the host sizes that the group can use in env.
func unprovenSupply(k *situation.Group, env forestall.EnvironmentID) string {
	e, first := k.Environment(env), ""
	for _, size := range placement.Sizes(k, e) {
		why := e.Supply.UnprovenSizes[size.Name]
		if why == "" {
			return e.Supply.Unproven
		}
		first = cmp.Or(first, why)
	}
	return cmp.Or(first, e.Supply.Unproven)
}
