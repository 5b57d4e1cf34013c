package scheduler

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/cost"
)

// Limits on evidence.
const (
	evidenceTTL = 5 * time.Second
	futureSkew  = 2 * time.Second // a clock further ahead than this says nothing
)

// situation is a Snapshot sorted by what the cases ask about.
type situation struct {
	in      Snapshot
	pol     forestall.Policy
	carry   []*Member // do the work
	standby []*Member // proven, and not failed
	broken  []*Member // standbys that failed
	lost    []*Member // in provisioning with no operation at it: readiness ran out (T3), or a saga gave up
	coming  []*Member // being provisioned
	quar    []*Member // kept after a move
	source  *Member   // the carrier most in trouble; nil without carriers
	demand  Demand    // set by choose
}

func look(in Snapshot) *situation {
	k := &situation{in: in, pol: in.Spec.Policy}
	for i := range in.Members {
		m := &in.Members[i]
		switch {
		case m.IsActive():
			k.carry = append(k.carry, m)
		case m.Phase == forestall.Quarantine:
			k.quar = append(k.quar, m)
		case m.Phase == forestall.Provisioning && m.Claim == "":
			k.lost = append(k.lost, m)
		case m.Phase == forestall.Provisioning:
			k.coming = append(k.coming, m)
		case m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && (m.Health == forestall.HealthFailed || k.absent(m)):
			k.broken = append(k.broken, m)
		case m.Role == forestall.RoleStandby && m.Phase == forestall.Steady:
			k.standby = append(k.standby, m)
		}
	}
	if len(k.carry) > 0 {
		k.source = slices.MaxFunc(k.carry, func(a, b *Member) int {
			return cmp.Or(cmp.Compare(k.trouble(a), k.trouble(b)), cmp.Compare(k.restartChance(a), k.restartChance(b)), cmp.Compare(b.Resource.ID, a.Resource.ID))
		})
	}
	return k
}

// trouble orders carriers: failed, then suspect by score, then silent, then
// well by score or by what routers keep from them, whichever is worse.
func (k *situation) trouble(m *Member) int {
	fresh := k.scored(m)
	switch {
	case m.Health == forestall.HealthFailed && k.pauseOf(m) == forestall.PausedOnRequest: // it must not hide another failure
		return 3500
	case m.Health == forestall.HealthFailed:
		return 4000
	case fresh && k.suspect(m, k.pol.PreProvision):
		return 2000 + m.Score.Permille
	case !fresh:
		return 1500
	}
	return max(m.Score.Permille, k.avoided(m))
}

// restartChance orders failed instances, so that one that cannot recover does not hide one
// that a restart would fix. Those that have crashed on a working host take turns.
func (k *situation) restartChance(m *Member) int {
	if m.Health != forestall.HealthFailed || !k.gone(m) || !k.reporting(m) || k.in.Spec.Capabilities().Unmanaged {
		return math.MinInt
	}
	return int(min(k.in.Now.Sub(m.RestartedAt), time.Hour) / time.Second)
}

// newFor is for how long a router may keep something from an endpoint only because that
// is new (routing/balance), until the leader has heard that it does not any more.
const newFor = 15 * time.Second

// avoided is what routers keep from m for what it does, permille of its weight.
func (k *situation) avoided(m *Member) int {
	if !k.seen(m) || k.in.Now.Sub(m.PhaseSince) < newFor {
		return 0
	}
	return m.Seen.Avoided
}

// recent reports whether evidence of time at may be used now: not run out, and
// not from the future.
func recent(at, now time.Time) bool {
	return !at.IsZero() && now.Sub(at) <= evidenceTTL && at.Sub(now) <= futureSkew
}

// scored reports whether m has a fresh score that makes sense.
func (k *situation) scored(m *Member) bool {
	return m != nil && m.Score != nil && recent(m.Score.At, k.in.Now) && sane(*m.Score)
}

// seen reports whether m's own agent or a probe spoke of it just now.
func (k *situation) seen(m *Member) bool { return m.Seen != nil && recent(m.Seen.At, k.in.Now) }

