package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/cost"
	"github.com/forestall/forestall/server/internal/facts"
)

// situation is a Snapshot with its members classified for the policy rules.
type situation struct {
	in             Snapshot
	pol            forestall.Policy
	can            forestall.Capabilities
	active         []*Member // active instances
	standby        []*Member // standbys that became ready, have not failed and may be promoted
	unpromotable   []*Member // the same, but excluded from promotion
	failedStandbys []*Member // standbys that failed
	unready        []*Member // unclaimed in phase provisioning: lost readiness, or left by an aborted operation
	provisioning   []*Member // being provisioned by an operation
	quarantined    []*Member // kept after a move
	source         *Member   // the active instance with the highest severity; nil if there is none

	copies []declaredCopy // nil unless the spec declares a topology
}

func newSituation(in Snapshot) *situation {
	k := &situation{in: in, pol: in.Spec.Policy, can: in.Spec.Capabilities()}
	if in.externalPrimary() != "" {
		k.copies = allCopies(in.Spec)
	} else {
		k.copies = declaredCopies(in.Spec)
	}
	for i := range in.Members {
		m := &in.Members[i]
		switch {
		case m.IsActive():
			k.active = append(k.active, m)
		case m.Phase == forestall.Quarantine:
			k.quarantined = append(k.quarantined, m)
		case m.Phase == forestall.Provisioning && m.Claim == "":
			k.unready = append(k.unready, m)
		case m.Phase == forestall.Provisioning:
			k.provisioning = append(k.provisioning, m)
		case m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && (m.Health == forestall.HealthFailed || k.absent(m)):
			k.failedStandbys = append(k.failedStandbys, m)
		case m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && m.Standby.NoPromotion:
			k.unpromotable = append(k.unpromotable, m)
		case m.Role == forestall.RoleStandby && m.Phase == forestall.Steady:
			k.standby = append(k.standby, m)
		}
	}
	if len(k.active) > 0 {
		k.source = slices.MaxFunc(k.active, func(a, b *Member) int {
			return cmp.Or(cmp.Compare(k.severity(a), k.severity(b)), cmp.Compare(k.repairRank(a), k.repairRank(b)),
				cmp.Compare(k.restartChance(a), k.restartChance(b)), cmp.Compare(b.ID, a.ID))
		})
	}
	return k
}

// repairRank is lower for a failed instance whose repair a pause, maintenance or kill switch
// blocks, so that it does not delay the repair of the others.
func (k *situation) repairRank(m *Member) int {
	if m.Health == forestall.HealthFailed && k.holdOn(m) != nil {
		return 0
	}
	return 1
}

// severity ranks active instances, worst first: failed, suspect (by score), not reporting, and
// healthy. Healthy ones are ranked by their score or their weight reduction, whichever is
// larger.
func (k *situation) severity(m *Member) int {
	fresh := k.scored(m)
	switch {
	case m.Health == forestall.HealthFailed && k.suspended(m): // it must not hide another failure
		return 3500
	case m.Health == forestall.HealthFailed:
		return 4000
	case fresh && k.suspect(m, k.pol.PreProvision):
		return 2000 + m.Score.Permille
	case !fresh:
		return 1500
	}
	return max(m.Score.Permille, k.weightReduction(m))
}

// restartChance ranks failed instances, so that an unrecoverable one does not hide one that a
// restart would fix. Among those that crashed on a working host, the least recently restarted
// ranks highest.
func (k *situation) restartChance(m *Member) int {
	if m.Health != forestall.HealthFailed || !k.exited(m) || !k.reporting(m) || k.can.Unmanaged {
		return math.MinInt
	}
	return int(min(k.in.Now.Sub(m.RestartedAt), time.Hour) / time.Second)
}

// slowStartPeriod is how long a weight reduction may be caused by a router's slow start
// (routing/balance), including the delay until the leader learns that it has ended.
const slowStartPeriod = 15 * time.Second

// weightReduction returns by how much routers have reduced the weight of m for poor
// performance, in permille.
func (k *situation) weightReduction(m *Member) int {
	if !k.observed(m) || k.in.Now.Sub(m.PhaseSince) < slowStartPeriod {
		return 0
	}
	return m.Seen.Avoided
}

// scored reports whether m has a fresh, valid score.
func (k *situation) scored(m *Member) bool {
	return m != nil && m.Score != nil && facts.Recent(m.Score.At, k.in.Now) && validScore(*m.Score)
}

func validScore(s Score) bool {
	return s.Permille >= 0 && s.Permille <= 1000 && !slices.ContainsFunc(s.Recent, func(p int) bool { return p < 0 || p > 1000 })
}

// countAtOrAbove counts how many of the last m scores are at percent or above.
func countAtOrAbove(s *Score, percent, m int) int {
	if s == nil || !validScore(*s) {
		return 0
	}
	n := 0
	for _, p := range s.Recent[:min(m, len(s.Recent))] {
		if p >= percent*10 {
			n++
		}
	}
	return n
}

