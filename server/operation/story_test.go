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

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

var update = flag.Bool("update", false, "write golden files instead of comparing them")

// TestStories plays testdata/*.txt. A line that is not indented is input, # a
// comment:
//
//	empty [single]                      a group without resources
//	adopted                             its first one runs on e1 before us
//	instances N                         that the spec wants
//	carrier, pair [single]              shop-1 serves on e1; and shop-2 stands by on w1
//	warm-up 3s                          of copies of reads, before a canary
//	third                               and shop-3 on w2
//	lost R                              it failed, seen by others than its agent
//	stuck R, replays R                  a standby of a single writer that replays no more
//	readonly R                          a writer that was started by other means than ours, and takes no writes
//	glass R                             a person makes it the writer without servers
//	unfenceable WORDS                   why the end of a lease stops nobody
//	down NODE, up NODE                  its agent, not what it started
//	start KIND [from=R] [to=R] [node=N] [by=WHO] [weights=R:N,...] [await] [gate=N] [window=09:00-16:00] [ask=URL] [mirror=2s] [base=NODE]
//	start rollout release=V ...         all at once, to a copy that is kept
//	run 10s, end                        rounds go by; until the operation ended
//	until STEP                          rounds go by until that step has begun
//	slow VERB NODE 5s, bad VERB NODE WORDS, good VERB NODE
//	silent NODE, back NODE              its agent cannot be heard
//	die R, revive R, unready R WORDS, ready R
//	errors R N                          connections the routers could not make
//	needs R 3 of 2                      processors for all of the work, and those that there are
//	linger R                            connections that do not end
//	deaf NODE                           its router applies no route
//	hold MODE SCOPE NAME, lift MODE SCOPE NAME
//	cancel, approve                     by alice
//	verdict pass|fail|inconclusive WORDS of a rollout's new release
//	pause, resume                       a rollout, by alice
//	headless 60s                        nobody leads; then another, who has seen nothing
//
// Below it, indented, is what came of it, and at the end how things are.
// TestStoriesEndTheSameUnderAnyLeader plays them again.
func TestStories(t *testing.T) {
	for name, lines := range stories(t) {
		t.Run(name, func(t *testing.T) {
			p := &player{t: t, dies: -1}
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
				if err := os.WriteFile(path, []byte(out.String()), 0o644); err != nil { //nolint:gosec // golden files are for all to read
					t.Fatal(err)
				}
				return
			}
			want, err := os.ReadFile(path) //nolint:gosec // a name of ours
			if err != nil {
				t.Fatal(err)
			}
			if d := diff.Diff(string(want), out.String()); d != "" {
				t.Errorf("(-want +got):\n%s", d)
			}
		})
	}
}

// TestStoriesEndTheSameUnderAnyLeader kills the leader in each round of each
// story.
func TestStoriesEndTheSameUnderAnyLeader(t *testing.T) {
	for name, lines := range stories(t) {
		t.Run(name, func(t *testing.T) {
			tell := func(dies int) *world {
				p := &player{t: t, dies: dies}
				for _, line := range lines {
					p.play(line)
				}
				return p.w
			}
			first := tell(-1)
			for dies := range first.rounds {
				// Between two rounds in which something happens, one is like the other.
				if !slices.Contains(first.eventful, dies) && !slices.Contains(first.eventful, dies-1) && dies%97 != 0 {
					continue
				}
				if got := tell(dies); got.summary() != first.summary() {
					t.Errorf("with a new leader after round %d of %d (-want +got):\n%s", dies, first.rounds, diff.Diff(first.summary(), got.summary()))
				}
			}
		})
	}
}

func stories(t *testing.T) map[string][]string {
	t.Helper()
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no stories: %v", err)
	}
	out := map[string][]string{}
	for _, f := range files {
		text, err := os.ReadFile(f) //nolint:gosec // ours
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
	t    *testing.T
	w    *world
	dies int // the round after which another leads; -1: none
}

func (p *player) step() {
	if p.w.rounds == p.dies {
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
	case "carrier", "pair":
		p.w = furnishedAs(p.t, cmp.Or(forestall.WriterPolicy(f[1]), forestall.Multi), f[0] == "pair")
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
	case "glass":
		w.glass[id] = w.now
	case "lost":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerExpire, Reason: "no report"})
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerFail, Observers: []forestall.NodeID{"w1", "w2"}, Reason: "no progress"})
	case "unwell":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerDegrade, Health: forestall.HealthDegraded, Reason: "score 90"})
	case "well":
		w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerClear, Health: forestall.Healthy, Reason: "score 0"})
	case "unfenceable":
		w.unfenceable = strings.Join(strings.Fields(line)[1:], " ")
	case "down", "up":
		w.agents[node].down = f[0] == "down"
	case "start":
		p.start(strings.Fields(line)[1:])
	case "run":
		for end := w.now.Add(p.duration(f[1])); w.now.Before(end) || w.strange > 0; {
			p.step()
		}
	case "end":
		for end := w.now.Add(15 * time.Minute); len(w.s.RunningOperations()) > 0; {
			if p.step(); !w.now.Before(end) {
				p.t.Fatalf("it has not ended after 15 min; it is in step %q", w.newest().Step)
			}
		}
		for range 8 { // the world comes to rest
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
		w.routers[node].deaf = true
	case "die", "revive":
		w.procs[id].running = f[0] == "revive"
	case "unready", "ready":
		w.unready[id] = strings.Join(strings.Fields(line)[2:], " ")
	case "errors":
		n := 0
		if _, err := fmt.Sscan(f[2], &n); err != nil {
			p.t.Fatal(err)
		}
		w.procs[id].failed = uint64(n) //nolint:gosec // small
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
			w.say("refused: %v", err)
		} else {
			p.check(w.apply("alice", c))
		}
	case "approve":
		p.check(w.apply("alice", fsm.ApproveOperation{ID: w.newest().ID, Actor: "alice", Reason: "go"}))
	case "headless":
		w.headless = true
		for end := w.now.Add(p.duration(f[1])); w.now.Before(end); {
			p.step()
		}
		w.headless = false
		w.newLeader()
	default:
		p.t.Fatalf("not a line of a story: %q", line)
	}
}

// cancel is what the API does; refusals are in the story.
func (w *world) cancel() {
	op := w.newest()
	var c fsm.Command = fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Message: "cancelled by alice", Undo: true}
	if op.State == forestall.AwaitingApproval {
		c = fsm.EndOperation{ID: op.ID, State: forestall.Cancelled, Error: "cancelled by alice"}
	}
	if err := w.apply("alice", c); err != nil {
		w.say("refused: %v", err)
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
