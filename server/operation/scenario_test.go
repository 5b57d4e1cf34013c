package operation

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	diff "github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

var update = flag.Bool("update", false, "write golden files instead of comparing them")

// TestScenarios runs the scripts in testdata/*.txt. Unindented lines are input, or comments
// that start with #:
//
//	empty [single]                      a group without resources
//	adopted                             the group adopts a server that runs on e1
//	instances N                         set instances in the spec
//	active, pair [single]               shop-1 serves on e1; pair adds the standby shop-2 on w1
//	warm-up 3s                          mirror read requests before the canary
//	third                               add shop-3 on w2
//	lost R                              probes from other nodes mark R as failed
//	degraded R, healthy R               set the health of R
//	stuck R, replays R                  a standby stops or resumes its replay
//	readonly R                          a writer was started outside Forestall and rejects writes
//	break-glass R                       an operator promotes R without servers
//	unfenceable WORDS                   why lease expiry does not stop the writer
//	down NODE, up NODE                  stop or start the agent, but not its workloads
//	start KIND [from=R] [to=R] [node=N] [by=WHO] [weights=R:N,...] [await] [gate=N] [window=09:00-16:00] [ask=URL] [mirror=2s] [base=NODE]
//	start rollout release=V ...         roll out to a retained instance in one step
//	run 10s, end                        run for a time, or until the operation ends
//	until STEP                          run until that step has begun
//	slow VERB NODE 5s, bad VERB NODE WORDS, good VERB NODE
//	silent NODE, back NODE              the agent stops or resumes reporting
//	die R, revive R, unready R WORDS, ready R
//	needs R 3 of 2                      CPUs needed for all traffic, and CPUs available
//	linger R                            connections to R stay open
//	deaf NODE                           the router ignores route updates
//	hold MODE SCOPE NAME, lift MODE SCOPE NAME
//	cancel, approve                     as the operator alice
//	verdict pass|fail|inconclusive WORDS  set the result of the canary analysis
//	pause, resume                       pause or resume a rollout, as alice
//	headless 60s                        no leader for a time, then a new one
//
// The indented lines after an input are the expected output, and the final state comes last.
// TestScenariosSurviveLeaderChange runs the same scripts.
func TestScenarios(t *testing.T) {
	for name, lines := range scenarios(t) {
		t.Run(name, func(t *testing.T) {
			p := &player{t: t, leaderDiesAt: -1}
			out := &strings.Builder{}
			for _, line := range lines {
				fmt.Fprintln(out, line)
				p.play(line)
				out.WriteString(p.w.out.String())
				p.w.out.Reset()
			}
			out.WriteString("ends\n" + p.w.summary())
			path := filepath.Join("testdata", name+".txt")
			if *update {
				if err := os.WriteFile(path, []byte(out.String()), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if d := diff.Diff(string(want), out.String()); d != "" {
				t.Errorf("(-want +got):\n%s", d)
			}
		})
	}
}

// TestScenariosSurviveLeaderChange replaces the leader in each round of each scenario. The
// final state must be the same.
func TestScenariosSurviveLeaderChange(t *testing.T) {
	for name, lines := range scenarios(t) {
		t.Run(name, func(t *testing.T) {
			runOnce := func(dies int) *world {
				p := &player{t: t, leaderDiesAt: dies}
				for _, line := range lines {
					p.play(line)
				}
				return p.w
			}
			first := runOnce(-1)
			for dies := range first.rounds {
				// Idle rounds are equivalent, so test only a sample of them.
				if !slices.Contains(first.eventful, dies) && !slices.Contains(first.eventful, dies-1) && dies%97 != 0 {
					continue
				}
				if got := runOnce(dies); got.summary() != first.summary() {
					t.Errorf("with a new leader after round %d of %d (-want +got):\n%s", dies, first.rounds, diff.Diff(first.summary(), got.summary()))
				}
			}
		})
	}
}

func scenarios(t *testing.T) map[string][]string {
	t.Helper()
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenarios: %v", err)
	}
	out := map[string][]string{}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for line := range strings.Lines(string(text)) {
			if line = strings.TrimRight(line, "\n"); !strings.HasPrefix(line, "  ") && line != "ends" {
				lines = append(lines, line)
			}
		}
		out[strings.TrimSuffix(filepath.Base(f), ".txt")] = lines
	}
	return out
}

type player struct {
	t            *testing.T
	w            *world
	leaderDiesAt int // round after which the leader changes, or -1
}

