package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// placement is where a new resource would go. Empty node: nowhere, and checks
// say why.
type placement struct {
	id     forestall.ResourceID // of a listed member; empty for a new resource
	env    forestall.EnvironmentID
	node   forestall.NodeID
	tier   forestall.Tier
	size   string // of the host, if a provider creates it
	hourly forestall.Money
	late   bool   // it would be ready only after the failure
	why    string // it is not where the rule says
	risky  bool   // the node has a high score
	checks []forestall.Guard
}

// placeBy is the placement of the first rule that fits; when none does, that of
// the first rule, with what stands in its way. A rule for the failure domain in
// which the work is now provides at home instead, and where home is unfit, for
// another rule's environment. Rules must not be empty.
func (k *situation) placeBy(rules []forestall.StandbyRule, forecast bool) *placement {
	type option struct {
		rule forestall.StandbyRule
		env  forestall.EnvironmentID
	}
	var options, further []option
	for _, r := range rules {
		switch home := k.in.Spec.Home; {
		case !k.shared(r.Environment):
			options = append(options, option{r, r.Environment})
			continue
		case k.shared(home):
			options = append(options, option{r, r.Environment})
		default:
			options = append(options, option{r, home})
		}
		for _, other := range k.in.Spec.Standbys {
			if !k.shared(other.Environment) && k.ruleSite(other) == k.ruleSite(r) {
				further = append(further, option{r, other.Environment})
			}
		}
	}
	var first, slow, risky *placement
	for _, o := range append(options, further...) {
		p := k.try(o.env, o.rule.Tier)
		p.checks = append(p.checks, k.otherDomain(o.env), k.spend(p.hourly))
		p.checks = append(p.checks, k.environmentSpend(p)...)
		if forecast {
			p.checks = append(p.checks, k.inTime(p))
			if g, series := k.cure(p.node, nil); series != "" {
				p.checks = append(p.checks, g)
			}
		}
		if o.env != o.rule.Environment {
			p.why = fmt.Sprintf("the standby rule for %s uses %s instead while the group is active in %s", o.rule.Environment, o.env, k.source.Environment)
		}
		e := k.place(o.env)
		if !slices.ContainsFunc(p.checks, func(g forestall.Guard) bool { return !g.OK && g.Name != guardHostReady }) {
			switch {
			case k.bootsTooSlowly(p, forecast):
				slow = cmp.Or(slow, p)
			case p.risky, e != nil && e.Storm:
				risky = cmp.Or(risky, p)
			default:
				return p
			}
		}
		if first == nil {
			first = p
		}
	}
	return cmp.Or(risky, slow, first)
}

// hasCopy reports whether a node already hosts a standby with the group's data. A second
// copy would fail with the first, and cannot use the same port.
func (k *situation) hasCopy(n forestall.NodeID) bool {
	return k.in.Spec.Capabilities().HoldsData && slices.ContainsFunc(slices.Concat(k.standby, k.coming), func(m *Member) bool { return m.Node == n })
}

// placeHome is a placement in the group's home: what carries the work belongs
// to no standby rule.
func (k *situation) placeHome() *placement { return k.try(k.in.Spec.Home, forestall.Hot) }

