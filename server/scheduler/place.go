package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// placement is the location of a new resource. If node is empty, no node fits, and checks
// explains why.
type placement struct {
	id     forestall.ResourceID // of a listed member; empty for a new resource
	env    forestall.EnvironmentID
	node   forestall.NodeID
	tier   forestall.Tier
	size   string // of the host, if a provider creates it
	hourly forestall.Money
	late   bool   // the standby would be ready only after the predicted failure
	why    string // explains a deviation from the standby rule
	risky  bool   // the node has a high score
	checks []forestall.Guard

	avoided forestall.NodeID // an eligible node that was not chosen because of its score
}

// placeBy returns the placement of the first standby rule that fits. If none fits, it returns
// that of the first rule, with its failing guards. If a rule names the source's own failure
// domain, the home environment is tried instead, and then the other rules' environments. rules
// must not be empty.
func (k *situation) placeBy(rules []forestall.StandbyRule, forecast bool) *placement {
	type option struct {
		rule forestall.StandbyRule
		env  forestall.EnvironmentID
	}
	var options, further []option
	for _, r := range rules {
		switch home := k.in.Spec.Home; {
		case !k.inSourceDomain(r.Environment):
			options = append(options, option{r, r.Environment})
			continue
		case k.inSourceDomain(home):
			options = append(options, option{r, r.Environment})
		default:
			options = append(options, option{r, home})
		}
		for _, other := range k.in.Spec.Standbys {
			if !k.inSourceDomain(other.Environment) && k.ruleSite(other) == k.ruleSite(r) {
				further = append(further, option{r, other.Environment})
			}
		}
	}
	var first, slow, risky *placement
	for _, o := range append(options, further...) {
		p := k.placeIn(o.env, o.rule.Tier)
		p.checks = append(p.checks, k.otherDomain(o.env), k.spend(p.hourly))
		p.checks = append(p.checks, k.environmentSpend(p)...)
		if forecast {
			p.checks = append(p.checks, k.inTime(p))
			if g, series := k.remedyGuard(p.node, nil); series != "" {
				p.checks = append(p.checks, g)
			}
		}
		if o.env != o.rule.Environment {
			p.why = fmt.Sprintf("the standby rule for %s uses %s instead while the group is active in %s", o.rule.Environment, o.env, k.source.Environment)
		}
		e := k.environment(o.env)
		if p.feasible() {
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
	return k.can.HoldsData && slices.ContainsFunc(slices.Concat(k.standby, k.unpromotable, k.provisioning), func(m *Member) bool { return m.Node == n })
}

// placeHome returns a placement in the group's home environment. Standby rules do not apply to
// active instances.
func (k *situation) placeHome() *placement { return k.placeIn(k.in.Spec.Home, forestall.Hot) }

// feasible reports whether the placement has a node, or only waits for a provider to create one.
func (p *placement) feasible() bool {
	return !slices.ContainsFunc(p.checks, func(g forestall.Guard) bool { return !g.OK && g.Name != guardHostReady })
}

// placeIn selects a node in env on which the group may become active. While commits wait for a
// standby, the node must also be eligible for a synchronous one.
func (k *situation) placeIn(env forestall.EnvironmentID, tier forestall.Tier) *placement {
	if !k.in.Spec.UsesTopologyOptions() {
		return k.placeAmong(env, tier, func(forestall.Node) bool { return true })
	}
	blocked := k.commitsBlocked()
	return k.placeAmong(env, tier, func(n forestall.Node) bool {
		options := k.in.Spec.RuleFor(n).Options()
		return k.in.Spec.Selects(n) && !options.NoPromotion && !(blocked && options.NoSync)
	})
}

// placeAmong chooses the bestNode among the selected ones in env.
func (k *situation) placeAmong(env forestall.EnvironmentID, tier forestall.Tier, selected func(forestall.Node) bool) *placement {
	tier = k.allowedTier(tier)
	p := &placement{env: env, tier: tier}
	e := k.environment(env)
	if e == nil {
		p.checks = append(p.checks, guard("destination-capacity", false, "no such environment", string(env), "create the environment "+string(env)))
		return p
	}
	sizes := k.sizes(e)
	slots := e.Omitted.Slots
	only, there := k.adoptionNode(), false
	for _, n := range e.Nodes {
		slots, there = slots+n.Slots, there || n.ID == only
	}
	memory := memoryFilter{need: k.newVMMemory()}
	fit := k.eligibleNodes(e, func(n NodeInfo) bool {
		return (only == "" || n.ID == only) && selected(n.in(env)) && suits(n, sizes) && memory.admits(n)
	})
	anyHost := selected(forestall.Node{Environment: env}) // a provider's new host has no labels
	if len(fit) == 0 && len(sizes) > 0 && only == "" && anyHost {
		return k.awaitHost(p, e, sizes)
	}
	if len(fit) > 0 {
		best := k.bestNode(fit)
		p.node, p.size = best.ID, best.Size
		p.noteRisk(fit)
	}
	p.hourly = k.hourly(env, tier, p.size)
	if only != "" {
		p.checks = append(p.checks, guard("adoption", there, fmt.Sprintf("the server to adopt runs on %s", only), "a node in "+string(env), "join that node's agent to "+string(env)+", or set home to the node's environment"))
	}
	criteria := "connected"
	if !anyHost {
		criteria = "selected by the spec, connected"
	}
	p.checks = append(p.checks,
		slotLimit(e, cmp.Or(e.Capacity, slots)),
		memory.explain(guard("destination-capacity", len(fit) > 0, fmt.Sprintf("%s nodes in %s are eligible (%s, not paused, with a free slot, and hosting no other copy of the data)", e.eligible(len(fit)), env, criteria), "at least 1", "add a node or a slot in "+string(env)), ""),
	)
	return p
}

// eligibleNodes returns the nodes of e that suit the caller and can take a new resource of the group.
// A pause or maintenance restricts automation, so an operator gets those nodes if there is no other.
func (k *situation) eligibleNodes(e *EnvironmentInfo, suitable func(NodeInfo) bool) []NodeInfo {
	var held []NodeInfo
	fit := make([]NodeInfo, 0, len(e.Nodes))
	for _, n := range e.Nodes {
		switch {
		case !n.canHost(), n.Late, k.excludedAsSourceNode(n.ID), k.occupied(n.ID), k.hasCopy(n.ID), !suitable(n):
		case k.holdOnNode(e.ID, n.ID) != nil:
			held = append(held, n)
		default:
			fit = append(fit, n)
		}
	}
	if len(fit) == 0 && k.in.Asked != nil {
		return held
	}
	return fit
}

// bestNode chooses the node for a new resource. In order of priority, it prefers a node without two
// recent failed attempts (its disk may be full), a passed takeover check, more disk space if the source's
// disk is filling, a lower node score, fewer of the group's resources, fewer failed attempts, tighter
// packing of a provider's hosts, more free memory for a VM, less load, and a lower ID.
func (k *situation) bestNode(eligible []NodeInfo) (best NodeInfo) {
	var lowest [8]int
	for i, n := range eligible {
		failures := k.failuresOn(forestall.PreProvision, n.ID)
		rank := [...]int{
			max(1, failures), k.takeoverRank(forestall.PreProvision, n.ID, ""), k.lacksRoom(n), n.Risk,
			k.resourcesOn(n.ID) + k.conflictsOn(n.ID), failures, packing(n), k.memoryRank(n),
		}
		if i == 0 || cmp.Or(slices.Compare(rank[:], lowest[:]), n.Used*best.Slots-best.Used*n.Slots, cmp.Compare(n.ID, best.ID)) < 0 {
			best, lowest = n, rank
		}
	}
	return best
}

// failuresOn counts the recent failed operations of one kind that placed a resource on node.
func (k *situation) failuresOn(kind forestall.OperationKind, node forestall.NodeID) (n int) {
	for _, failed := range k.attempt(kind).Nodes {
		n += count(failed == node)
	}
	return n
}

// excludedAsSourceNode reports whether n is the source's node and must not be used, because a
// resource there would fail with the source.
func (k *situation) excludedAsSourceNode(n forestall.NodeID) bool {
	return k.source != nil && k.source.Node == n && (!k.multiWriter() || k.failed() && k.in.Asked == nil)
}

// adoptionNode returns the node of the existing server that a new group adopts. The group must
// start there, because its data is there. It returns "" if any node will do or the group
// already has an active instance.
func (k *situation) adoptionNode() forestall.NodeID {
	if adopt := k.can.Adopt; adopt != nil && k.source == nil {
		return adopt.Node
	}
	return ""
}

// resourcesOn counts the group's resources on a node.
func (k *situation) resourcesOn(n forestall.NodeID) int {
	c := 0
	for _, m := range k.in.Members {
		if m.Node == n {
			c++
		}
	}
	return c
}

// inSourceDomain reports whether env is known to share the source's failure domain.
func (k *situation) inSourceDomain(env forestall.EnvironmentID) bool {
	if k.source == nil {
		return false
	}
	dst, src := k.environment(env), k.environment(k.source.Environment)
	if dst == nil || src == nil {
		return false
	}
	a, b := failureDomain(*src), failureDomain(*dst)
	n := min(len(a), len(b))
	return slices.Equal(a[:n], b[:n])
}

// otherDomain requires a standby outside the source's failure domain, so that the two do not
// fail together.
func (k *situation) otherDomain(env forestall.EnvironmentID) forestall.Guard {
	if k.source == nil {
		return guard("failure-domain", true, "the group has no active instance", "", "")
	}
	dst, src := k.environment(env), k.environment(k.source.Environment)
	if dst == nil || src == nil {
		return guard("failure-domain", false, "not known", "a different failure domain from the source", "create the environment "+string(env))
	}
	return guard("failure-domain", !k.inSourceDomain(env), strings.Join(failureDomain(*dst), "/"), "outside "+strings.Join(failureDomain(*src), "/"), "use an environment in another failure domain in the standby rule")
}

// failureDomain returns an environment's failure domain path, largest unit first. The default
// is the environment's ID.
func failureDomain(p EnvironmentInfo) []string {
	if len(p.FailureDomain) == 0 {
		return []string{string(p.Environment.ID)}
	}
	return p.FailureDomain
}

// spend checks the hourly cost of all standbys, including the new one, against
// policy.spend_limit.
func (k *situation) spend(hourly forestall.Money) forestall.Guard {
	total := hourly
	for _, m := range slices.Concat(k.standby, k.unpromotable, k.provisioning, k.unready, k.failedStandbys) {
		total += k.hourly(m.Environment, m.Tier, k.node(m).Size)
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
	if p := k.environment(env); p != nil {
		e = p.Environment
	}
	return k.in.Spec.StandbyPrice(e, tier, size)
}

// inTime compares the provisioning time with the forecast. A standby that would miss the
// forecast's lower bound is still worth provisioning if it is ready before the median, and is
// upgraded to the hot tier if necessary. Otherwise only a reactive failover remains.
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
	if hot := k.in.Activation[forestall.Hot].D(); took > left(s.MedianMS) && hot > 0 && hot < took && !k.in.Status.Worker {
		p.tier, took = forestall.Hot, hot
	}
	p.late = took > left(s.MedianMS)
	value := fmt.Sprintf("a %s standby takes %s to provision", p.tier, took)
	if s.LowerMS > 0 && took > left(s.LowerMS) {
		value += fmt.Sprintf(", but the failure may occur in %s", left(s.LowerMS))
	}
	return guard("in-time", !p.late, value, "less than the median time to failure, "+left(s.MedianMS).String(), keep)
}

// destinationScore returns the score of a standby in permille. One that does not run has
// the score of its node.
func (k *situation) destinationScore(m *Member) (permille int, known bool) {
	switch {
	case k.scored(m):
		return m.Score.Permille, true
	case m != nil && stoppedStandby(&m.Resource) && k.observed(m) && m.Seen.Ready:
		return 10 * k.node(m).Risk, true
	}
	return 0, false
}

// holdOn returns the first pause, maintenance or kill switch that applies to the group, its
// home environment or any of ms.
func (k *situation) holdOn(ms ...*Member) *forestall.Hold {
	for i, h := range k.in.Holds {
		for _, m := range ms {
			if m != nil && (holdCovers(h, m.Environment, m.Node) || h.Scope == forestall.ScopeResource && h.Name == string(m.ID)) {
				return &k.in.Holds[i]
			}
		}
		if h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeGroup || h.Scope == forestall.ScopeEnvironment && h.Name == string(k.in.Spec.Home) {
			return &k.in.Holds[i]
		}
	}
	return nil
}

// holdOnNode returns the first pause, maintenance or kill switch that applies to a node or its
// environment.
func (k *situation) holdOnNode(env forestall.EnvironmentID, node forestall.NodeID) *forestall.Hold {
	for i, h := range k.in.Holds {
		if holdCovers(h, env, node) {
			return &k.in.Holds[i]
		}
	}
	return nil
}

func holdCovers(h forestall.Hold, env forestall.EnvironmentID, node forestall.NodeID) bool {
	return h.Scope == forestall.ScopeEnvironment && h.Name == string(env) || h.Scope == forestall.ScopeNode && h.Name == string(node)
}

// guards returns the checks of p, which may be nil.
func (p *placement) guards() []forestall.Guard {
	if p == nil {
		return nil
	}
	return p.checks
}
