package scheduler

import (
	"cmp"
	"hash/crc32"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// GuardNodeCheck names the result of a driver's check in dry runs and in the protection status.
// It never blocks an automatic operation, because the result may be outdated.
const GuardNodeCheck = "node-check"

// Prerequisites reports on what a takeover needs from hosts, routers and servers.
type Prerequisites interface {
	// Checks returns the latest results for the group's TakeoverTargets.
	Checks(forestall.GroupID) []TakeoverCheck
	// RouterError returns why a node's router cannot serve the group's address, or "".
	RouterError(forestall.GroupID, forestall.NodeID) string
	// Voters returns the servers that form the quorum.
	Voters() []Voter
}

// TakeoverTarget identifies one takeover check of a group.
type TakeoverTarget struct {
	Node forestall.NodeID `json:"node"`
	// Resource is the standby to activate, or the VM to move. It is empty for a new instance.
	Resource forestall.ResourceID `json:"resource,omitempty"`
	// To is the preferred destination, if Node is the VM's own node.
	To forestall.NodeID `json:"-"`
}

// TakeoverCheck is the result of a takeover check.
type TakeoverCheck struct {
	TakeoverTarget
	forestall.TakeoverFindings
	At time.Time `json:"-"` // zero if the agent cannot run checks, or ran this one for an earlier leader
}

// In each environment, nodes are checked until enoughTargets have passed, but at most maxTargets.
// This keeps the work independent of the number of nodes. Placement prefers the nodes that passed.
const enoughTargets, maxTargets = 6, 24

// TakeoverTargets returns the checks on which the protection of g rests. It needs no observations
// of resources.
func (s Survey) TakeoverTargets(g forestall.Group) (all []TakeoverTarget) {
	if g.Deleting || g.Spec.Stopped() {
		return nil
	}
	for _, r := range s.c.state.ResourcesOf(g.Spec.ID) {
		if r.Role == forestall.RoleStandby && r.Phase == forestall.Steady && !r.Standby.NoPromotion {
			all = append(all, TakeoverTarget{Node: r.Node, Resource: r.ID})
		}
	}
	if g.Spec.Libvirt == nil && (len(all) > 0 || !replacedOnDemand(g.Spec)) {
		return all
	}
	k := newSituation(s.c.groupSnapshot(g))
	if len(all) == 0 && replacedOnDemand(g.Spec) && k.source != nil {
		all = k.candidates("")
	}
	for _, m := range k.active {
		if m.VM.Definition != "" {
			all = append(all, TakeoverTarget{Node: m.Node, Resource: m.ID, To: k.placeVM(forestall.Migrate, m, "", "").node})
			all = append(all, k.candidates(m.ID)...)
		}
	}
	return all
}

// replacedOnDemand reports whether the cost optimizer may leave the group without a standby.
func replacedOnDemand(spec forestall.GroupSpec) bool {
	return spec.Optimized() && spec.WithDefaults().WriterPolicy == forestall.Multi
}

// candidates returns the nodes to check for the VM id, or for a new instance if id is empty. Each
// group starts at another node, which spreads the groups over a large environment.
func (k *situation) candidates(id forestall.ResourceID) (all []TakeoverTarget) {
	var own forestall.NodeID
	for _, m := range k.active {
		if m.ID == id || len(k.active) == 1 {
			own = m.Node
		}
	}
	offset := int(crc32.ChecksumIEEE([]byte(k.in.Spec.ID)) >> 8)
	for _, e := range k.in.Places {
		usable, limit, sizes := 0, len(all)+maxTargets, k.sizes(&e)
		for i := 0; i < len(e.Nodes) && usable < enoughTargets && len(all) < limit; i++ {
			n := e.Nodes[(offset+i)%len(e.Nodes)]
			if n.ID == own || !n.Connected || n.Used >= n.Slots || !k.in.Spec.Selects(n.in(e.ID)) || k.insideVM(n.ID) || id == "" && !suits(n, sizes) {
				continue
			}
			all = append(all, TakeoverTarget{Node: n.ID, Resource: id})
			if c, _ := k.in.takeoverCheck(n.ID, id); c.Blocker == "" && n.Risk == 0 && k.holdOnNode(e.ID, n.ID) == nil {
				usable++
			}
		}
	}
	return all
}

func (in *Snapshot) takeoverCheck(node forestall.NodeID, id forestall.ResourceID) (TakeoverCheck, bool) {
	if i := slices.IndexFunc(in.Checks, func(c TakeoverCheck) bool { return c.Node == node && c.Resource == id }); i >= 0 {
		return in.Checks[i], true
	}
	return TakeoverCheck{}, false
}

// Ranks of a destination by its takeover check, best first.
const (
	checkPassed = iota
	checkMissing
	checkFailed
)

// takeoverRank ranks node as the destination of an operation; see TakeoverTarget for id.
func (k *situation) takeoverRank(kind forestall.OperationKind, node forestall.NodeID, id forestall.ResourceID) int {
	c, checked := k.in.takeoverCheck(node, id)
	if isPlannedMove(kind) {
		c.Blocker = cmp.Or(c.Blocker, c.MoveBlocker)
	}
	switch {
	case !checked:
		return checkMissing
	case c.Blocker != "":
		return checkFailed
	}
	return checkPassed
}
