package diagnosis

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/internal/verdict"
	"github.com/forestall/forestall/server/scheduler"
)

type evidence struct {
	score   forestall.FailureScore
	faults  []verdict.RouteFault
	items   []forestall.Evidence
	avoided []verdict.Avoidance
}

func (e evidence) Score(forestall.ResourceID, time.Time) (forestall.FailureScore, bool) {
	return e.score, e.score.Percent > 0
}
func (e evidence) Evidence(forestall.ResourceID) []forestall.Evidence { return e.items }
func (evidence) Waiting(forestall.OperationID) string                 { return "" }

var now = statetest.Noon.Add(time.Hour)

// shop returns the input for a healthy HTTP service, whose only instance and router are on n1.
func shop(t testing.TB, more ...fsm.Command) (Input, forestall.Group) {
	in := Input{State: statetest.Build(t, statetest.Serving(more...)...), Evidence: evidence{}, Now: now}
	in.View = scheduler.View{
		Since: statetest.Noon, Nodes: map[forestall.NodeID]scheduler.NodeObservation{"n1": {Alive: true, Connected: true}},
		Seen: map[forestall.ResourceID]facts.Observation{"shop-1": {At: now, Running: "yes", Ready: true, PassingFrom: []forestall.NodeID{"n1"}}},
	}
	g, _ := in.State.Group("shop")
	g.Spec.Listen = &forestall.ListenSpec{Protocol: "http"}
	return in, g
}

// failProbes lets the probes of shop-1 fail for a minute.
func failProbes(in Input, how forestall.ProbeFailure, status int) {
	since := now.Add(-time.Minute)
	in.View.Seen["shop-1"] = facts.Observation{
		At: now, Running: "yes", FailingFrom: []forestall.NodeID{"n1"}, FailingSince: since, SilentSince: since,
		Failure: how, FailureStatus: status, FailureWhy: "probe check on n1: exit status 2",
	}
}

func judged(in Input, g forestall.Group) Input {
	known := statetest.VerdictInput(in.State, in.View.Seen, in.Now)
	known.Evidence = in.Evidence.Evidence
	known.Routers = func(forestall.GroupID) verdict.Routers {
		return verdict.Routers{Faults: in.Evidence.(evidence).faults, Avoiding: in.Evidence.(evidence).avoided, Counted: in.Present}
	}
	known.Series = func(id forestall.ResourceID, signal string) (found forestall.Evidence) {
		for _, e := range in.Evidence.Evidence(id) {
			if e.Signal == signal {
				found = e
			}
		}
		return found
	}
	known.SilentSince = func(id forestall.NodeID) time.Time { return in.View.Nodes[id].Since }
	in.View.Verdicts = map[forestall.GroupID]verdict.Verdict{g.Spec.ID: verdict.Judge(known, g, &verdict.Verdict{})}
	return in
}

// want matches the severity and the answers, one per line, against a pattern.
func want(t *testing.T, in Input, g forestall.Group, pattern string) {
	t.Helper()
	d := Of(judged(in, g), g)
	lines := []string{d.GetSeverity(), d.GetClients()}
	for _, p := range d.GetProblems() {
		lines = append(lines, p.GetKind()+": "+p.GetHeadline())
	}
	lines = append(lines, d.GetResponse())
	for _, s := range d.GetNextSteps() {
		lines = append(lines, s.GetText()+" -> "+s.GetCommand())
	}
	if got := strings.Join(lines, "\n"); !regexp.MustCompile("(?s)" + pattern).MatchString(got) {
		t.Errorf("no match for %s in:\n%s", pattern, got)
	}
}

// fail lets a part of the requests fail for 20 s. Both numbers are rates.
func fail(in *Input, requests, errors float64) {
	const seconds = 20
	var counted served.Outages
	for i := range seconds {
		sum := func(rate float64) int { return int(rate*float64(i+1)) - int(rate*float64(i)) }
		counted.Add(served.Count{Done: sum(requests - errors), Failed: sum(errors)}, in.Now.Add(time.Duration(i+1-seconds)*time.Second))
	}
	in.Traffic, in.Present = &forestallpb.ClientTraffic{Requests: requests, Errors: errors}, counted.Present()
}