// try looks for the node in env on which not two attempts failed just now (its disk may
// be full), then that is least at risk, then that has fewest of the group's resources, then fewest failures, then is
// least loaded, then comes first by id.
func (k *situation) try(env forestall.EnvironmentID, tier forestall.Tier) *placement {
	p := &placement{env: env, tier: tier}
	e := k.place(env)
	if e == nil {
		p.checks = append(p.checks, guard("destination-capacity", false, "no such environment", string(env), "create the environment "+string(env)))
		return p
	}
	sizes := k.sizes(e)
	slots, limit := e.Omitted.Slots, e.Capacity
	var held []NodeInfo
	fit := make([]NodeInfo, 0, len(e.Nodes))
	only, there := k.runsOn(), false
	for _, n := range e.Nodes {
		slots += n.Slots
		there = there || n.ID == only
		switch {
		case only != "" && n.ID != only:
		case !n.Alive || !n.Connected || n.shuttingDown() || n.Late || n.Used >= n.Slots:
		case k.source != nil && k.source.Node == n.ID && (k.in.Spec.WriterPolicy != forestall.Multi || k.failed() && k.in.Asked == nil): // it would fail with the source
		case !suits(n, sizes):
		case k.occupied(n.ID), k.hasCopy(n.ID):
		case k.heldAt(e.Environment.ID, n.ID) != nil:
			held = append(held, n)
		default:
			fit = append(fit, n)
		}
	}
	if len(fit) == 0 && k.in.Asked != nil { // a hold keeps automation off, not people
		fit = held
	}
	if len(fit) == 0 && len(sizes) > 0 && only == "" {
		return k.awaitHost(p, e, sizes)
	}
	if limit == 0 {
		limit = slots
	}
	if len(fit) > 0 {
		failed := map[forestall.NodeID]int{}
		for _, n := range k.attempt(forestall.PreProvision).Nodes {
			failed[n]++
		}
		best := slices.MinFunc(fit, func(a, b NodeInfo) int {
			return cmp.Or(cmp.Compare(max(1, failed[a.ID]), max(1, failed[b.ID])), k.lacksRoom(a)-k.lacksRoom(b), cmp.Compare(a.Risk, b.Risk), cmp.Compare(k.mine(a.ID), k.mine(b.ID)), cmp.Compare(failed[a.ID], failed[b.ID]), cmp.Compare(packing(a), packing(b)), cmp.Compare(a.Used*b.Slots, b.Used*a.Slots), strings.Compare(string(a.ID), string(b.ID)))
		})
		p.node, p.size = best.ID, best.Size
		p.noteRisk(fit)
	}
	p.hourly = k.hourly(env, tier, p.size)
	if only != "" {
		p.checks = append(p.checks, guard("adoption", there, fmt.Sprintf("the server to adopt runs on %s", only), "a node in "+string(env), "join that node's agent to "+string(env)+", or set home to the node's environment"))
	}
	p.checks = append(p.checks,
		slotLimit(e, limit),
		guard("destination-capacity", len(fit) > 0, fmt.Sprintf("%s nodes in %s are eligible (connected, not paused, with a free slot, and hosting no other copy of the data)", e.eligible(len(fit)), env), "at least 1", "add a node or a slot in "+string(env)),
	)
	return p
}

// runsOn is the one node on which the group can begin, since its data is there: a
// server that is to be adopted. Empty: any, or the work has begun.
func (k *situation) runsOn() forestall.NodeID {
	if adopt := k.in.Spec.Capabilities().Adopt; adopt != nil && k.source == nil {
		return adopt.Node
	}
	return ""
}

// mine is how many of the group's resources a node has.
func (k *situation) mine(n forestall.NodeID) int {
	c := 0
	for _, m := range k.in.Members {
		if m.Node == n {
			c++
		}
	}
	return c
}

// shared: env is known to be of the failure domain in which the work is.
func (k *situation) shared(env forestall.EnvironmentID) bool {
	if k.source == nil {
		return false
	}
	dst, src := k.place(env), k.place(k.source.Environment)
	if dst == nil || src == nil {
		return false
	}
	a, b := path(*src), path(*dst)
	n := min(len(a), len(b))
	return slices.Equal(a[:n], b[:n])
}

// otherDomain: a standby that fails with its source is none.
func (k *situation) otherDomain(env forestall.EnvironmentID) forestall.Guard {
	if k.source == nil {
		return guard("failure-domain", true, "the group has no active instance", "", "")
	}
	dst, src := k.place(env), k.place(k.source.Environment)
	if dst == nil || src == nil {
		return guard("failure-domain", false, "not known", "a different failure domain from the source", "create the environment "+string(env))
	}
	return guard("failure-domain", !k.shared(env), strings.Join(path(*dst), "/"), "outside "+strings.Join(path(*src), "/"), "use an environment in another failure domain in the standby rule")
}

// path is a place's failure domain from large to small; itself when not given.
func path(p EnvironmentInfo) []string {
	if len(p.FailureDomain) == 0 {
		return []string{string(p.Environment.ID)}
	}
	return p.FailureDomain
}

// spend: what all standbys cost per hour, with the new one.
func (k *situation) spend(hourly forestall.Money) forestall.Guard {
	total := hourly
	for _, m := range slices.Concat(k.standby, k.coming, k.lost, k.broken) {
		total += k.hourly(m.Environment, m.Tier, k.site(m).Size)
	}
	limit := k.pol.SpendLimit
	if limit == 0 {
		return guard("spend", true, total.String()+" per hour", "none", "")
	}
	return guard("spend", total <= limit, total.String()+" per hour", limit.String(), "raise policy.spend_limit, or keep fewer standbys")
}

// hourly is the price of a standby in env.
func (k *situation) hourly(env forestall.EnvironmentID, tier forestall.Tier, size string) forestall.Money {
	e := forestall.Environment{ID: env}
	if p := k.place(env); p != nil {
		e = p.Environment
	}
	return k.in.Spec.StandbyPrice(e, tier, size)
}

