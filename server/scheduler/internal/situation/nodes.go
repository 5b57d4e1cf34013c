package situation

import (
	"cmp"
	"slices"
	"sort"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// CanHost reports whether the node is up, is not shutting down and has a free slot.
func (n NodeInfo) CanHost() bool {
	return n.Alive && n.Connected && !n.ShuttingDown() && n.Used < n.Slots
}

// CutOff reports whether the host of m is not reporting, or no other node reaches m.
func (k *Group) CutOff(m *Member) bool {
	is := k.Condition(m)
	return !k.Node(m).Connected || is.Silent || is.Reach == facts.Isolated
}

// HasCopy reports whether a node already hosts a standby with the group's data. A second
// copy would fail with the first, and cannot use the same port.
func (k *Group) HasCopy(n forestall.NodeID) bool {
	return k.Can.HoldsData && slices.ContainsFunc(slices.Concat(k.Standbys, k.Unpromotable, k.Provisioning), func(m *Member) bool { return m.Node == n })
}

// ResourcesOn counts the group's resources on a node.
func (k *Group) ResourcesOn(n forestall.NodeID) int {
	c := 0
	for _, m := range k.In.Members {
		if m.Node == n {
			c++
		}
	}
	return c
}

// InSourceDomain reports whether env is known to share the source's failure domain.
func (k *Group) InSourceDomain(env forestall.EnvironmentID) bool {
	if k.Source == nil {
		return false
	}
	dst, src := k.Environment(env), k.Environment(k.Source.Environment)
	if dst == nil || src == nil {
		return false
	}
	a, b := FailureDomain(*src), FailureDomain(*dst)
	n := min(len(a), len(b))
	return slices.Equal(a[:n], b[:n])
}

// FailureDomain returns an environment's failure domain path, largest unit first. The default
// is the environment's ID.
func FailureDomain(p EnvironmentInfo) []string {
	if len(p.FailureDomain) == 0 {
		return []string{string(p.Environment.ID)}
	}
	return p.FailureDomain
}

// AgentAvailable reports whether the agent of m is connected and reporting, and its host is
// not shutting down.
func (k *Group) AgentAvailable(m *Member) bool {
	return k.Observed(m) && !m.Seen.Silent && k.Node(m).Connected && !k.Node(m).ShuttingDown()
}

// Reporting reports whether the agent of m is reporting on time.
func (k *Group) Reporting(m *Member) bool {
	n := k.Node(m)
	return n.Connected && !n.Late
}

// absent reports whether m is a standby on a node that has stopped reporting, and should no
// longer count. No node probes a stopped standby, so it never becomes Failed.
func (k *Group) absent(m *Member) bool {
	return m.Health == forestall.Unknown && !k.Node(m).Connected && !k.Can.HoldsData && !k.Can.FixedMembers &&
		k.In.Now.Sub(m.HealthSince) >= k.Policy.HoldDown.D()
}

func (n NodeInfo) ShuttingDown() bool { return !n.ShutdownSince.IsZero() }

func (k *Group) Environment(id forestall.EnvironmentID) *EnvironmentInfo {
	for i := range k.In.Places {
		if k.In.Places[i].Environment.ID == id {
			return &k.In.Places[i]
		}
	}
	return nil
}

func (k *Group) Node(m *Member) NodeInfo {
	if p := k.Environment(m.Environment); p != nil {
		if i, found := p.NodeIndex(m.Node); found {
			return p.Nodes[i]
		}
		if i := slices.IndexFunc(p.Nodes, func(n NodeInfo) bool { return n.ID == m.Node }); i >= 0 { // a caller of Decide need not sort the nodes
			return p.Nodes[i]
		}
	}
	return NodeInfo{}
}

// In returns the fields of the node that host selectors use.
func (n NodeInfo) In(env forestall.EnvironmentID) forestall.Node {
	return forestall.Node{ID: n.ID, Environment: env, Labels: n.Labels}
}

// ConflictsOn counts the VMs on a node that anti-affinity keeps apart from this group's.
func (k *Group) ConflictsOn(node forestall.NodeID) (n int) {
	for _, other := range k.In.VM.Avoid {
		if other == node {
			n++
		}
	}
	return n
}

// NodeIndex returns the position of a node in Nodes, which must be sorted by ID.
func (e *EnvironmentInfo) NodeIndex(id forestall.NodeID) (_ int, found bool) {
	return sort.Find(len(e.Nodes), func(i int) int { return cmp.Compare(id, e.Nodes[i].ID) })
}