func TestFailedRequestsAreAProblemAlthoughTheChecksPass(t *testing.T) {
	in, g := shop(t)
	for _, tt := range []struct {
		requests, errors float64
		pattern          string
	}{
		{100, 8, `^warning\n8 % of the requests fail[^\n]*\nfailed-requests: [^\n]*\n[^\n]+\n[^\n]* -> forestall logs shop$`},
		{100, 90, `^critical\n90 % of the requests fail[^\n]*\nfailed-requests: `},
		{100, 0.5, `^\nserved`},
		{0.2, 0.1, `^\n50 % of`}, // one request
	} {
		fail(&in, tt.requests, tt.errors)
		want(t, in, g, tt.pattern)
	}

	in.Now = statetest.Noon.Add(3 * time.Second) // the rates still include the time before the instance started
	fail(&in, 100, 60)
	want(t, in, g, `^\n60 % of`)
}

func TestUnrelatedOperationDoesNotHideFailedRequests(t *testing.T) {
	in, g := shop(t, statetest.AddingStandby())
	fail(&in, 100, 90)
	want(t, in, g, `^critical\n[^\n]*\nfailed-requests: .* -> forestall logs shop$`)
}

func TestOperationThatWaitsForAPauseNamesIt(t *testing.T) {
	pause := forestall.Hold{Mode: forestall.Pause, Scope: forestall.ScopeGroup, Name: "shop", Reason: "audit", Actor: "operator"}
	in, g := shop(t, statetest.AddingStandby(), fsm.SetHold{Hold: pause})
	want(t, in, g, `\nend the pause, so that Forestall can act -> forestall pause off group shop$`)
}

func TestFailedRequestsDoNotHideTheStepForALimit(t *testing.T) {
	in, g := shop(t)
	fail(&in, 100, 8)
	in.Alerts = []forestall.Alert{{Name: "NearlyFull", Severity: "warning", Group: "shop", Subject: "shop-1/disk.used"}}
	want(t, in, g, `-> forestall forecast shop\n.* -> forestall logs shop$`)
}

func TestBriefSilenceOfARouterIsNoOutage(t *testing.T) {
	in, g := shop(t)
	in.View.Nodes["n1"] = scheduler.NodeObservation{Since: now.Add(-2 * time.Second)}
	want(t, in, g, `^\nthe checks pass`)
	in.View.Nodes["n1"] = scheduler.NodeObservation{Since: now.Add(-20 * time.Second)}
	want(t, in, g, `^critical\nno router[^\n]*\nrouter-lost: `)
}

func TestFaultOfTheReadOnlyAddressIsNoOutage(t *testing.T) {
	in, g := shop(t)
	const inUse = "listen tcp :5433: address already in use"
	fault := forestall.RouteFault{Group: "shop", Node: "n1", Error: inUse}
	in.Evidence = evidence{faults: []verdict.RouteFault{{RouteFault: fault, OnlyReads: true}}}
	want(t, in, g, `^warning\nthe checks pass[^\n]*\nroute-fails: .*:5433.*\nfix that on n1`)
	in.Evidence = evidence{faults: []verdict.RouteFault{{RouteFault: fault}}}
	want(t, in, g, `^critical\nno router`)
}

func TestProbeFailureOfAnEarlierAgentIsNotCalledAHang(t *testing.T) {
	in, g := shop(t)
	failProbes(in, "", 0)
	want(t, in, g, `probe-fails: shop-1 fails its health check \(exit status 2\)`)
}

func TestLongLockWaitIsReportedWithoutARepair(t *testing.T) {
	in, g := shop(t)
	wait := forestall.Evidence{Signal: "connections.blocked_for.level", Value: 1, Measure: 80, At: now}
	in.Evidence = evidence{items: []forestall.Evidence{wait}}
	want(t, in, g, `^warning\n.*lock-wait: shop-1 .* 80 s .*keeps measuring[^\n]*\nend the transaction[^\n]* -> $`)
	wait.At = now.Add(-time.Minute)
	in.Evidence = evidence{items: []forestall.Evidence{wait}}
	want(t, in, g, `^\n`)
}