func sane(s Score) bool {
	return s.Permille >= 0 && s.Permille <= 1000 && !slices.ContainsFunc(s.Recent, func(p int) bool { return p < 0 || p > 1000 })
}

// hits counts how many of the last m scores are at percent or above.
func hits(s *Score, percent, m int) int {
	if s == nil || !sane(*s) {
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

// suspect reports k of the last m at percent or above, the newest among them:
// what has passed already is not acted on. Whether the score is fresh, and whose
// fault it is, are other questions.
func (k *situation) suspect(m *Member, percent int) bool {
	return m != nil && over(m.Score, percent, k.pol.Suspicion)
}

func over(s *Score, percent int, of forestall.Suspicion) bool {
	return hits(s, percent, of.M) >= of.K && hits(s, percent, 1) == 1
}

// calm reports that all carriers are well: healthy, fresh, and below clear for
// the hold-down.
func (k *situation) calm() bool {
	for _, m := range k.carry {
		if m.Health != forestall.Healthy || !k.scored(m) || !below(m.Score, k.pol) {
			return false
		}
	}
	return len(k.carry) > 0
}

// quiet reports that all carriers are well, and none was otherwise since its scores are
// kept. Of one that has just begun to serve that is known sooner than that it is calm,
// and soon enough to have another beside it.
func (k *situation) quiet() bool {
	return len(k.carry) > 0 && !slices.ContainsFunc(k.carry, func(m *Member) bool {
		return m.Health != forestall.Healthy || !k.scored(m) || len(m.Score.Recent) < k.pol.Suspicion.M || hits(m.Score, k.pol.Clear, len(m.Score.Recent)) > 0
	})
}

// below reports whether the score has been below clear for the hold-down. That needs scores
// for at least m seconds, and for as much of the hold-down as Recent can hold.
func below(s *Score, pol forestall.Policy) bool {
	n := min(max(pol.Suspicion.M, int(pol.HoldDown.D()/time.Second)), 32)
	return len(s.Recent) >= n && hits(s, pol.Clear, n) == 0 && s.At.Sub(s.ElevatedAt) >= pol.HoldDown.D()
}

func (k *situation) failed() bool {
	return k.source != nil && k.source.Health == forestall.HealthFailed
}

// urgent: the score calls for a move, and there is somewhere to go.
func (k *situation) urgent() bool { return k.suspect(k.source, k.pol.Activate) && len(k.standby) > 0 }

// risky: the score calls for something.
func (k *situation) risky() bool { return k.suspect(k.source, k.pol.PreProvision) || k.wanted() != nil }

// cause is what carries the source's risk; empty: nobody says.
func (k *situation) cause() forestall.CauseClass {
	if k.source == nil || k.source.Score == nil {
		return ""
	}
	return k.source.Score.Cause
}

// gone: the resource's own agent sees, now, that its whole process set is gone.
func (k *situation) gone(m *Member) bool { return k.seen(m) && m.Seen.Running == "no" }

// readOnly: it should write, runs, and does not, as when somebody started it by other
// means than ours, which makes nobody a writer.
func (k *situation) readOnly(m *Member) bool {
	return m.Role == forestall.RoleWriter && k.seen(m) && m.Seen.ReadOnly
}

func (k *situation) place(id forestall.EnvironmentID) *EnvironmentInfo {
	for i := range k.in.Places {
		if k.in.Places[i].Environment.ID == id {
			return &k.in.Places[i]
		}
	}
	return nil
}

func (k *situation) site(m *Member) NodeInfo {
	if p := k.place(m.Environment); p != nil {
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

// have counts the standbys that are ready, being provisioned or expected to recover.
func (k *situation) have() int {
	n := len(k.standby) + len(k.coming)
	for _, m := range slices.Concat(k.lost, k.broken) {
		if k.recovering(m) {
			n++
		}
	}
	return n
}

// floor is how many standbys are kept whatever the score: the largest floor of
// the rules, those at home that wait for the way back, and at least as many as
// each commit must wait for.
func (k *situation) floor() int {
	n := 0
	for _, r := range k.in.Spec.Standbys {
		if r.When.Always && k.kind(r) {
			n = max(n, r.Count)
		}
	}
	if k.countsPerSite() {
		n = k.allSiteFloors()
	}
	if k.away() && k.returns() {
		n = max(n, len(k.at(k.in.Spec.Home)))
	}
	return max(n, k.in.Spec.Capabilities().Sync.Standbys)
}

func (k *situation) kind(r forestall.StandbyRule) bool {
	return r.When.Kind == "" || r.When.Kind == k.in.Spec.Kind
}

// at is the standbys in one environment.
func (k *situation) at(env forestall.EnvironmentID) []*Member {
	var out []*Member
	for _, m := range k.standby {
		if home := env == k.in.Spec.Home; home && k.atHome(m) || !home && m.Environment == env {
			out = append(out, m)
		}
	}
	return out
}

// away: something carries the work elsewhere than at home, after a move.
func (k *situation) away() bool {
	return !k.in.Status.MovedAt.IsZero() && slices.ContainsFunc(k.carry, func(m *Member) bool { return !k.atHome(m) })
}

// returns: the way home needs no person.
func (k *situation) returns() bool {
	return k.pol.Failback.Mode == "auto" || k.pol.Failback.Mode == "scheduled"
}

// threshold is the score from which a rule wants its standbys, in percent.
func (k *situation) threshold(r forestall.StandbyRule) int {
	return cmp.Or(r.When.Score, k.pol.PreProvision)
}

// wanted are the rules that the score triggers and that want more standbys than
// there are, in the spec's order.
func (k *situation) wanted() []forestall.StandbyRule {
	return k.unmet(func(r forestall.StandbyRule) bool {
		return !r.When.Always && k.suspect(k.source, k.threshold(r))
	})
}

// unmet are the rules that apply and want more standbys than there are.
func (k *situation) unmet(applies func(forestall.StandbyRule) bool) []forestall.StandbyRule {
	var out []forestall.StandbyRule
	for _, r := range k.in.Spec.Standbys {
		if k.kind(r) && applies(r) && k.needsStandby(r) {
			out = append(out, r)
		}
	}
	return out
}

// weigh is what a proposal is expected to save and to cost. Repairs of what has
// failed already are not weighed.
func (k *situation) weigh(p proposal) (benefit, price forestall.Money) {
	if p.place != nil {
		price = cost.Keep(p.place.hourly, k.pol.MinKeep.D())
	}
	if p.kind == forestall.Switchover || p.kind == forestall.Migrate {
		price = k.pol.Benefit.MoveCost
	}
	if s := k.source; p.predictive && s.Score != nil && sane(*s.Score) {
		benefit = cost.Expected(s.Score.Permille, k.pol.Benefit.OutageCost, int(math.Round(k.pol.Benefit.Efficacy*1000)))
	}
	return benefit, price
}

// autonomy is how far the planner may go with p.
func (k *situation) autonomy(p proposal) forestall.Autonomy {
	if k.in.Asked != nil {
		return forestall.Auto
	}
	a := k.pol.Autonomy
	special, ok := k.pol.AutonomyFor[p.kind]
	switch {
	case ok && special != "":
		a = special
	case p.kind == forestall.Drill && a == forestall.Approve: // it changes nothing that a person should see first
		return forestall.Auto
	}
	if p.consented && a != forestall.Observe || k.onlyWatches(p) {
		return forestall.Auto
	}
	return k.agreed(p, a)
}

// score says the source's score against a threshold, in words.
func (k *situation) score(name string, percent int) string {
	s := k.source.Score
	if s == nil {
		return fmt.Sprintf("no reports about %s yet", k.source.Resource.ID)
	}
	m := k.pol.Suspicion.M
	n := hits(s, percent, m)
	w := fmt.Sprintf("score %s, at or above the %s threshold %d in %d of the last %d s", pct(s.Permille), name, percent, n, m)
	if !over(s, percent, k.pol.Suspicion) {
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
