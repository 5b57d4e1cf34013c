package fsm

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

func (t *tx) putGroup(c PutGroup) error {
	spec := c.Spec
	if err := forestall.CheckName("id", string(spec.ID)); err != nil {
		return fmt.Errorf("%w: %w", forestall.ErrInvalid, err)
	}
	g, known := t.Group(spec.ID)
	if err := checkIndex("group", spec.ID, c.IfIndex, g.Index); err != nil {
		return err
	}
	if err := t.checkNotAssumed(append([]forestall.GroupID{spec.ID}, spec.DependsOn...)...); err != nil {
		return err
	}
	if errs := t.checkSpec(spec); len(errs) > 0 {
		return fmt.Errorf("group %s: %w: %w", spec.ID, forestall.ErrInvalid, errs)
	}
	if g.Deleting { // even without resources: the pending deletion would remove the new group
		return refusef("group %s is being deleted by operation %s; apply it again after the deletion finishes", spec.ID, g.Operation)
	}
	if known && len(t.ResourcesOf(spec.ID)) > 0 {
		switch {
		case writerPolicy(g) != writerPolicy(forestall.Group{Spec: spec}):
			return refusef("group %s: its writer policy cannot change while it has resources", spec.ID)
		case g.Spec.Driver != spec.Driver:
			return refusef("group %s: its driver cannot change while it has resources", spec.ID)
		}
	}
	if err := t.checkMembers(spec); err != nil {
		return fmt.Errorf("group %s: %w", spec.ID, err)
	}
	if !known {
		if err := t.checkNameFree(spec.ID); err != nil {
			return err
		}
		t.cluster.EpochFloor++
		g.Epoch, g.CreatedAt = t.cluster.EpochFloor, t.now
		g.Route = forestall.Route{Group: spec.ID, Epoch: g.Epoch}
	}
	if err := t.changeState(&g, spec); err != nil {
		return fmt.Errorf("group %s: %w", spec.ID, err)
	}
	spec = t.applyTiming(&g, spec, !known)
	before := t.Units()[spec.ID]
	dependenciesChanged := !slices.Equal(g.Spec.DependsOn, spec.DependsOn)
	g.ControlLoss = relaxedControlLoss(g, spec)
	if len(g.Remedies) > 0 && g.Spec.Digest() != spec.Digest() {
		outdateAttempts(&g)
	}
	t.revise(&g, spec)
	g.Spec, g.Index = spec, t.index
	t.putGroupRecord(g)
	if err := t.checkDependencies(spec); err != nil {
		return fmt.Errorf("group %s: %w", spec.ID, err)
	}
	if dependenciesChanged {
		t.refreshUnitMoves(append(before, spec.ID))
	}
	verb := "created"
	if known {
		verb = "changed"
	}
	t.emit(EventGroupChanged, info, forestall.Event{Group: spec.ID}, g, "group %s %s", spec.ID, verb)
	t.applyListen(spec.ID)
	t.applyTopology(t.ResourcesOf(spec.ID))
	return t.withdrawUnlisted(spec)
}

// applyListen publishes a new version of the group's route if its listen settings
// differ from the spec, so that routers apply them without waiting for a move.
func (t *tx) applyListen(id forestall.GroupID) {
	g, _ := t.Group(id)
	want := t.ListenOf(g.Spec)
	if !t.Has(manualFailover) || len(g.Route.Endpoints) == 0 && g.ExternalPrimary() == "" || reflect.DeepEqual(want, g.Route.Listen) {
		return
	}
	g.Route.Listen = want
	g.Route.Version++
	t.putGroupRecord(g)
	t.emitRoute(g.Route, "")
}

// ListenOf returns the listen settings that a route of the group should have.
func (s State) ListenOf(spec forestall.GroupSpec) forestall.ListenSpec {
	if spec.Listen == nil {
		return forestall.ListenSpec{}
	}
	l := *spec.WithDefaults().Listen
	l.BackendTLS = spec.BackendTLS()
	if s.Has(requestRouting) && spec.ImpliesGRPC() && !s.keepsRelaying(spec.ID) {
		l.Protocol = forestall.ProtocolDetect
	}
	if spec.RoutesToRedisTLS() {
		l.Protocol, l.BackendTLS = forestall.ProtocolRedisTLS, ""
	}
	if s.Has(SafeDefaults) && spec.OffersTLS() {
		l.TLS = forestall.TLSOffer
	}
	return l
}