func TestStoppedDependencyComesBeforeTheInstancesErrors(t *testing.T) {
	db := forestall.GroupSpec{ID: "db", Kind: forestall.Service, Driver: "process", Home: "east", WriterPolicy: forestall.Multi, State: "stopped"}
	in, g := shop(t, fsm.PutGroup{Spec: db})
	g.Spec.DependsOn = []forestall.GroupID{"db"}
	failProbes(in, forestall.ProbeWrongResponse, 500)
	want(t, in, g, `\ndependency-down: db[^\n]*\nprobe-fails: shop-1 returns HTTP 500.*\nrestore db first -> forestall group describe db$`)
}

func TestStoppedGroupHasNoProblem(t *testing.T) {
	in, g := shop(t, statetest.Failed())
	g.Spec.State, in.Traffic = "stopped", &forestallpb.ClientTraffic{Requests: 10, Errors: 10}
	want(t, in, g, `^\nthe group is stopped[^\n]*\n$`)
}

func TestStandbyThatReportsReadyButReceivesNothingIsAFault(t *testing.T) {
	standby := forestall.Resource{ID: "db-2", Role: forestall.RoleStandby, Phase: forestall.Steady, Health: forestall.Healthy, Tier: forestall.Hot}
	seen := facts.Observation{At: now, Running: "yes", Ready: true, Stalled: true}
	if fault, _ := verdict.FaultOf(&standby, &seen, now); !strings.Contains(fault.Sentence(now), "stopped receiving") {
		t.Errorf("got %+v", fault)
	}
}

func TestVerdictStatesOnlyTheShareOfTheGroup(t *testing.T) {
	op := forestall.Operation{
		Error: "at 50 %: shop-4 has failed: probe page on n1: refused", Steps: []forestall.StepRecord{{Name: "ramp-50"}},
		Progress: &forestall.RolloutProgress{Total: 2},
	}
	if got := Verdict(op).Sentence(now); !strings.Contains(got, "at 25 % of the traffic: shop-4 has failed") {
		t.Errorf("got %q", got)
	}
}

func TestOnlyAnUndoneRolloutIsCalledRolledBack(t *testing.T) {
	for state, text := range map[forestall.OperationState]string{forestall.Undone: "rolled back", forestall.FailedOperation: ""} {
		in, g := shop(t)
		g.Spec.Driver, g.Spec.Listen, g.Spec.Process = "process", nil, &forestall.ProcessSpec{Command: []string{"${artifact}"}, Artifact: "v1"}
		rollout := statetest.Repairing(forestall.Rollout, forestall.Running, statetest.Noon)
		rollout.Operation.Rollout = &forestall.RolloutSpec{Artifact: "v2", Steps: []int{100}, Soak: forestall.Duration(time.Minute)}
		undo := fsm.AdvanceOperation{ID: "op2", From: "restart", To: "undo", Undo: true}
		commands := statetest.Serving(rollout, undo, fsm.EndOperation{ID: "op2", State: state, Error: "no slot"})
		commands[3] = fsm.PutGroup{Spec: g.Spec}
		in.State = statetest.Build(t, commands...)
		if got := Of(in, g).GetRollout(); got != text {
			t.Errorf("%s: got %q, want %q", state, got, text)
		}
	}
}

func TestRejectedProbeIsNoReasonForARestart(t *testing.T) {
	for status, served := range map[int]bool{401: false, 404: true, 500: true} {
		in, g := shop(t)
		failProbes(in, forestall.ProbeWrongResponse, status)
		seen := in.View.Seen["shop-1"]
		seen.Serving, seen.ClientsServed, seen.ErrorsSince = served, served, seen.FailingSince
		in.View.Seen["shop-1"] = seen
		want(t, in, g, `to its health check[^\n]*\n[^\n]*\ncheck the probe[^\n]* -> $`)
	}
}

func TestRestartThatDoesNotEndIsAnOutageWithACause(t *testing.T) {
	restart := statetest.Repairing(forestall.RollingRestart, forestall.Running, statetest.Noon)
	restart.Operation.Step, restart.Operation.RequestedBy = "restart-shop-1", "ann"
	in, g := shop(t, fsm.InitCluster{ID: "c1", LeaseTTL: 4 * time.Second, Rules: fsm.Newest}, restart)
	failProbes(in, forestall.ProbeWrongResponse, 401)
	want(t, in, g, `^critical\n.*\nprobe-fails: shop-1 returns HTTP 401.* -> forestall operation describe op2$`)
	in.Now = statetest.Noon.Add(3 * time.Second)
	want(t, in, g, `^info\n`)
}