func (p *player) step() {
	if p.w.rounds == p.leaderDiesAt {
		p.w.newLeader()
	}
	p.w.step()
}

func (p *player) play(line string) {
	p.t.Helper()
	f := append(strings.Fields(line), "", "", "")
	rest := strings.Join(strings.Fields(line)[min(3, len(strings.Fields(line))):], " ")
	id, node, verb := forestall.ResourceID(f[1]), forestall.NodeID(f[1]), forestall.TaskVerb(f[1])
	w := p.w
	switch f[0] {
	case "", "#":
		if w == nil {
			p.w = newWorld(p.t, forestall.Multi)
			p.w.out.Reset()
		}
	case "empty":
		policy := forestall.Multi
		if f[1] != "" {
			policy = forestall.WriterPolicy(f[1])
		}
		p.w = newWorld(p.t, policy)
		p.w.out.Reset()
	case "active", "pair":
		p.w = worldWithPolicy(p.t, cmp.Or(forestall.WriterPolicy(f[1]), forestall.Multi), f[0] == "pair")
		p.w.rounds, p.w.eventful = 0, nil
	case "adopted":
		g, _ := w.s.Group(shop)
		g.Spec.Driver, g.Spec.Postgres = "postgres", &forestall.PostgresSpec{Adopt: &forestall.AdoptSpec{Node: "e1", DataDir: "/data"}}
		w.must(fsm.PutGroup{Spec: g.Spec})
		w.out.Reset()
	case "instances":
		g, _ := w.s.Group(shop)
		if _, err := fmt.Sscan(f[1], &g.Spec.Instances); err != nil {
			p.t.Fatal(err)
		}
		w.must(fsm.PutGroup{Spec: g.Spec})
		w.out.Reset()
	case "warm-up":
		g, _ := w.s.Group(shop)
		g.Spec.Policy.Canary.WarmUp = forestall.Duration(p.duration(f[1]))
		w.must(fsm.PutGroup{Spec: g.Spec})
		w.out.Reset()
	case "third":
		w.place("shop-3", "w2", "west", "shop-1")
		w.out.Reset()
	case "stuck", "replays":
		w.procs[id].stuck = f[0] == "stuck"
	case "readonly":
		w.procs[id].running, w.procs[id].writes, w.procs[id].until = true, false, time.Time{}
	case "break-glass":
		w.breakGlass[id] = w.now
	case "lost":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerExpire, Reason: "no report"})
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerFail, Observers: []forestall.NodeID{"w1", "w2"}, Reason: "no progress"})
	case "degraded":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerDegrade, Health: forestall.HealthDegraded, Reason: "score 90"})
	case "healthy":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerClear, Health: forestall.Healthy, Reason: "score 0"})
	case "unfenceable":
		w.unfenceable = strings.Join(strings.Fields(line)[1:], " ")
	case "down", "up":
		w.agents[node].down = f[0] == "down"
	case "start":
		p.start(strings.Fields(line)[1:])
	case "run":
		for end := w.now.Add(p.duration(f[1])); w.now.Before(end) || w.reconnectIn > 0; {
			p.step()
		}
	case "end":
		for end := w.now.Add(15 * time.Minute); len(w.s.RunningOperations()) > 0; {
			if p.step(); !w.now.Before(end) {
				p.t.Fatalf("it has not ended after 15 min; it is in step %q", w.newest().Step)
			}
		}
		for range 8 { // let pending tasks finish
			p.step()
		}
	case "until":
		for end := w.now.Add(10 * time.Minute); w.newest().Step != f[1]; {
			if p.step(); !w.now.Before(end) || w.newest().State.Final() {
				p.t.Fatalf("never came to %s; it is %s in step %q", f[1], w.newest().State, w.newest().Step)
			}
		}
	case "slow":
		w.agents[forestall.NodeID(f[2])].slow[verb] = p.duration(f[3])
	case "bad":
		w.agents[forestall.NodeID(f[2])].bad[verb] = rest
	case "forbid":
		a := w.agents[forestall.NodeID(f[2])]
		a.bad[verb], a.forbids[verb] = rest, true
	case "good":
		delete(w.agents[forestall.NodeID(f[2])].bad, verb)
	case "silent", "back":
		w.agents[node].silent = f[0] == "silent"
	case "deaf":
		w.routers[node].ignoresRoutes = true
	case "die", "revive":
		w.procs[id].running = f[0] == "revive"
	case "unready", "ready":
		w.unready[id] = strings.Join(strings.Fields(line)[2:], " ")
	case "needs":
		if _, err := fmt.Sscan(f[2]+" "+f[4], &w.procs[id].needs, &w.procs[id].cpus); err != nil {
			p.t.Fatal(err)
		}
	case "linger":
		for _, r := range w.routers {
			r.lingers[id] = true
		}
	case "hold":
		p.check(w.apply("alice", fsm.SetHold{Hold: forestall.Hold{Mode: forestall.Mode(f[1]), Scope: forestall.ScopeKind(f[2]), Name: f[3], Reason: "look", Actor: "alice"}}))
	case "lift":
		p.check(w.apply("alice", fsm.LiftHold{Mode: forestall.Mode(f[1]), Scope: forestall.ScopeKind(f[2]), Name: f[3], Actor: "alice"}))
	case "cancel":
		w.cancel()
	case "verdict":
		w.verdict = forestall.Verdict{Judgement: forestall.Judgement(f[1]), Why: strings.Join(strings.Fields(line)[2:], " ")}
	case "pause", "resume":
		turn := Pause
		if f[0] == "resume" {
			turn = Resume
		}
		if c, err := turn(w.newest(), f[0]+"d by alice"); err != nil {
			w.logf("refused: %v", err)
		} else {
			p.check(w.apply("alice", c))
		}
	case "approve":
		p.check(w.apply("alice", fsm.ApproveOperation{ID: w.newest().ID, Actor: "alice", Reason: "go"}))
	case "headless":
		w.leaderless = true
		for end := w.now.Add(p.duration(f[1])); w.now.Before(end); {
			p.step()
		}
		w.leaderless = false
		w.newLeader()
	default:
		p.t.Fatalf("invalid scenario line: %q", line)
	}
}