// checkSpec returns the validation errors that depend on the cluster state.
func (t *tx) checkSpec(spec forestall.GroupSpec) forestall.FieldErrors {
	var errs forestall.FieldErrors
	bad := func(field, value, remedy string) {
		errs = append(errs, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
	}
	t.checkVMSpec(spec, bad)
	if _, ok := t.Environment(spec.Home); !ok {
		bad("home", string(spec.Home), "use an existing environment"+t.suggestEnvironments())
	}
	for i, rule := range spec.Standbys {
		env, _ := t.Environment(rule.Environment)
		if _, ok := env.Provider.Size(rule.Size); !ok && spec.HostSize(rule) != "" && t.Has(hostProviders) {
			bad(fmt.Sprintf("standbys[%d].size", i), rule.Size, "use a name from provider.sizes of environment "+string(rule.Environment)+", or remove this field")
		}
		if _, ok := t.Environment(rule.Environment); !ok {
			bad(fmt.Sprintf("standbys[%d].environment", i), string(rule.Environment), "use an existing environment"+t.suggestEnvironments())
		}
	}
	if r, conflict := t.conflictingRelease(spec); conflict && spec.Process.Image != "" {
		bad("process.image", spec.Process.Image, fmt.Sprintf("use %s, which %s is running; to change the release, run: forestall rollout start %s --artifact %s",
			spec.Process.WithRelease(r.Artifact).Image, r.ID, spec.ID, spec.Process.Image))
	} else if conflict {
		bad("process.artifact", spec.Process.Artifact, fmt.Sprintf("use %s, which %s is running; to change the release, run: forestall rollout start %s --artifact", r.Artifact, r.ID, spec.ID))
	}
	for _, r := range t.ResourcesOf(spec.ID) {
		if spec.RunsAlone() && !r.IsActive() && (r.Tier == forestall.Hot || r.Tier == forestall.Warm) && r.Phase != forestall.Quarantine {
			bad("process.image", spec.Process.Image, fmt.Sprintf("the %s standby %s would be a second writer; first set tier: cold, and run forestall group standby remove %s %[2]s", r.Tier, r.ID, spec.ID))
		}
	}
	t.checkListeners(spec, bad)
	return errs
}

// conflictingRelease returns an active instance of a multi-writer group that runs another
// release than the new spec names. Such a spec would start later instances on a release that
// has not passed a rollout, or on one that a rollout has already replaced.
func (t *tx) conflictingRelease(spec forestall.GroupSpec) (forestall.Resource, bool) {
	now, _ := t.Group(spec.ID)
	p := spec.Process
	keepsRelease := spec.Release() == "" || now.Spec.Process == nil || now.Spec.Process.Artifact == p.Artifact
	if keepsRelease || writerPolicy(forestall.Group{Spec: spec}) != forestall.Multi {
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

// suggestEnvironments lists a few environments for an error message.
func (t *tx) suggestEnvironments() string {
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

// overlap reports whether two node lists intersect, and describes a common node. An empty list
// means every node.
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

// deleteGroup deletes a group immediately if it has no resources or the disposition is
// Release. Otherwise it starts an operation that stops them or stops managing them.
func (t *tx) deleteGroup(c DeleteGroup) error {
	g, ok := t.Group(c.ID)
	if !ok {
		return unknown("group", c.ID)
	}
	if err := checkIndex("group", c.ID, c.IfIndex, g.Index); err != nil {
		return err
	}
	if err := cmp.Or(t.checkNotAssumed(c.ID), t.checkNoDependents(c.ID)); err != nil {
		return err
	}
	stops := c.Disposition == forestall.Stop || c.Disposition == forestall.HandBackAlone
	if stops && g.Spec.Members() != nil && g.Spec.Capabilities().Unmanaged {
		c.Disposition = forestall.HandBack // the driver stops nothing
	}
	if c.Disposition == forestall.Stop {
		t.cancelStart(&g)
	}
	left := t.ResourcesOf(c.ID)
	running, _ := t.Operation(g.Operation)
	switch {
	case !slices.Contains(dispositions, c.Disposition):
		return badField("disposition", string(c.Disposition), fmt.Sprintf("use one of %v", dispositions))
	case g.Deleting && (c.Disposition == forestall.Stop && HandBackMode(running) == "" || c.Disposition == HandBackMode(running)):
		return nil // the same deletion is already running
	case g.Operation != "" && !(running.NoReturn && c.Disposition == forestall.Release):
		return t.busyError(g, "delete group %s", c.ID)
	case g.Recovery != nil && c.Disposition != forestall.Release:
		return t.recoveryError(g, "delete group %s", c.ID)
	case c.Disposition == forestall.Refuse && len(left) > 0:
		return refusef("delete group %s: guard resources: the group has %s; to stop them: forestall group delete %s --stop; to leave them running unmanaged: forestall group release %s", c.ID, describeResources(left), c.ID, c.ID)
	case c.Disposition != forestall.Refuse && c.Disposition != forestall.Release && len(left) > 0:
		return t.startDeletion(g, left, c)
	}
	switch {
	case running.ID == "":
	case t.automatic() && HandBackMode(running) != "": // the operation has released its last resource
		t.end(&g, running, EndOperation{ID: running.ID, State: forestall.Succeeded})
	default:
		t.end(&g, running, EndOperation{ID: running.ID, State: forestall.Cancelled, Error: "the remaining resources were released instead"})
	}
	t.reserveIDs(left)
	for _, r := range left {
		t.dropResource(r, "its group was deleted; the resource keeps running")
	}
	if g.Deleting && c.Disposition == forestall.Refuse { // the operation has removed the last resource
		t.noteStopped(g)
	}
	unit := t.Units()[c.ID]
	t.forgetGroup(c.ID)
	t.refreshUnitMoves(unit)
	t.dropHolds(forestall.ScopeGroup, string(c.ID))
	if len(left) > 0 {
		t.emit(EventGroupDeleted, warning, forestall.Event{Group: c.ID}, g, "group %s deleted; these resources keep running unmanaged: %s", c.ID, describeResources(left))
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
	for _, d := range lookUp(t.decisionsOf, t.decisions, keyPrefix(id)) {
		t.delDecision(d)
	}
	t.unindexGroup(id)
	t.groups.del(string(id))
	t.usages.del(string(id))
	t.demands.del(string(id))
	t.delegations.del(string(id))
}

// describeResources lists resources with their nodes and states.
func describeResources(rs []forestall.Resource) string {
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

// startDeletion starts the operation that stops or releases all resources of a group and then
// deletes it. It cannot be rolled back: stopped resources stay stopped, and released ones stay
// unmanaged.
func (t *tx) startDeletion(g forestall.Group, left []forestall.Resource, c DeleteGroup) error {
	id, step, reason, detail := c.Operation, string(c.Disposition), "the group is released", "released by %s; its resources will keep running unmanaged"
	switch c.Disposition {
	case forestall.Stop:
		step, reason, detail = string(forestall.Deprovision), "the group is deleted", "deleted by %s; its resources will be stopped"
	case forestall.HandBackAlone:
		detail += ", except for the standbys, which will be stopped"
	default:
	}
	if err := checkID("operation", string(id)); err != nil {
		return err
	}
	if old, exists := t.Operation(id); exists {
		return fmt.Errorf("delete group %s: operation %s of %s: %w", g.Spec.ID, id, old.Group, forestall.ErrExists)
	}
	o := t.initOperation(forestall.Operation{
		ID: id, Kind: forestall.Deprovision, Group: g.Spec.ID, State: forestall.Running, Step: step,
		RequestedBy: t.actor, Reason: reason,
	}, g)
	o.NoReturn = true
	if c.Disposition != forestall.Stop {
		t.reserveIDs(left)
	}
	for _, r := range left {
		t.claim(r, id)
	}
	g.Operation, g.Deleting = id, true
	t.putGroupRecord(g)
	t.putOperation(o)
	t.emitOperation(EventOperationStarted, warning, o, "group %s is being "+detail+": %s", g.Spec.ID, o.RequestedBy, describeResources(left))
	return nil
}

// busyError returns an ErrBusy that names the group's running operation.
func (t *tx) busyError(g forestall.Group, format string, args ...any) error {
	o, _ := t.Operation(g.Operation)
	return fmt.Errorf("%s: operation %s (%s) is %s in step %q since %s: %w",
		fmt.Sprintf(format, args...), o.ID, o.Kind, o.State, o.Step, o.StepSince.UTC().Format("15:04:05Z"), forestall.ErrBusy)
}