// suspect reports whether k of the last m scores, including the newest, are at percent or
// above. Requiring the newest ignores a peak that has passed. It checks neither the score's
// freshness nor its cause.
func (k *situation) suspect(m *Member, percent int) bool {
	return m != nil && sustainedAbove(m.Score, percent, k.pol.Suspicion)
}

func sustainedAbove(s *Score, percent int, of forestall.Suspicion) bool {
	return countAtOrAbove(s, percent, of.M) >= of.K && countAtOrAbove(s, percent, 1) == 1
}

// stablyHealthy reports whether all active instances are healthy, have fresh scores, and have
// been below the clear threshold for the hold-down.
func (k *situation) stablyHealthy() bool {
	for _, m := range k.active {
		if m.Health != forestall.Healthy || !k.scored(m) || !belowClear(m.Score, k.pol) {
			return false
		}
	}
	return len(k.active) > 0
}

// healthyThroughout reports whether all active instances are healthy and none of their
// retained scores reached the clear threshold. For a new instance this is known sooner than
// stablyHealthy, so that further instances can be added without waiting for the hold-down.
func (k *situation) healthyThroughout() bool {
	return len(k.active) > 0 && !slices.ContainsFunc(k.active, func(m *Member) bool {
		return m.Health != forestall.Healthy || !k.scored(m) || len(m.Score.Recent) < k.pol.Suspicion.M || countAtOrAbove(m.Score, k.pol.Clear, len(m.Score.Recent)) > 0
	})
}

// belowClear reports whether the score has been below policy.clear for the hold-down. It
// requires at least m seconds of scores, and as much of the hold-down as fits in Score.Recent.
func belowClear(s *Score, pol forestall.Policy) bool {
	n := min(max(pol.Suspicion.M, int(pol.HoldDown.D()/time.Second)), 32)
	return len(s.Recent) >= n && countAtOrAbove(s, pol.Clear, n) == 0 && s.At.Sub(s.ElevatedAt) >= pol.HoldDown.D()
}

func (k *situation) failed() bool {
	return k.source != nil && k.source.Health == forestall.HealthFailed
}

// moveDue reports whether the score calls for a move and a standby exists.
func (k *situation) moveDue() bool { return k.suspect(k.source, k.pol.Activate) && len(k.standby) > 0 }

// atRisk reports whether the score has reached the preprovision threshold or triggers a
// standby rule.
func (k *situation) atRisk() bool {
	return k.suspect(k.source, k.pol.PreProvision) || k.triggeredRules() != nil
}

// cause returns the cause class of the source's risk, or "" if it is unknown.
func (k *situation) cause() forestall.CauseClass {
	if k.source == nil || k.source.Score == nil {
		return ""
	}
	return k.source.Score.Cause
}

func (k *situation) environment(id forestall.EnvironmentID) *EnvironmentInfo {
	for i := range k.in.Places {
		if k.in.Places[i].Environment.ID == id {
			return &k.in.Places[i]
		}
	}
	return nil
}

func (k *situation) node(m *Member) NodeInfo {
	if p := k.environment(m.Environment); p != nil {
		if i, found := slices.BinarySearchFunc(p.Nodes, m.Node, func(n NodeInfo, id forestall.NodeID) int { return cmp.Compare(n.ID, id) }); found {
			return p.Nodes[i]
		}
		if i := slices.IndexFunc(p.Nodes, func(n NodeInfo) bool { return n.ID == m.Node }); i >= 0 { // a caller of Decide need not sort the nodes
			return p.Nodes[i]
		}
	}
	return NodeInfo{}
}

func (k *situation) attempt(kind forestall.OperationKind) Attempt {
	for _, a := range k.in.Attempts {
		if a.Kind == kind {
			return a
		}
	}
	return Attempt{Kind: kind}
}

// standbyCount counts the promotable standbys that are ready, being provisioned or expected to
// recover.
func (k *situation) standbyCount() int {
	coming := slices.DeleteFunc(slices.Concat(k.provisioning, k.returning()), func(m *Member) bool { return m.Standby.NoPromotion })
	return len(k.standby) + len(coming)
}

// floor returns the number of promotable standbys to keep regardless of the score. It is the
// largest of what the permanent rules ask for, the standbys at home that await a failback, and
// the number of synchronous standbys.
func (k *situation) floor() int {
	n := 0
	for _, r := range k.in.Spec.Standbys {
		if r.When.Always && k.matchesKind(r) {
			n = max(n, r.Count)
		}
	}
	if k.countsPerSite() {
		n = k.allSiteFloors()
	}
	if k.copies != nil { // one of them is the primary
		n = len(slices.DeleteFunc(slices.Clone(k.copies), func(c declaredCopy) bool { return c.Options().NoPromotion })) - 1
	}
	if k.awayFromHome() && k.autoFailback() {
		n = max(n, len(k.standbysIn(k.in.Spec.Home)))
	}
	return max(n, k.can.Sync.Standbys)
}

