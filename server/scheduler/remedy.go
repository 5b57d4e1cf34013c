package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	guardRemedy = "remedy"
	// DiskSeries is the space that is used where a resource keeps its data.
	DiskSeries = "disk.used"
)

// Risk is one series that contributes to a score.
type Risk struct {
	Series string `json:"series"`
	// Alias is the host's series that measures the same file system, if any.
	Alias    string               `json:"alias,omitempty"`
	Permille int                  `json:"permille"` // the score that it would give alone
	Cause    forestall.CauseClass `json:"cause"`
}

func (r Risk) matches(signal string) bool {
	remedy := forestall.RemedySpec{Signal: signal}
	return remedy.Matches(r.Series) || remedy.Matches(r.Alias)
}

// isLeak reports whether the risk is in memory, open files or threads, which are released when
// the process exits.
func (r Risk) isLeak() bool {
	first, _, _ := strings.Cut(r.Series, ".")
	return first == "memory" || first == "files" || first == "threads"
}

// Disk describes the space for a resource's data, in bytes. The zero value means unknown.
type Disk struct {
	Size    int64 `json:"size"`
	Free    int64 `json:"free"`
	Growing bool  `json:"growing,omitempty"` // it is forecast to become full
}

// clearlyLess reports whether disk d has so much less space than free bytes that moving to the
// other disk would delay the failure.
func (d Disk) clearlyLess(free int64) bool { return free/3 >= d.Free && free-d.Free >= d.Size/20 }

// hostRisks returns the source's risks that a move might remove, largest first.
func (k *situation) hostRisks() []Risk {
	if k.source == nil || k.source.Score == nil || k.source.Score.AnomalyOnly || k.failed() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(k.source.Score.Risks), func(r Risk) bool { return r.Cause != forestall.CauseHost })
}

// remedyGuard checks that a move to node would remove the source's largest risk, or another
// risk that alone reaches the preprovision threshold. dest is the standby on that node, or
// nil. It also returns the name of that risk's series, or "" if the score names no risk.
func (k *situation) remedyGuard(node forestall.NodeID, dest *Member) (g forestall.Guard, series string) {
	for i, r := range k.hostRisks() {
		if i > 0 && r.Permille < 10*k.pol.PreProvision {
			break
		}
		if next := k.remedyGuardForRisk(r, node, dest); i == 0 || next.OK {
			g, series = next, r.Series
		}
		if g.OK {
			break
		}
	}
	return g, series
}

func (k *situation) remedyGuardForRisk(r Risk, node forestall.NodeID, dest *Member) forestall.Guard {
	const limit = "a remedy that removes the risk"
	kind := forestall.RemedyByMoving(r.Series)
	if g := k.notSuspended(r.Series, kind); !g.OK {
		return g
	}
	switch {
	case r.Series == DiskSeries:
		ok, value := k.roomOn(node, dest)
		return guard(guardRemedy, ok, value, limit, "add disk space, name a command for "+DiskSeries+" under remedies, or provide a standby with more room")
	case kind == forestall.RemedyNewProcess && r.isLeak():
		return guard(guardRemedy, true, "a new process starts without the growth of "+r.Series, limit, "")
	case kind == forestall.RemedyNewProcess:
		return guard(guardRemedy, true, fmt.Sprintf("%s is a symptom of %s, which another instance replaces", r.Series, k.source.ID), limit, "")
	case node == k.source.Node:
		return guard(guardRemedy, false, fmt.Sprintf("%s is a risk of %s, and the destination is on the same host", r.Series, node), limit, "add a standby on another host")
	}
	return guard(guardRemedy, true, fmt.Sprintf("a move leaves %s and its %s behind", k.source.Node, r.Series), limit, "")
}

// roomOn reports whether the source's data would last longer on node, and explains why.
func (k *situation) roomOn(node forestall.NodeID, dest *Member) (bool, string) {
	own := k.source.Score.Disk
	compared := func(name string, free int64) string {
		return fmt.Sprintf("%s %s free, and %s has %s", name, size(free), k.source.ID, size(own.Free))
	}
	const tooLittle = ", so its disk would be full at about the same time"
	if own.Size > 0 && dest != nil && dest.Score != nil && dest.Score.Disk.Size > 0 {
		theirs := dest.Score.Disk
		both := compared(string(dest.ID)+" has", theirs.Free)
		// A new replica needs about one forecast horizon before its own disk growth is detected.
		tooNew := k.replicates() && k.in.Now.Sub(dest.PhaseSince) < min(k.horizon(), 24*time.Hour)
		switch {
		case own.clearlyLess(theirs.Free):
			return true, both
		case !theirs.Growing && !tooNew:
			return true, "the disk of " + string(dest.ID) + " is not filling"
		}
		return false, both + tooLittle
	}
	if free := k.nodeFree(node); own.Size > 0 && dest == nil && free > 0 && k.dataSize() > 0 {
		left := max(0, free-k.dataSize())
		both := compared(fmt.Sprintf("after a copy of %s, %s would have", size(k.dataSize()), node), left)
		if own.clearlyLess(left) {
			return true, both
		}
		return false, both + tooLittle
	}
	return true, "a standby has its own disk, whose room is checked before a move"
}