// inTime compares the time to activate with the forecast. Past the lower bound
// it is late but worth trying up to the median, with a hot standby if that is
// what it takes; past that, only the reactive path is left.
func (k *situation) inTime(p *placement) forestall.Guard {
	const keep = "keep a permanent standby (standbys: when: {always: true}); a new one would not be ready before the predicted failure"
	s := k.source.Score
	left := func(ms int64) time.Duration {
		return max(0, time.Duration(ms)*time.Millisecond-k.in.Now.Sub(s.At))
	}
	took := k.in.Activation[p.tier].D()
	switch {
	case s == nil || s.MedianMS <= 0:
		return guard("in-time", true, "no forecast", "", "")
	case took <= 0:
		return guard("in-time", true, "not measured yet", left(s.LowerMS).String(), "")
	}
	if hot := k.in.Activation[forestall.Hot].D(); took > left(s.MedianMS) && hot > 0 && hot < took {
		p.tier, took = forestall.Hot, hot
	}
	p.late = took > left(s.MedianMS)
	value := fmt.Sprintf("a %s standby takes %s to provision", p.tier, took)
	if s.LowerMS > 0 && took > left(s.LowerMS) {
		value += fmt.Sprintf(", but the failure may occur in %s", left(s.LowerMS))
	}
	return guard("in-time", !p.late, value, "less than the median time to failure, "+left(s.MedianMS).String(), keep)
}

// best is the standby to move to by an operation of the given kind: the one with
// fewest vetoes, then of the release that runs, then the lowest score, then the first by id. Nil when there is
// none, in env if one is given.
func (k *situation) best(kind forestall.OperationKind, source *Member, env ...forestall.EnvironmentID) *Member {
	all, checks := k.standby, destination()
	if len(env) > 0 {
		all = k.at(env[0])
	}
	if kind == forestall.Failover || kind == forestall.Drill {
		checks = append(survivor(), minimum)
	}
	if k.joint(proposal{kind: kind}) {
		checks = append(checks, together)
	}
	vetoes := func(m *Member) (n int) {
		if g, series := k.cure(m.Node, m); kind == forestall.Switchover && series != "" && !g.OK {
			n++
		}
		for _, ask := range checks {
			if !ask(k, proposal{kind: kind, source: source, dest: m}).OK {
				n++
			}
		}
		if kind == forestall.Failover && !k.usable(m) {
			n += 2 * len(checks) // the other checks are only preferences
		}
		if kind == forestall.Failover && k.in.Status.Held.K > 0 && !slices.Contains(k.in.Status.Held.Members, m.Resource.ID) {
			n += len(checks)
		}
		return n
	}
	release := func(m *Member) int {
		if k.old(m) {
			return 1
		}
		return 0
	}
	if len(all) == 0 {
		return nil
	}
	return slices.MinFunc(all, func(a, b *Member) int {
		return cmp.Or(cmp.Compare(vetoes(a), vetoes(b)), k.distance(source, a)-k.distance(source, b), release(a)-release(b), k.site(a).Risk-k.site(b).Risk, cmp.Compare(k.scoreOf(a), k.scoreOf(b)), cmp.Compare(a.Resource.ID, b.Resource.ID))
	})
}

func (k *situation) scoreOf(m *Member) int {
	if score, known := k.destinationScore(m); known {
		return score
	}
	return 1001
}

// destinationScore returns the score of a standby in permille. One that does not run has
// the score of its node.
func (k *situation) destinationScore(m *Member) (permille int, known bool) {
	switch {
	case k.scored(m):
		return m.Score.Permille, true
	case m != nil && stoppedStandby(&m.Resource) && k.seen(m) && m.Seen.Ready:
		return 10 * k.site(m).Risk, true
	}
	return 0, false
}

// held is the first hold that reaches the group, its home or any of the members.
func (k *situation) held(ms ...*Member) *forestall.Hold {
	for i, h := range k.in.Holds {
		for _, m := range ms {
			if m != nil && (reaches(h, m.Environment, m.Node) || h.Scope == forestall.ScopeResource && h.Name == string(m.Resource.ID)) {
				return &k.in.Holds[i]
			}
		}
		if h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeGroup || h.Scope == forestall.ScopeEnvironment && h.Name == string(k.in.Spec.Home) {
			return &k.in.Holds[i]
		}
	}
	return nil
}

// heldAt is the first hold that reaches a node, whatever is on it.
func (k *situation) heldAt(env forestall.EnvironmentID, node forestall.NodeID) *forestall.Hold {
	for i, h := range k.in.Holds {
		if reaches(h, env, node) {
			return &k.in.Holds[i]
		}
	}
	return nil
}

func reaches(h forestall.Hold, env forestall.EnvironmentID, node forestall.NodeID) bool {
	return h.Scope == forestall.ScopeEnvironment && h.Name == string(env) || h.Scope == forestall.ScopeNode && h.Name == string(node)
}