// cancel cancels the latest operation as the API does, and logs a rejection.
func (w *world) cancel() {
	op := w.newest()
	var c fsm.Command = fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Message: "cancelled by alice", Undo: true}
	if op.State == forestall.AwaitingApproval {
		c = fsm.EndOperation{ID: op.ID, State: forestall.Cancelled, Error: "cancelled by alice"}
	}
	if err := w.apply("alice", c); err != nil {
		w.logf("refused: %v", err)
	}
}

func (p *player) start(words []string) {
	p.t.Helper()
	by, kind := fsm.ActorPlanner, forestall.OperationKind(words[0])
	for _, word := range words[1:] {
		if key, value, _ := strings.Cut(word, "="); key == "by" {
			by = value
		}
	}
	p.check(p.w.start(kind, by, func(op *forestall.Operation) {
		op.Environment, op.Node, op.Tier = "west", "w1", forestall.Hot
		if kind == forestall.Rollout {
			op.Rollout = &forestall.RolloutSpec{Artifact: "v2", Steps: []int{5, 50, 100}, Soak: forestall.Duration(2 * time.Second)}
		}
		for _, word := range words[1:] {
			switch key, value, _ := strings.Cut(word, "="); key {
			case "from":
				op.Source = forestall.ResourceID(value)
			case "to":
				op.Destination = forestall.ResourceID(value)
			case "tier":
				op.Tier = forestall.Tier(value)
			case "node":
				op.Node = forestall.NodeID(value)
				if value == "e1" {
					op.Environment = "east"
				}
			case "gate":
				gate := 0
				_, err := fmt.Sscan(value, &gate)
				p.check(err)
				op.Rollout.Approve = []int{gate}
			case "window":
				start, end, _ := strings.Cut(value, "-")
				op.Rollout.Windows = []forestall.Window{{Start: start, End: end}}
			case "mirror":
				op.Rollout.Mirror = forestall.Duration(p.duration(value))
			case "base":
				op.Rollout.Baseline, op.Baseline, op.BaselineNode = true, op.Destination+"-base", forestall.NodeID(value)
			case "ask":
				op.Rollout.Gate = value
			case "release":
				op.Rollout.Artifact, op.Rollout.Steps = value, []int{100}
			case "await":
				op.State = forestall.AwaitingApproval
			case "predicted":
				op.Predictive = true
			case "weights":
				op.Weights = map[forestall.ResourceID]int{}
				for pair := range strings.SplitSeq(value, ",") {
					id, n, _ := strings.Cut(pair, ":")
					weight := 0
					if _, err := fmt.Sscan(n, &weight); err != nil {
						p.t.Fatal(err)
					}
					op.Weights[forestall.ResourceID(id)] = weight
				}
			}
		}
	}))
}

func (p *player) duration(s string) time.Duration {
	d, err := time.ParseDuration(s)
	p.check(err)
	return d
}

func (p *player) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}
