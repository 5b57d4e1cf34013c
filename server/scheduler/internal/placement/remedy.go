package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// RemedyGuard checks that a move to node would remove the source's largest risk, or another
// risk that alone reaches the preprovision threshold. dest is the standby on that node, or
// nil. It also returns the name of that risk's series, or "" if the score names no risk.
func RemedyGuard(k *situation.Group, node forestall.NodeID, dest *situation.Member) (g forestall.Guard, series string) {
	for i, r := range k.HostRisks() {
		if i > 0 && r.Permille < 10*k.Policy.PreProvision {
			break
		}
		if next := remedyGuardForRisk(k, r, node, dest); i == 0 || next.OK {
			g, series = next, r.Series
		}
		if g.OK {
			break
		}
	}
	return g, series
}

func remedyGuardForRisk(k *situation.Group, r situation.Risk, node forestall.NodeID, dest *situation.Member) forestall.Guard {
	const limit = "a remedy that removes the risk"
	kind := forestall.RemedyByMoving(r.Series)
	if g := NotSuspended(k, r.Series, kind); !g.OK {
		return g
	}
	switch {
	case r.Series == situation.DiskSeries:
		ok, value := roomOn(k, node, dest)
		return situation.NewGuard(situation.GuardRemedy, ok, value, limit, "add disk space, name a command for "+situation.DiskSeries+" under remedies, or provide a standby with more room")
	case kind == forestall.RemedyNewProcess && r.IsLeak():
		return situation.NewGuard(situation.GuardRemedy, true, "a new process starts without the growth of "+r.Series, limit, "")
	case kind == forestall.RemedyNewProcess:
		return situation.NewGuard(situation.GuardRemedy, true, fmt.Sprintf("%s is a symptom of %s, which another instance replaces", r.Series, k.Source.ID), limit, "")
	case node == k.Source.Node:
		return situation.NewGuard(situation.GuardRemedy, false, fmt.Sprintf("%s is a risk of %s, and the destination is on the same host", r.Series, node), limit, "add a standby on another host")
	}
	return situation.NewGuard(situation.GuardRemedy, true, fmt.Sprintf("a move leaves %s and its %s behind", k.Source.Node, r.Series), limit, "")
}

// roomOn reports whether the source's data would last longer on node, and explains why.
func roomOn(k *situation.Group, node forestall.NodeID, dest *situation.Member) (bool, string) {
	own := k.Source.Score.Disk
	compared := func(name string, free int64) string {
		return fmt.Sprintf("%s %s free, and %s has %s", name, situation.Size(free), k.Source.ID, situation.Size(own.Free))
	}
	const tooLittle = ", so its disk would be full at about the same time"
	if own.Size > 0 && dest != nil && dest.Score != nil && dest.Score.Disk.Size > 0 {
		theirs := dest.Score.Disk
		both := compared(string(dest.ID)+" has", theirs.Free)
		// A new replica needs about one forecast horizon before its own disk growth is detected.
		tooNew := replicates(k) && k.In.Now.Sub(dest.PhaseSince) < min(horizon(k), 24*time.Hour)
		switch {
		case own.ClearlyLess(theirs.Free):
			return true, both
		case !theirs.Growing && !tooNew:
			return true, "the disk of " + string(dest.ID) + " is not filling"
		}
		return false, both + tooLittle
	}
	if free := nodeFree(k, node); own.Size > 0 && dest == nil && free > 0 && dataSize(k) > 0 {
		left := max(0, free-dataSize(k))
		both := compared(fmt.Sprintf("after a copy of %s, %s would have", situation.Size(dataSize(k)), node), left)
		if own.ClearlyLess(left) {
			return true, both
		}
		return false, both + tooLittle
	}
	return true, "a standby has its own disk, whose room is checked before a move"
}

// lacksRoom returns a sort key for placement: 1 if the source's disk is filling and a copy on
// n would not last longer, otherwise 0.
func lacksRoom(k *situation.Group, n situation.NodeInfo) int {
	if s := k.Source; s != nil && s.Score != nil && slices.ContainsFunc(s.Score.Risks, func(r situation.Risk) bool { return r.Series == situation.DiskSeries }) {
		if ok, _ := roomOn(k, n.ID, nil); !ok {
			return 1
		}
	}
	return 0
}

func replicates(k *situation.Group) bool {
	return k.Can.HoldsData || k.In.Spec.Kind == forestall.Database
}

// horizon returns how far ahead the source's score predicts.
func horizon(k *situation.Group) time.Duration {
	return cmp.Or(k.Source.Score.LongHorizon, k.Policy.Horizon).D()
}

func dataSize(k *situation.Group) int64 {
	if k.Source.Seen == nil {
		return 0
	}
	return k.Source.Seen.DataSize
}

func nodeFree(k *situation.Group, node forestall.NodeID) int64 {
	for _, p := range k.In.Places {
		if n := k.Node(&situation.Member{Resource: forestall.Resource{Environment: p.ID, Node: node}}); n.ID != "" {
			return n.DiskFree
		}
	}
	return 0
}

// ForRisk is the placement of a predictive standby. A leak needs only a new process, so if
// the rules' environments have no room, the standby may share the source's failure domain.
func ForRisk(k *situation.Group, rules []forestall.StandbyRule) *situation.Placement {
	p, risks := ByRules(k, rules, true), k.HostRisks()
	noRoom := slices.ContainsFunc(p.Checks, func(g forestall.Guard) bool {
		return !g.OK && (strings.HasSuffix(g.Name, "-capacity") || g.Name == "failure-domain")
	})
	if !noRoom || !newProcessSuffices(k, risks) {
		return p
	}
	near := In(k, k.Source.Environment, rules[0].Tier)
	fits, _ := RemedyGuard(k, near.Node, nil)
	near.Checks = slices.Concat(near.Checks, []forestall.Guard{Spend(k, near.Hourly)}, environmentSpend(k, near), []forestall.Guard{inTime(k, near), fits})
	if near.Node == "" || near.Risky || near.Node == k.Source.Node && k.In.Status.FixedPort || near.Vetoed() {
		return p
	}
	near.Why = fmt.Sprintf("%s has no room, and a leak does not need another failure domain", p.Environment)
	return near
}

// newProcessSuffices reports whether the largest risk is a leak, no risk comes from the host,
// and the planner can start another process.
func newProcessSuffices(k *situation.Group, risks []situation.Risk) bool {
	return len(risks) != 0 && !k.Can.FixedMembers && !k.IsVM() &&
		!slices.ContainsFunc(risks, func(r situation.Risk) bool { return forestall.BlamesHost(r.Series) }) && risks[0].IsLeak()
}

func NotSuspended(k *situation.Group, signal string, kind forestall.RemedyKind) forestall.Guard {
	until, failures := situation.SuspendedUntil(k.In.Remedies, signal, kind)
	if !k.In.Now.Before(until) {
		return forestall.Guard{Name: situation.GuardRemedy, OK: true}
	}
	return situation.NewGuard(situation.GuardRemedy, false, fmt.Sprintf("the remedy %s did not remove the risk of %s in the last %d attempts", kind, signal, failures), "a remedy that removes the risk",
		"fix the cause, change the group spec, or wait until "+until.Format(time.RFC3339))
}