func (k *situation) matchesKind(r forestall.StandbyRule) bool {
	return r.When.Kind == "" || r.When.Kind == k.in.Spec.Kind
}

// standbysIn returns the standbys in one environment.
func (k *situation) standbysIn(env forestall.EnvironmentID) []*Member {
	var out []*Member
	for _, m := range k.standby {
		if home := env == k.in.Spec.Home; home && k.atHome(m) || !home && m.Environment == env {
			out = append(out, m)
		}
	}
	return out
}

// awayFromHome reports whether a move has left an active instance outside the home
// environment.
func (k *situation) awayFromHome() bool {
	return !k.in.Status.MovedAt.IsZero() && slices.ContainsFunc(k.active, func(m *Member) bool { return !k.atHome(m) })
}

// autoFailback reports whether the group fails back without an operator.
func (k *situation) autoFailback() bool {
	return k.pol.Failback.Mode == "auto" || k.pol.Failback.Mode == "scheduled"
}

// threshold returns the score, in percent, that triggers a standby rule.
func (k *situation) threshold(r forestall.StandbyRule) int {
	return cmp.Or(r.When.Score, k.pol.PreProvision)
}

// triggeredRules returns the standby rules that the score triggers and that lack standbys, in
// spec order.
func (k *situation) triggeredRules() []forestall.StandbyRule {
	return k.unmetRules(func(r forestall.StandbyRule) bool {
		return !r.When.Always && k.suspect(k.source, k.threshold(r))
	})
}

// unmetRules returns the standby rules that apply and lack standbys.
func (k *situation) unmetRules(applies func(forestall.StandbyRule) bool) []forestall.StandbyRule {
	var out []forestall.StandbyRule
	for _, r := range k.in.Spec.Standbys {
		if k.matchesKind(r) && applies(r) && k.needsStandby(r) {
			out = append(out, r)
		}
	}
	return out
}

// benefitAndCost returns the expected saving and the cost of a proposal. Only predictive
// proposals have a benefit; repairs after a failure do not need one.
func (k *situation) benefitAndCost(p proposal) (benefit, price forestall.Money) {
	if p.place != nil {
		price = cost.Keep(p.place.hourly, k.pol.MinKeep.D())
	}
	if p.kind == forestall.Switchover || p.kind == forestall.Migrate {
		price = k.pol.Benefit.MoveCost
	}
	if s := k.source; p.predictive && s.Score != nil && validScore(*s.Score) {
		benefit = cost.Expected(s.Score.Permille, k.pol.Benefit.OutageCost, int(math.Round(k.pol.Benefit.Efficacy*1000)))
	}
	return benefit, price
}

// autonomy returns the autonomy level that applies to p.
func (k *situation) autonomy(p proposal) forestall.Autonomy {
	if k.in.Asked != nil {
		return forestall.Auto
	}
	if p.kind == forestall.RollingRestart { // the planner uses it only to apply a spec
		p.kind = forestall.Rollout
	}
	a := k.pol.Autonomy
	special, ok := k.pol.AutonomyFor[p.kind]
	switch {
	case ok && special != "":
		a = special
	case p.kind == forestall.Drill && a == forestall.Approve: // a drill changes nothing that needs an operator's review
		return forestall.Auto
	}
	if p.consented && a != forestall.Observe || k.onlyMonitors(p) {
		return forestall.Auto
	}
	return k.unitAutonomy(p, a)
}

// describeScore describes the source's score relative to a threshold.
func (k *situation) describeScore(name string, percent int) string {
	s := k.source.Score
	if s == nil {
		return fmt.Sprintf("no reports about %s yet", k.source.ID)
	}
	m := k.pol.Suspicion.M
	n := countAtOrAbove(s, percent, m)
	w := fmt.Sprintf("score %s, at or above the %s threshold %d in %d of the last %d s", pct(s.Permille), name, percent, n, m)
	if !sustainedAbove(s, percent, k.pol.Suspicion) {
		w = fmt.Sprintf("score %s; the %s threshold %d was reached in %d of the last %d s", pct(s.Permille), name, percent, n, m)
	}
	if s.Why != "" {
		w += ": " + s.Why
	}
	return w
}

// rank orders autonomy, from least to most.
func rank(a forestall.Autonomy) int {
	return slices.Index([]forestall.Autonomy{forestall.Observe, forestall.Recommend, forestall.Approve, forestall.Auto}, a)
}

func lowestAutonomy(a, b forestall.Autonomy) forestall.Autonomy {
	if rank(b) < rank(a) {
		return b
	}
	return a
}
