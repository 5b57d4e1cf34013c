package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ByRules returns the placement of the first standby rule that fits. If none fits, it returns
// that of the first rule, with its failing guards. If a rule names the source's own failure
// domain, the home environment is tried instead, and then the other rules' environments. rules
// must not be empty.
func ByRules(k *situation.Group, rules []forestall.StandbyRule, forecast bool) *situation.Placement {
	type option struct {
		rule forestall.StandbyRule
		env  forestall.EnvironmentID
	}
	var options, further []option
	for _, r := range rules {
		switch home := k.In.Spec.Home; {
		case !k.InSourceDomain(r.Environment):
			options = append(options, option{r, r.Environment})
			continue
		case k.InSourceDomain(home):
			options = append(options, option{r, r.Environment})
		default:
			options = append(options, option{r, home})
		}
		for _, other := range k.In.Spec.Standbys {
			if !k.InSourceDomain(other.Environment) && k.RuleSite(other) == k.RuleSite(r) {
				further = append(further, option{r, other.Environment})
			}
		}
	}
	var first, slow, risky *situation.Placement
	for _, o := range append(options, further...) {
		p := In(k, o.env, o.rule.Tier)
		p.Checks = append(p.Checks, OtherDomain(k, o.env), Spend(k, p.Hourly))
		p.Checks = append(p.Checks, environmentSpend(k, p)...)
		if forecast {
			p.Checks = append(p.Checks, inTime(k, p))
			if g, series := RemedyGuard(k, p.Node, nil); series != "" {
				p.Checks = append(p.Checks, g)
			}
		}
		if o.env != o.rule.Environment {
			p.Why = fmt.Sprintf("the standby rule for %s uses %s instead while the group is active in %s", o.rule.Environment, o.env, k.Source.Environment)
		}
		e := k.Environment(o.env)
		if p.Feasible() {
			switch {
			case bootsTooSlowly(k, p, forecast):
				slow = cmp.Or(slow, p)
			case p.Risky, e != nil && e.Storm:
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

// AtHome returns a placement in the group's home environment. Standby rules do not apply to
// active instances.
func AtHome(k *situation.Group) *situation.Placement { return In(k, k.In.Spec.Home, forestall.Hot) }

// In selects a node in env on which the group may become active. While commits wait for a
// standby, the node must also be eligible for a synchronous one.
func In(k *situation.Group, env forestall.EnvironmentID, tier forestall.Tier) *situation.Placement {
	if !k.In.Spec.UsesTopologyOptions() {
		return Among(k, env, tier, func(forestall.Node) bool { return true })
	}
	blocked := k.CommitsBlocked()
	return Among(k, env, tier, func(n forestall.Node) bool {
		options := k.In.Spec.RuleFor(n).Options()
		return k.In.Spec.Selects(n) && !options.NoPromotion && !(blocked && options.NoSync)
	})
}

// Among chooses the bestNode among the selected ones in env.
func Among(k *situation.Group, env forestall.EnvironmentID, tier forestall.Tier, selected func(forestall.Node) bool) *situation.Placement {
	tier = k.AllowedTier(tier)
	p := &situation.Placement{Environment: env, Tier: tier}
	e := k.Environment(env)
	if e == nil {
		p.Checks = append(p.Checks, situation.NewGuard("destination-capacity", false, "no such environment", string(env), "create the environment "+string(env)))
		return p
	}
	sizes := Sizes(k, e)
	slots := e.Omitted.Slots
	only, there := AdoptionNode(k), false
	for _, n := range e.Nodes {
		slots, there = slots+n.Slots, there || n.ID == only
	}
	memory := memoryFilter{need: newVMMemory(k)}
	fit := eligibleNodes(k, e, func(n situation.NodeInfo) bool {
		return (only == "" || n.ID == only) && selected(n.In(env)) && Suits(n, sizes) && memory.admits(n)
	})
	anyHost := selected(forestall.Node{Environment: env}) // a provider's new host has no labels
	if len(fit) == 0 && len(sizes) > 0 && only == "" && anyHost {
		return awaitHost(k, p, e, sizes)
	}
	if len(fit) > 0 {
		best := bestNode(k, fit)
		p.Node, p.Size = best.ID, best.Size
		noteRisk(p, fit)
	}
	p.Hourly = hourlyPrice(k, env, tier, p.Size)
	if only != "" {
		p.Checks = append(p.Checks, situation.NewGuard("adoption", there, fmt.Sprintf("the server to adopt runs on %s", only), "a node in "+string(env), "join that node's agent to "+string(env)+", or set home to the node's environment"))
	}
	criteria := "connected"
	if !anyHost {
		criteria = "selected by the spec, connected"
	}
	remedy := "add a node or a slot in " + string(env)
	if i := slices.IndexFunc(k.In.Members, func(m situation.Member) bool { return m.Environment == env && !k.Node(&m).Connected }); i >= 0 {
		remedy = fmt.Sprintf("bring %s back, or %s", k.In.Members[i].Node, remedy)
	}
	if len(fit) == 0 && slices.ContainsFunc(e.Nodes, func(n situation.NodeInfo) bool { return portInUse(k, n.ID) }) {
		criteria, remedy = criteria+", without another instance on the fixed port", "add a node in "+string(env)+", or remove process.port and metrics.port"
	}
	p.Checks = append(p.Checks,
		slotLimit(e, cmp.Or(e.Capacity, slots)),
		memory.explain(situation.NewGuard("destination-capacity", len(fit) > 0, fmt.Sprintf("%s nodes in %s are eligible (%s, not paused, with a free slot, and hosting no other copy of the data)", eligible(*e, len(fit)), env, criteria), "at least 1", remedy), ""),
	)
	return p
}

// eligibleNodes returns the nodes of e that suit the caller and can take a new resource of the group.
// A pause or maintenance restricts automation, so an operator gets those nodes if there is no other.
func eligibleNodes(k *situation.Group, e *situation.EnvironmentInfo, suitable func(situation.NodeInfo) bool) []situation.NodeInfo {
	var held []situation.NodeInfo
	fit := make([]situation.NodeInfo, 0, len(e.Nodes))
	for _, n := range e.Nodes {
		switch {
		case !n.CanHost(), n.Late, excludedAsSourceNode(k, n.ID), k.Occupied(n.ID), k.HasCopy(n.ID), portInUse(k, n.ID), !suitable(n):
		case k.HoldOnNode(e.ID, n.ID) != nil:
			held = append(held, n)
		default:
			fit = append(fit, n)
		}
	}
	if len(fit) == 0 && k.In.Asked != nil {
		return held
	}
	return fit
}

// portInUse reports whether a working instance on n listens on the port that a new one would need.
func portInUse(k *situation.Group, n forestall.NodeID) bool {
	return k.In.Spec.Driver == "process" && k.In.Status.FixedPort && slices.ContainsFunc(slices.Concat(k.Active, k.Standbys), func(m *situation.Member) bool {
		return m.Node == n && m.Health != forestall.HealthFailed && (m.IsActive() || m.Tier == forestall.Hot)
	})
}

// bestNode chooses the node for a new resource. In order of priority, it prefers a node without two
// recent failed attempts (its disk may be full), a passed takeover check, more disk space if the source's
// disk is filling, a lower node score, fewer of the group's resources, fewer failed attempts, tighter
// packing of a provider's hosts, more free memory for a VM, less load, and a lower ID.
func bestNode(k *situation.Group, eligible []situation.NodeInfo) (best situation.NodeInfo) {
	var lowest [8]int
	for i, n := range eligible {
		failures := k.FailuresOn(forestall.PreProvision, n.ID)
		rank := [...]int{
			max(1, failures), k.TakeoverRank(forestall.PreProvision, n.ID, ""), lacksRoom(k, n), n.Risk,
			k.ResourcesOn(n.ID) + k.ConflictsOn(n.ID), failures, packing(n), memoryRank(k, n),
		}
		if i == 0 || cmp.Or(slices.Compare(rank[:], lowest[:]), n.Used*best.Slots-best.Used*n.Slots, cmp.Compare(n.ID, best.ID)) < 0 {
			best, lowest = n, rank
		}
	}
	return best
}

// excludedAsSourceNode reports whether n is the source's node and must not be used, because a
// resource there would fail with the source.
func excludedAsSourceNode(k *situation.Group, n forestall.NodeID) bool {
	return k.Source != nil && k.Source.Node == n && (!k.MultiWriter() || k.Failed() && k.In.Asked == nil)
}

// AdoptionNode returns the node of the existing server that a new group adopts. The group must
// start there, because its data is there. It returns "" if any node will do or the group
// already has an active instance.
func AdoptionNode(k *situation.Group) forestall.NodeID {
	if adopt := k.Can.Adopt; adopt != nil && k.Source == nil {
		return adopt.Node
	}
	return ""
}

// OtherDomain requires a standby outside the source's failure domain, so that the two do not
// fail together.
func OtherDomain(k *situation.Group, env forestall.EnvironmentID) forestall.Guard {
	if k.Source == nil {
		return situation.NewGuard("failure-domain", true, "the group has no active instance", "", "")
	}
	dst, src := k.Environment(env), k.Environment(k.Source.Environment)
	if dst == nil || src == nil {
		return situation.NewGuard("failure-domain", false, "not known", "a different failure domain from the source", "create the environment "+string(env))
	}
	return situation.NewGuard("failure-domain", !k.InSourceDomain(env), strings.Join(situation.FailureDomain(*dst), "/"), "outside "+strings.Join(situation.FailureDomain(*src), "/"), "use an environment in another failure domain in the standby rule")
}

// Spend checks the hourly cost of all standbys and added instances, including the new one, against
// policy.spend_limit.
func Spend(k *situation.Group, hourly forestall.Money) forestall.Guard {
	total, limit := spent(k)+hourly, k.Policy.SpendLimit
	if limit == 0 {
		return situation.NewGuard("spend", true, total.String()+" per hour", "none", "")
	}
	return situation.NewGuard("spend", total <= limit, total.String()+" per hour", limit.String(), "raise policy.spend_limit, or keep fewer standbys")
}

func spent(k *situation.Group) (hourly forestall.Money) {
	for _, m := range slices.Concat(k.Standbys, k.Unpromotable, k.Provisioning, k.Unready, k.FailedStandbys, k.AddedForLoad()) {
		hourly += hourlyPrice(k, m.Environment, m.Tier, k.Node(m).Size)
	}
	return hourly
}

// hourlyPrice is the price of a standby in env.
func hourlyPrice(k *situation.Group, env forestall.EnvironmentID, tier forestall.Tier, size string) forestall.Money {
	e := forestall.Environment{ID: env}
	if p := k.Environment(env); p != nil {
		e = p.Environment
	}
	return k.In.Spec.StandbyPrice(e, tier, size)
}

// inTime compares the provisioning time with the forecast. A standby that would miss the
// forecast's lower bound is still worth provisioning if it is ready before the median, and is
// upgraded to the hot tier if necessary. Otherwise only a reactive failover remains.
func inTime(k *situation.Group, p *situation.Placement) forestall.Guard {
	const keep = "keep a permanent standby (standbys: when: {always: true}); a new one would not be ready before the predicted failure"
	s := k.Source.Score
	left := func(ms int64) time.Duration {
		return max(0, time.Duration(ms)*time.Millisecond-k.In.Now.Sub(s.At))
	}
	took := k.In.Activation[p.Tier].D()
	switch {
	case s == nil || s.MedianMS <= 0:
		return situation.NewGuard("in-time", true, "no forecast", "", "")
	case took <= 0:
		return situation.NewGuard("in-time", true, "not measured yet", left(s.LowerMS).String(), "")
	}
	if hot := k.In.Activation[forestall.Hot].D(); took > left(s.MedianMS) && hot > 0 && hot < took && k.DefaultTier() == forestall.Hot && !k.In.Status.Worker {
		p.Tier, took = forestall.Hot, hot
	}
	p.Late = took > left(s.MedianMS)
	value := fmt.Sprintf("a %s standby takes %s to provision", p.Tier, took)
	if s.LowerMS > 0 && took > left(s.LowerMS) {
		value += fmt.Sprintf(", but the failure may occur in %s", left(s.LowerMS))
	}
	return situation.NewGuard("in-time", !p.Late, value, "less than the median time to failure, "+left(s.MedianMS).String(), keep)
}

// Replacement prefers the placement that the rules give a standby. If that has no node
// yet, it takes a free slot in any environment of the spec, whatever its failure domain.
func Replacement(k *situation.Group, rules []forestall.StandbyRule) *situation.Placement {
	var options []*situation.Placement
	if len(rules) > 0 {
		options = append(options, ByRules(k, rules, false))
	}
	for _, r := range append([]forestall.StandbyRule{{Environment: k.In.Spec.Home}}, rules...) {
		p := In(k, r.Environment, forestall.Hot)
		p.Checks = append(append(p.Checks, Spend(k, p.Hourly)), environmentSpend(k, p)...)
		options = append(options, p)
	}
	return mostPromising(k, options)
}

// mostPromising returns the first of the placements that are likely to succeed soonest.
func mostPromising(k *situation.Group, options []*situation.Placement) *situation.Placement {
	failed := k.Attempt(forestall.PreProvision).Nodes
	rank := func(p *situation.Placement) int {
		switch {
		case !p.Feasible():
			return 3
		case p.Node == "": // a provider must create a host
			return 2
		case slices.Contains(failed, p.Node), k.TakeoverRank(forestall.PreProvision, p.Node, "") == situation.CheckFailed:
			return 1
		}
		return 0
	}
	return slices.MinFunc(options, func(a, b *situation.Placement) int { return cmp.Compare(rank(a), rank(b)) })
}

// noteRisk records the score of the chosen node, and explains how scores affected the
// choice among the eligible nodes.
func noteRisk(p *situation.Placement, eligible []situation.NodeInfo) {
	if i := slices.IndexFunc(eligible, func(n situation.NodeInfo) bool { return n.ID == p.Node && n.Risk > 0 }); i >= 0 {
		p.Risky, p.Why = true, fmt.Sprintf("%s has node score %d, but no safer node is available", p.Node, eligible[i].Risk)
	} else if i := slices.IndexFunc(eligible, func(n situation.NodeInfo) bool { return n.Risk > 0 }); i >= 0 {
		p.Avoided, p.Why = eligible[i].ID, fmt.Sprintf("avoiding %s, which has node score %d", eligible[i].ID, eligible[i].Risk)
	}
}

// Missing places the first of the missing copies for which a node is available. Nodes on
// which provisioning has failed come last, so that one bad host does not delay the other copies.
func Missing(k *situation.Group, missing []situation.DeclaredCopy) *situation.Placement {
	var options []*situation.Placement
	for _, c := range missing {
		p := Among(k, c.Environment, c.Tier, func(n forestall.Node) bool { return c.Fits(k.In.Spec, n) })
		p.Checks = append(append(p.Checks, Spend(k, p.Hourly)), environmentSpend(k, p)...)
		options = append(options, p)
	}
	return mostPromising(k, options)
}

// MaxStoredNodes is the number of nodes above which an environment's node list is trimmed in a
// stored decision.
const MaxStoredNodes = 8

// eligible formats the number of nodes that can host a resource, such as "2 of 5". The number
// is exact only for an environment with at most MaxStoredNodes nodes.
func eligible(p situation.EnvironmentInfo, n int) string {
	total := len(p.Nodes) + p.Omitted.Nodes
	if n > 0 && total > MaxStoredNodes {
		return "1 or more of " + strconv.Itoa(total)
	}
	return strconv.Itoa(n) + " of " + strconv.Itoa(total)
}