func TestFrozenPrimaryIsReportedWithItsSetting(t *testing.T) {
	in, g := shop(t)
	seen := in.View.Seen["shop-1"]
	seen.FrozenBy = "default_transaction_read_only"
	in.View.Seen["shop-1"] = seen
	want(t, in, g, `^warning\nwrites fail[^\n]*\nwrites-frozen: .*default_transaction_read_only is on\n[^\n]*\n[^\n]*turn that setting off[^\n]* -> $`)
}

func TestLimitThatIsReachedExplainsAnOverload(t *testing.T) {
	in, g := shop(t)
	seen := in.View.Seen["shop-1"]
	seen.Service = facts.Service{Since: now.Add(-time.Minute), Lost: 26, Cause: facts.ByLoad}
	in.View.Seen["shop-1"] = seen
	in.Evidence = evidence{items: []forestall.Evidence{{Signal: "connections.used.forecast", Measure: 97, Limit: 97, Unit: "count", At: now}}}
	want(t, in, g, `\nforecast: shop-1 has reached a limit: the number of connections is at 97 of 97\n.*\nstop the culprit[^\n]* -> forestall forecast shop$`)
	for _, e := range []forestall.Evidence{{Signal: "connections.used.forecast", Measure: 96}, {Signal: "disk.inodes.forecast", Measure: 97}} {
		e.Limit, e.Unit, e.At = 97, "count", now
		in.Evidence = evidence{items: []forestall.Evidence{e}}
		want(t, in, g, `^warning\n[^\n]*\nloses-requests: `)
	}
}

func TestHostOfAnInstanceThatHasJustRestartedIsNotCalledSilent(t *testing.T) {
	r := forestall.Resource{ID: "shop-1", Role: forestall.RoleServing, Phase: forestall.Steady, Health: forestall.Unknown}
	for running, silent := range map[string]bool{"yes": false, "unknown": true} {
		if _, ok := verdict.FaultOf(&r, &facts.Observation{At: now, Running: running}, now); ok != silent {
			t.Errorf("running is %s: has a fault: %t", running, ok)
		}
	}
}

func TestInstanceThatTheRouterAvoidsHasAFault(t *testing.T) {
	in, g := shop(t)
	g.Route.Endpoints = append(g.Route.Endpoints, forestall.Endpoint{Resource: "shop-2", Weight: 100})
	in.Traffic = &forestallpb.ClientTraffic{Requests: 10}
	in.Evidence = evidence{avoided: []verdict.Avoidance{{Resource: "shop-1", Node: "n1", Why: "it is slow"}}}
	want(t, in, g, `^warning\n.*\navoided: shop-1 .*: it is slow\n.*\nrestart shop-1`)
}

// BenchmarkOf diagnoses one group in a state with 2,000 groups and 1,000 nodes.
func BenchmarkOf(b *testing.B) {
	var fleet []fsm.Command
	for i := range 1000 {
		name := fmt.Sprint("x", i)
		fleet = append(fleet, fsm.PutNode{Node: forestall.Node{ID: forestall.NodeID(name), Environment: "east", Address: name, Slots: 4, InstanceID: name}})
		for _, id := range []string{name + "a", name + "b"} {
			spec := forestall.GroupSpec{ID: forestall.GroupID(id), Kind: forestall.Service, Driver: "fake", Home: "east", WriterPolicy: forestall.Multi}
			fleet = append(fleet, fsm.PutGroup{Spec: spec})
		}
	}
	for name, fault := range map[string][]fsm.Command{"healthy": nil, "down": {statetest.Failed()}} {
		in, g := shop(b, append(fault, fleet...)...)
		for n := range in.State.Nodes() {
			in.View.Nodes[n.ID] = scheduler.NodeObservation{Alive: true, Connected: true}
		}
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				Of(in, g)
			}
		})
	}
}

