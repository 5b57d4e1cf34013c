package fsm

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall"
)

func (t *tx) putGroup(c PutGroup) error {
	spec := c.Spec
	if err := forestall.CheckName("id", string(spec.ID)); err != nil {
		return fmt.Errorf("%w: %w", forestall.ErrInvalid, err)
	}
	g, known := t.Group(spec.ID)
	if err := same("group", spec.ID, c.IfIndex, g.Index); err != nil {
		return err
	}
	if err := t.unassumed(append([]forestall.GroupID{spec.ID}, spec.DependsOn...)...); err != nil {
		return err
	}
	if faults := t.checkSpec(spec); len(faults) > 0 {
		return fmt.Errorf("group %s: %w: %w", spec.ID, forestall.ErrInvalid, faults)
	}
	if g.Deleting { // also when nothing of it is left: its deletion would take the new one along
		return no("group %s is being deleted by operation %s; apply it again after the deletion finishes", spec.ID, g.Operation)
	}
	if known && len(t.ResourcesOf(spec.ID)) > 0 {
		switch {
		case writers(g) != writers(forestall.Group{Spec: spec}):
			return no("group %s: its writer policy cannot change while it has resources", spec.ID)
		case g.Spec.Driver != spec.Driver:
			return no("group %s: its driver cannot change while it has resources", spec.ID)
		}
	}
	if err := t.checkMembers(spec); err != nil {
		return fmt.Errorf("group %s: %w", spec.ID, err)
	}
	if !known {
		if err := t.reserved(spec.ID); err != nil {
			return err
		}
		t.cluster.EpochFloor++
		g.Epoch, g.CreatedAt = t.cluster.EpochFloor, t.now
		g.Route = forestall.Route{Group: spec.ID, Epoch: g.Epoch}
	}
	before := t.Units()[spec.ID]
	rejoined := !slices.Equal(g.Spec.DependsOn, spec.DependsOn)
	g.ControlLoss = loosened(g, spec)
	if len(g.Remedies) > 0 && g.Spec.Digest() != spec.Digest() {
		outdateAttempts(&g)
	}
	g.Spec, g.Index = spec, t.index
	t.putGroupRecord(g)
	if err := t.joins(spec); err != nil {
		return fmt.Errorf("group %s: %w", spec.ID, err)
	}
	if rejoined {
		t.regroup(append(before, spec.ID))
	}
	verb := "created"
	if known {
		verb = "changed"
	}
	t.emit(EventGroupChanged, info, forestall.Event{Group: spec.ID}, g, "group %s %s", spec.ID, verb)
	t.applyListen(spec.ID)
	return t.withdrawUnlisted(spec)
}

// applyListen publishes a new version of the group's route if its listen settings
// differ from the spec, so that routers apply them without waiting for a move.
func (t *tx) applyListen(id forestall.GroupID) {
	g, _ := t.Group(id)
	want := listenOf(g.Spec)
	if !t.Has(Availability) || len(g.Route.Endpoints) == 0 || reflect.DeepEqual(want, g.Route.Listen) {
		return
	}
	g.Route.Listen = want
	g.Route.Version++
	t.putGroupRecord(g)
	t.emitRoute(g.Route, "")
}

// listenOf returns the listen settings that a route of the group should have.
func listenOf(spec forestall.GroupSpec) forestall.ListenSpec {
	if spec.Listen == nil {
		return forestall.ListenSpec{}
	}
	l := *spec.WithDefaults().Listen
	l.BackendTLS = spec.BackendTLS()
	return l
}