// lacksRoom returns a sort key for placement: 1 if the source's disk is filling and a copy on
// n would not last longer, otherwise 0.
func (k *situation) lacksRoom(n NodeInfo) int {
	if s := k.source; s != nil && s.Score != nil && slices.ContainsFunc(s.Score.Risks, func(r Risk) bool { return r.Series == DiskSeries }) {
		if ok, _ := k.roomOn(n.ID, nil); !ok {
			return 1
		}
	}
	return 0
}

func (k *situation) replicates() bool {
	return k.can.HoldsData || k.in.Spec.Kind == forestall.Database
}

// horizon returns how far ahead the source's score predicts.
func (k *situation) horizon() time.Duration {
	return cmp.Or(k.source.Score.LongHorizon, k.pol.Horizon).D()
}

func (k *situation) dataSize() int64 {
	if k.source.Seen == nil {
		return 0
	}
	return k.source.Seen.DataSize
}

func (k *situation) nodeFree(node forestall.NodeID) int64 {
	for _, p := range k.in.Places {
		if n := k.node(&Member{Resource: forestall.Resource{Environment: p.ID, Node: node}}); n.ID != "" {
			return n.DiskFree
		}
	}
	return 0
}

// size formats a number of bytes with at most one decimal.
func size(bytes int64) string {
	for i, unit := range []string{"TiB", "GiB", "MiB"} {
		if shift := 40 - 10*i; bytes >= 1<<shift {
			return pct(int((bytes>>(shift-10))*10>>10)) + " " + unit
		}
	}
	return fmt.Sprint(bytes>>10, " KiB")
}

// remedyGuardFor applies remedyGuard to a proposal. The returned series is empty unless p
// provisions a standby or moves because of the source's own risk.
func (k *situation) remedyGuardFor(p proposal) (forestall.Guard, string) {
	switch {
	case !p.forOwnRisk():
	case p.place != nil:
		return k.remedyGuard(p.place.node, nil)
	case p.dest != nil:
		return k.remedyGuard(p.dest.Node, p.dest)
	}
	return forestall.Guard{}, ""
}

// moveRemovesRisk is the "remedy" guard for a move. It applies only if the score names a risk.
func moveRemovesRisk(k *situation, p proposal) forestall.Guard {
	g, _ := k.remedyGuardFor(p)
	return g
}

// placeForRisk is the placement of a predictive standby. A leak needs only a new process, so if
// the rules' environments have no room, the standby may share the source's failure domain.
func (k *situation) placeForRisk(rules []forestall.StandbyRule) *placement {
	p, risks := k.placeBy(rules, true), k.hostRisks()
	noRoom := slices.ContainsFunc(p.checks, func(g forestall.Guard) bool {
		return !g.OK && (strings.HasSuffix(g.Name, "-capacity") || g.Name == "failure-domain")
	})
	if !noRoom || !k.newProcessSuffices(risks) {
		return p
	}
	near := k.placeIn(k.source.Environment, rules[0].Tier)
	fits, _ := k.remedyGuard(near.node, nil)
	near.checks = slices.Concat(near.checks, []forestall.Guard{k.spend(near.hourly)}, k.environmentSpend(near), []forestall.Guard{k.inTime(near), fits})
	if near.node == "" || near.risky || near.node == k.source.Node && k.in.Status.FixedPort || near.vetoed() {
		return p
	}
	near.why = fmt.Sprintf("%s has no room, and a leak does not need another failure domain", p.env)
	return near
}

// newProcessSuffices reports whether the largest risk is a leak, no risk comes from the host,
// and the planner can start another process.
func (k *situation) newProcessSuffices(risks []Risk) bool {
	return len(risks) != 0 && !k.can.FixedMembers && !k.isVM() &&
		!slices.ContainsFunc(risks, func(r Risk) bool { return forestall.BlamesHost(r.Series) }) && risks[0].isLeak()
}

// explainRemedy adds to a decision's reason why its operation should remove the risk, and why
// no command does. It also stores the signal and horizon that are used to evaluate the
// outcome.
func (k *situation) explainRemedy(p *proposal, d *forestall.Decision) {
	if p.kind == forestall.Remedy {
		d.Signal = p.signal
	}
	if !p.act || !p.forOwnRisk() {
		return
	}
	g, series := k.remedyGuardFor(*p)
	if series != "" && g.OK {
		p.why += "; this should help because " + g.Value
	}
	p.why += k.commandStatus()
	if k.source.Score != nil {
		if d.Horizon = k.source.Score.LongHorizon; p.kind != forestall.PreProvision {
			d.Signal = series
		}
	}
}
