package alerting

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/groupstatus"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
	"github.com/forestall/forestall/server/scheduler"
)

// fleetSize is above the size up to which every group is planned at every tick.
const fleetSize = 40

// randomFleet has as many nodes as groups. Each group has an active instance and a standby,
// and every third is a database.
type randomFleet struct {
	t      *testing.T
	rand   *rand.Rand
	now    time.Time
	state  fsm.State
	stores [2]*evidence.Store   // the leader's, and one that scores everything every second
	faults map[string]time.Time // the end of each, by kind and subject
}

func nodeName(i int) forestall.NodeID { return forestall.NodeID(fmt.Sprint("n", i%fleetSize)) }

func (f *randomFleet) propose(_ context.Context, r fsm.Request) (fsm.Result, error) {
	next, results, _ := f.state.Apply(f.state.Index()+1, fsm.Entry{At: f.now, Requests: []fsm.Request{r}})
	f.state = next
	return results[0], nil
}

func (f *randomFleet) commit(commands ...fsm.Command) {
	f.t.Helper()
	if r, _ := f.propose(f.t.Context(), fsm.Request{Actor: "ann", Commands: commands}); r.Err != nil {
		f.t.Fatal(r.Err)
	}
}

func newRandomFleet(t *testing.T, seed uint64) *randomFleet {
	f := &randomFleet{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: statetest.Noon, state: fsm.New(), faults: map[string]time.Time{}}
	f.commit(fsm.InitCluster{ID: "c1", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
	f.commit(statetest.Base()[:2]...)
	sites := []forestall.EnvironmentID{"east", "west"}
	for i := range fleetSize {
		f.commit(fsm.PutNode{Node: forestall.Node{ID: nodeName(i), Environment: sites[i%2], Address: fmt.Sprint("10.0.0.", i), Slots: 4, InstanceID: fmt.Sprint(i)}})
	}
	for i := range fleetSize {
		spec := statetest.Base()[3].(fsm.PutGroup).Spec
		spec.ID, spec.Home, spec.Standbys[0].Environment = forestall.GroupID(fmt.Sprint("g", i)), sites[i%2], sites[(i+1)%2]
		spec.Driver, spec.Process, spec.Standbys[0].Tier = "process", &forestall.ProcessSpec{Command: []string{"/bin/shop", "${port}"}}, forestall.Hot
		spec.Listen = &forestall.ListenSpec{Address: fmt.Sprint("127.0.0.1:", 10000+i), Nodes: []forestall.NodeID{nodeName(i + 7)}}
		spec.Policy = forestall.Policy{Autonomy: []forestall.Autonomy{forestall.Recommend, forestall.Auto}[i%2], DrillAge: new(forestall.Duration(0))}
		if i%3 == 0 {
			spec.Kind, spec.Driver, spec.WriterPolicy, spec.Process, spec.Postgres = forestall.Database, "postgres", forestall.Single, nil, &forestall.PostgresSpec{}
			spec.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: spec.Policy.Autonomy}
		}
		f.commit(fsm.PutGroup{Spec: spec})
		for k := range 2 {
			f.addResource(spec.ID, k, nodeName(i+k), sites[(i+k)%2])
		}
	}
	for i := range f.stores {
		var err error
		if f.stores[i], err = evidence.NewStore(prometheus.NewRegistry()); err != nil {
			t.Fatal(err)
		}
		f.stores[i].SetPrerequisites(f)
		for n := range fleetSize {
			f.stores[i].Connected(nodeName(n), true, f.now)
		}
	}
	return f
}

func (f *randomFleet) addResource(group forestall.GroupID, k int, node forestall.NodeID, site forestall.EnvironmentID) {
	g, _ := f.state.Group(group)
	id, op := forestall.ResourceID(fmt.Sprint(group, "-", k+1)), statetest.Provisioning(forestall.Running, f.now).Operation
	op.ID, op.Group, op.Destination, op.Node, op.Environment = forestall.OperationID(id), group, id, node, site
	f.commit(fsm.StartOperation{Operation: op}, fsm.AddResource{Claim: op.ID, Resource: forestall.Resource{ID: id, Group: group, Node: node, Tier: forestall.Hot}}, fsm.Transition{
		Resource: id, Trigger: fsm.TriggerReady, Role: forestall.RoleStandby, Phase: forestall.Steady, Health: forestall.Healthy,
		Tier: forestall.Hot, Address: "10.0.0.1:80", ReadyAt: f.now, Operation: op.ID, Epoch: g.Epoch,
	})
	if k == 0 {
		role, proof := forestall.RoleServing, fsm.ProofMulti
		if g.Spec.Postgres != nil {
			role, proof = forestall.RoleWriter, fsm.ProofGone
		}
		activate := fsm.Transition{Resource: id, Trigger: fsm.TriggerActivate, Phase: forestall.Activating, ReadyAt: f.now, Operation: op.ID, Epoch: g.Epoch + 1, Proof: proof}
		serve := activate
		serve.Role, serve.Phase = role, forestall.Steady
		f.commit(fsm.CommitEpoch{Operation: op.ID, Epoch: g.Epoch + 1, Proof: proof}, activate, serve, fsm.PutRoute{Operation: op.ID, Route: forestall.Route{
			Group: group, Version: g.Route.Version + 1, Epoch: g.Epoch + 1, Endpoints: []forestall.Endpoint{{Resource: id, Address: "10.0.0.1:80", Weight: 100}},
		}})
	}
	f.commit(fsm.EndOperation{ID: op.ID, State: forestall.Succeeded})
}

func (f *randomFleet) has(fault string, subject any) bool {
	return f.now.Before(f.faults[fmt.Sprint(fault, " ", subject)])
}

// disturb starts one fault, or changes the state.
func (f *randomFleet) disturb(step int) {
	i, until := f.rand.IntN(fleetSize), f.now.Add(time.Duration(1+f.rand.IntN(14))*time.Second)
	g, _ := f.state.Group(forestall.GroupID(fmt.Sprint("g", i)))
	kinds := []string{"silent", "router", "check", "spec", "hold", "probe", "inconclusive", "unready", "risk", "slight", "sensor", "config", "unprobed", "lag", "mismatch", "disconnected"}
	switch kind := kinds[step%len(kinds)]; kind {
	case "silent", "router", "check":
		f.faults[fmt.Sprint(kind, " ", nodeName(i))] = until
	case "lag", "mismatch", "disconnected":
		f.faults[fmt.Sprint(kind, " g", i-i%3, "-2")] = until
	case "spec":
		if g.Spec.Policy.OnFailure.Observers = 2 + 3*f.rand.IntN(2); g.Operation == "" {
			f.commit(fsm.PutGroup{Spec: g.Spec})
		}
	case "hold":
		f.faults[fmt.Sprint("inconclusive ", g.Spec.ID, "-1")] = until.Add(5 * time.Second)
		f.commit(fsm.SetHold{Hold: forestall.Hold{Mode: forestall.Maintenance, Scope: forestall.ScopeGroup, Name: string(g.Spec.ID), Actor: "ann", Reason: "test", Until: until}})
	default:
		f.faults[fmt.Sprint(kind, " ", g.Spec.ID, "-", 1+f.rand.IntN(2))] = until
	}
}

// replication returns the state of a busy database's copy, or nil for a service.
func (f *randomFleet) replication(r forestall.Resource) *forestall.DataState {
	if g, _ := f.state.Group(r.Group); g.Spec.Postgres == nil {
		return nil
	}
	d := &forestall.DataState{Role: r.Role, Received: forestall.Position{Timeline: 1, Offset: uint64(f.now.Unix()) << 10}}
	if r.Role == forestall.RoleStandby && !f.has("disconnected", r.ID) {
		d.Source = "10.0.0.1:80"
	}
	if f.has("lag", r.ID) {
		d.LagBytes, d.Lag, d.Received.Offset = 1<<30, forestall.Duration(time.Hour), d.Received.Offset-1<<30
	}
	if f.has("mismatch", r.ID) {
		d.Mismatch = "an extension is missing"
	}
	d.Replayed = d.Received
	return d
}

// report delivers one second of reports. Three nodes probe each resource.
func (f *randomFleet) report() {
	items, observed := map[forestall.NodeID][]forestall.Evidence{}, map[forestall.NodeID][]forestall.Observed{}
	for i := range fleetSize {
		for _, r := range f.state.ResourcesOn(nodeName(i)) {
			probe := forestall.Evidence{Resource: r.ID, Signal: "probe.port", Cause: forestall.CauseHost, Unit: "seconds", Measure: f.rand.Float64() / 1000, At: f.now, TTL: forestall.Duration(evidence.TTL)}
			memory := probe
			memory.Signal, memory.Unit, memory.Limit = "memory.used.forecast", "bytes", 100
			o := forestall.Observed{Resource: r.ID, Running: "yes", Ready: !f.has("unready", r.ID), Address: r.Address, Data: f.replication(r), At: f.now}
			switch {
			case f.has("probe", r.ID):
				probe.Value, probe.PassedBefore = 1, true
			case f.has("inconclusive", r.ID):
				probe.Signal, probe.Failure = probe.Signal+forestall.InconclusiveSuffix, forestall.ProbeInconclusive
			case f.has("risk", r.ID):
				memory.Value = 0.95
			case f.has("slight", r.ID): // too low to be urgent
				memory.Value = 0.15
			case f.has("config", r.ID):
				g, _ := f.state.Group(r.Group)
				o.Config = &forestall.ConfigState{Spec: g.SpecFor(r).Digest(), Error: "rejected"}
			}
			for k := 0; k < 3 && (k == 0 || !f.has("unprobed", r.ID)); k++ {
				items[nodeName(i+3*k)] = append(items[nodeName(i+3*k)], probe)
			}
			if observed[r.Node] = append(observed[r.Node], o); !f.has("sensor", r.ID) {
				items[r.Node] = append(items[r.Node], memory)
			}
		}
	}
	for i := range fleetSize {
		for _, store := range f.stores {
			if n := nodeName(i); !f.has("silent", n) {
				store.Report(n, f.now, items[n], observed[n], nil)
			}
		}
	}
}

func (f *randomFleet) Checks(g forestall.GroupID) (all []scheduler.TakeoverCheck) {
	for _, r := range f.state.ResourcesOf(g) {
		c := scheduler.TakeoverCheck{TakeoverTarget: scheduler.TakeoverTarget{Node: r.Node, Resource: r.ID}, At: f.now}
		if f.has("check", r.Node) {
			c.Blocker = "the program is missing"
		}
		all = append(all, c)
	}
	return all
}

func (f *randomFleet) RouterError(_ forestall.GroupID, n forestall.NodeID) string {
	return map[bool]string{true: "the port is in use"}[f.has("router", n)]
}

func (*randomFleet) Voters() []scheduler.Voter                  { return nil }
func (*randomFleet) Connected(forestall.NodeID) bool            { return true }
func (*randomFleet) Assign(fsm.State)                           {}
func (*randomFleet) Order(fsm.State, forestall.Task, time.Time) {}
func (*randomFleet) Peers() map[forestall.NodeID]string         { return nil }
func (*randomFleet) Decided(forestall.Decision)                 {}
func (*randomFleet) Ended(forestall.Operation)                  {}
func (*randomFleet) Foretold(time.Duration)                     {}

func TestIncrementalResultsEqualAFullRecomputation(t *testing.T) {
	const quietFor, seconds = 15, 120
	for seed := range uint64(2) {
		f := newRandomFleet(t, seed)
		store, cache := f.stores[0], new(groupstatus.Cache)
		loop := reconcile.New(reconcile.Config{
			Since: f.now, State: func() fsm.State { return f.state }, Propose: f.propose, Seen: store, Leases: lease.New(4*time.Second, f.now),
			Agents: f, Listener: f, Log: slog.New(slog.DiscardHandler),
		})
		m := &Monitor{cfg: Config{Planner: loop, Evidence: store, Scanned: func(fsm.State, scheduler.View) {}}}
		seen := map[string]bool{}
		for second := range seconds {
			if f.now = f.now.Add(time.Second); second > quietFor && second%2 == 0 {
				f.disturb(second / 2)
			}
			f.report()
			for range time.Second / reconcile.TickEvery {
				loop.Tick()
				for more := true; more; {
					more = loop.Pass(t.Context(), f.now)
				}
			}
			same := func(what, got, want any) {
				if !reflect.DeepEqual(got, want) {
					t.Fatalf("seed %d, second %d, %v:\n got %+v\nwant %+v", seed, second, what, got, want)
				}
			}
			// The incremental results come first, because a full view renews the stamps.
			alerts, in := m.conditions(f.state, ServerHealth{}, f.now)
			survey, statuses := cache.Survey(f.state, store, f.now), map[forestall.GroupID]groupstatus.Status{}
			for g := range f.state.Groups() {
				statuses[g.Spec.ID] = survey.Of(g)
			}
			if second == quietFor {
				same("groups evaluated in a quiet fleet", []int{len(in.groups), survey.Evaluated}, []int{0, 0})
			}

			all := ruleInput{state: f.state, view: store.View(f.state, f.now), host: store.Host, now: f.now}
			fresh := new(groupstatus.Cache).Survey(f.state, store, f.now)
			for g := range f.state.Groups() {
				same(g.Spec.ID, statuses[g.Spec.ID], fresh.Of(g))
				seen[string(statuses[g.Spec.ID].Protection.State)] = true
				if d, ok := loop.Decision(g.Spec.ID); ok {
					all.decisions = append(all.decisions, d)
				}
			}
			same("alerts", alerts, all.alerts())
			for _, a := range alerts {
				seen[a.Name] = true
			}
			f.stores[1].Tick(f.state, f.now)
			for r := range f.state.Resources() {
				got, _ := store.Score(r.ID, f.now)
				want, _ := f.stores[1].Score(r.ID, f.now)
				same(r.ID, got, want)
			}
			same("changes of health that the passes missed", slices.DeleteFunc(scheduler.Assess(f.state, all.view, f.now), func(c fsm.Command) bool {
				_, changesHealth := c.(fsm.Transition)
				return !changesHealth
			}), []fsm.Command(nil))
		}
		if len(seen) < 6 {
			t.Errorf("seed %d covered only %v", seed, seen)
		}
	}
}