// checkSpec finds what only the state can know to be wrong.
func (t *tx) checkSpec(spec forestall.GroupSpec) forestall.FieldErrors {
	var faults forestall.FieldErrors
	bad := func(field, value, remedy string) {
		faults = append(faults, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
	}
	t.checkVMSpec(spec, bad)
	if _, ok := t.Environment(spec.Home); !ok {
		bad("home", string(spec.Home), "use an existing environment"+t.suggest())
	}
	for i, rule := range spec.Standbys {
		env, _ := t.Environment(rule.Environment)
		if _, ok := env.Provider.Size(rule.Size); !ok && spec.HostSize(rule) != "" && t.Has(Capacity) {
			bad(fmt.Sprintf("standbys[%d].size", i), rule.Size, "use a name from provider.sizes of environment "+string(rule.Environment)+", or remove this field")
		}
		if _, ok := t.Environment(rule.Environment); !ok {
			bad(fmt.Sprintf("standbys[%d].environment", i), string(rule.Environment), "use an existing environment"+t.suggest())
		}
	}
	if r, unfit := t.unfitRelease(spec); unfit {
		bad("process.artifact", spec.Process.Artifact, fmt.Sprintf("use %s, which %s is running; to change the release, run: forestall rollout start %s --artifact", r.Artifact, r.ID, spec.ID))
	}
	if spec.Listen == nil {
		return faults
	}
	for other := range t.groupsHaving(listensOn(spec.Listen.Address)) {
		l := other.Spec.Listen
		if other.Spec.ID == spec.ID || l == nil || !sameListener(spec.Listen.Address, l.Address) {
			continue
		}
		if node, both := overlap(spec.Listen.Nodes, l.Nodes); both {
			bad("listen.address", spec.Listen.Address, fmt.Sprintf("use another address: group %s listens on %s on %s", other.Spec.ID, l.Address, node))
		}
	}
	return faults
}

// unfitRelease is what does the work of a group of many writers, where spec would have
// the next copy be of another release than that: one that nobody has judged, or one
// that a rollout has replaced, out of an old file.
func (t *tx) unfitRelease(spec forestall.GroupSpec) (forestall.Resource, bool) {
	now, _ := t.Group(spec.ID)
	if p := spec.Process; p == nil || p.Artifact == "" || now.Spec.Process == nil || now.Spec.Process.Artifact == p.Artifact || writers(forestall.Group{Spec: spec}) != forestall.Multi {
		return forestall.Resource{}, false
	}
	for _, r := range t.ResourcesOf(spec.ID) {
		r.Artifact = now.Spec.For(r).Process.Artifact
		if r.IsActive() && r.Health != forestall.HealthFailed && r.Artifact != "" && r.Artifact != spec.Process.Artifact {
			return r, true
		}
	}
	return forestall.Resource{}, false
}

// suggest lists a few environments, for a remedy.
func (t *tx) suggest() string {
	var names []string
	for e := range t.Environments() {
		if names = append(names, string(e.ID)); len(names) == 5 {
			break
		}
	}
	if len(names) == 0 {
		return " (none exists yet)"
	}
	return ", such as " + strings.Join(names, ", ")
}

// sameListener reports whether two host:port addresses cannot both be bound on
// one node.
func sameListener(a, b string) bool {
	hostA, portA := splitAddress(a)
	hostB, portB := splitAddress(b)
	return portA == portB && (hostA == hostB || hostA == "*" || hostB == "*")
}

func splitAddress(a string) (host, port string) {
	i := strings.LastIndexByte(a, ':')
	if i < 0 {
		return a, ""
	}
	switch host := strings.ToLower(strings.Trim(a[:i], "[]")); host {
	case "", "0.0.0.0", "::", "*":
		return "*", a[i+1:]
	case "localhost":
		return "127.0.0.1", a[i+1:]
	default:
		return host, a[i+1:]
	}
}

// overlap reports whether two lists of nodes have one in common, where an empty
// list means every node, and names it.
func overlap(a, b []forestall.NodeID) (string, bool) {
	switch {
	case len(a) == 0 && len(b) == 0:
		return "every node", true
	case len(a) == 0:
		return "node " + string(b[0]), true
	case len(b) == 0:
		return "node " + string(a[0]), true
	}
	for _, n := range a {
		if slices.Contains(b, n) {
			return "node " + string(n), true
		}
	}
	return "", false
}

// deleteGroup forgets a group at once, where it has no resource or they are
// released; else it begins to stop them, or to hand them back.
func (t *tx) deleteGroup(c DeleteGroup) error {
	g, ok := t.Group(c.ID)
	if !ok {
		return unknown("group", c.ID)
	}
	if err := same("group", c.ID, c.IfIndex, g.Index); err != nil {
		return err
	}
	if err := cmp.Or(t.unassumed(c.ID), t.neededBy(c.ID)); err != nil {
		return err
	}
	if stops := c.Disposition == forestall.Stop || c.Disposition == forestall.HandBackAlone; stops && g.Spec.Members() != nil && g.Spec.Capabilities().Unmanaged {
		c.Disposition = forestall.HandBack // the driver stops nothing
	}
	left := t.ResourcesOf(c.ID)
	running, _ := t.Operation(g.Operation)
	switch {
	case !slices.Contains(dispositions, c.Disposition):
		return badField("disposition", string(c.Disposition), fmt.Sprintf("use one of %v", dispositions))
	case g.Deleting && (c.Disposition == forestall.Stop && HandBackMode(running) == "" || c.Disposition == HandBackMode(running)):
		return nil // it is on its way
	case g.Operation != "" && !(running.NoReturn && c.Disposition == forestall.Release):
		return t.busy(g, "delete group %s", c.ID)
	case g.Recovery != nil && c.Disposition != forestall.Release:
		return t.recovering(g, "delete group %s", c.ID)
	case c.Disposition == forestall.Refuse && len(left) > 0:
		return no("delete group %s: guard resources: the group has %s; to stop them: forestall group delete %s --stop; to leave them running unmanaged: forestall group release %s", c.ID, whereabouts(left), c.ID, c.ID)
	case c.Disposition != forestall.Refuse && c.Disposition != forestall.Release && len(left) > 0:
		return t.endGroup(g, left, c)
	}
	switch {
	case running.ID == "":
	case t.automatic() && HandBackMode(running) != "": // it has handed back the last
		t.end(&g, running, EndOperation{ID: running.ID, State: forestall.Succeeded})
	default:
		t.end(&g, running, EndOperation{ID: running.ID, State: forestall.Cancelled, Error: "the remaining resources were released instead"})
	}
	for _, r := range left {
		t.dropResource(r, "its group was deleted; the resource keeps running")
	}
	unit := t.Units()[c.ID]
	t.forgetGroup(c.ID)
	t.regroup(unit)
	t.dropHolds(forestall.ScopeGroup, string(c.ID))
	if len(left) > 0 {
		t.emit(EventGroupDeleted, warning, forestall.Event{Group: c.ID}, g, "group %s deleted; these resources keep running unmanaged: %s", c.ID, whereabouts(left))
		return nil
	}
	t.emit(EventGroupDeleted, info, forestall.Event{Group: c.ID}, g, "group %s deleted", c.ID)
	return nil
}

// forgetGroup removes a group that has no resources, with its history and index entries.
func (t *tx) forgetGroup(id forestall.GroupID) {
	for _, o := range t.OperationsOf(id) {
		t.delOperation(o)
	}
	for _, d := range lookUp(t.decisionsOf, t.decisions, under(id)) {
		t.delDecision(d)
	}
	t.unindexGroup(id)
	t.groups.del(string(id))
	t.usages.del(string(id))
	t.delegations.del(string(id))
}

// whereabouts names resources with their nodes.
func whereabouts(rs []forestall.Resource) string {
	parts := make([]string, len(rs))
	for i, r := range rs {
		parts[i] = fmt.Sprintf("%s on %s (%s)", r.ID, r.Node, r.State())
	}
	return strings.Join(parts, ", ")
}

var dispositions = []forestall.Disposition{forestall.Refuse, forestall.Stop, forestall.Release, forestall.HandBack, forestall.HandBackAlone}

// HandBackMode returns HandBack or HandBackAlone if o is an operation that stops managing
// its group's resources, and "" otherwise. The disposition is stored as the name of
// the first step.
func HandBackMode(o forestall.Operation) forestall.Disposition {
	if len(o.Steps) > 0 {
		switch how := forestall.Disposition(o.Steps[0].Name); how {
		case forestall.HandBack, forestall.HandBackAlone:
			return how
		default:
		}
	}
	return ""
}

// endGroup begins the operation that stops all resources of a group, or hands them
// back, and then deletes it. There is no way back from it: what is stopped stays
// stopped, and what was handed back is in nobody's care.
func (t *tx) endGroup(g forestall.Group, left []forestall.Resource, c DeleteGroup) error {
	id, step, reason, words := c.Operation, string(c.Disposition), "the group is released", "released by %s; its resources will keep running unmanaged"
	switch c.Disposition {
	case forestall.Stop:
		step, reason, words = string(forestall.Deprovision), "the group is deleted", "deleted by %s; its resources will be stopped"
	case forestall.HandBackAlone:
		words += ", except for the standbys, which will be stopped"
	default:
	}
	if err := checkID("operation", string(id)); err != nil {
		return err
	}
	if old, exists := t.Operation(id); exists {
		return fmt.Errorf("delete group %s: operation %s of %s: %w", g.Spec.ID, id, old.Group, forestall.ErrExists)
	}
	o := t.begun(forestall.Operation{
		ID: id, Kind: forestall.Deprovision, Group: g.Spec.ID, State: forestall.Running, Step: step,
		RequestedBy: t.actor, Reason: reason,
	}, g)
	o.NoReturn = true
	for _, r := range left {
		t.claim(r, id)
	}
	g.Operation, g.Deleting = id, true
	t.putGroupRecord(g)
	t.putOperation(o)
	t.emitOperation(EventOperationStarted, warning, o, "group %s is being "+words+": %s", g.Spec.ID, o.RequestedBy, whereabouts(left))
	return nil
}

// busy names the operation that runs.
func (t *tx) busy(g forestall.Group, format string, args ...any) error {
	o, _ := t.Operation(g.Operation)
	return fmt.Errorf("%s: operation %s (%s) is %s in step %q since %s: %w",
		fmt.Sprintf(format, args...), o.ID, o.Kind, o.State, o.Step, o.StepSince.UTC().Format("15:04:05Z"), forestall.ErrBusy)
}