func TestStepsAfterTheExitOfAPrimaryWithoutALog(t *testing.T) {
	copying := fsm.AddResource{Claim: "op3", Resource: forestall.Resource{ID: "shop-2", Group: "shop", Node: "n1", Tier: forestall.Hot}}
	ready := fsm.Transition{
		Resource: "shop-2", Trigger: fsm.TriggerReady, Role: forestall.RoleStandby, Phase: forestall.Steady, Health: forestall.Healthy,
		Tier: forestall.Hot, Address: "10.0.0.1:81", ReadyAt: statetest.Noon, Operation: "op3", Epoch: 2,
	}
	commands := []fsm.Command{statetest.AddingStandby(), copying, ready, fsm.EndOperation{ID: "op3", State: forestall.Succeeded}, statetest.Failed()}
	unready := fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerUnready, Phase: forestall.Provisioning, Reason: "it has no source"}
	for pattern, more := range map[string][]fsm.Command{
		`
fail over to shop-2 -> forestall group failover shop$`: nil, // its writes are not proven
		`
run forestall group failover shop --accept-data-loss to keep that data[^
]*$`: {unready},
	} {
		in, g := shop(t, append(commands, more...)...)
		g.Spec.Kind, g.Spec.Driver, g.Spec.WriterPolicy = forestall.Database, "redis", forestall.Single
		g.Spec.Redis = &forestall.RedisSpec{Settings: map[string]string{"appendonly": "no"}}
		in.View.Seen["shop-1"] = facts.Observation{At: now, Running: "no"}
		in.View.Seen["shop-2"] = facts.Observation{At: now, Running: "yes"}
		want(t, in, g, pattern)
	}
}

func TestStandbyThatMayHaveLostWritesInACrashBlocksTheFailover(t *testing.T) {
	standby := forestall.Resource{ID: "db-2", Role: forestall.RoleStandby, Phase: forestall.Steady, Health: forestall.Healthy}
	for crashed, want := range map[bool]facts.LossKind{false: facts.LossNone, true: facts.LossUnproven} {
		c := facts.CopyOf(&standby, true, &facts.Observation{At: now, Running: "yes", PositionLost: crashed}, now)
		can := forestall.Capabilities{HoldsData: true}
		can.Sync.Standbys = 1
		held := forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"db-2"}}
		loss := facts.LossOf(facts.Promotion{Can: &can, Candidate: c, Members: []facts.Copy{c}, Held: held})
		if loss.Kind != want || strings.Contains(loss.Why, "db-2 may have lost writes in a crash") != crashed {
			t.Errorf("crashed: %t, but the loss is %+v", crashed, loss)
		}
	}
}

func TestLogOfAHostThatIsOffIsNoNextStep(t *testing.T) {
	in, g := shop(t, statetest.Failed())
	in.View.Seen["shop-1"], in.View.Nodes["n1"] = facts.Observation{At: now, HostOff: true, Silent: true}, scheduler.NodeObservation{}
	k := examine(judged(in, g), g)
	k.failure = new(FailedOperation(forestall.Operation{Kind: forestall.Failover, Source: "shop-1", Error: "no standby can be promoted"}))
	if steps := k.nextSteps(); len(steps) == 0 || steps[0].GetText() != "bring n1 back" {
		t.Errorf("steps: %v", steps)
	}
}

func TestForecastNamesTheNearestLimit(t *testing.T) {
	in, g := shop(t)
	limit := func(signal string, in time.Duration) forestall.Evidence {
		left := forestall.Duration(in)
		when := &forestall.Forecast{Lower: left, Median: left, Upper: left}
		return forestall.Evidence{Signal: signal, Value: 0.9, Measure: 80, Limit: 100, At: now, ToLimit: when}
	}
	host, own := limit("host.memory.used.forecast", 6*time.Minute), limit("memory.cgroup.forecast", 2*time.Minute)
	score := forestall.FailureScore{Percent: 97, Why: []forestall.Contribution{{Signal: host.Signal}, {Signal: own.Signal}}}
	in.Evidence = evidence{score: score, items: []forestall.Evidence{host, own}}
	if p := Of(judged(in, g), g).GetProblems(); len(p) != 1 || p[0].GetName() != own.Signal {
		t.Errorf("got %v", p)
	}
}
