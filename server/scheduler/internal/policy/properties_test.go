package policy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// anyTime draws the current time, an earlier or later time, or the zero time.
func anyTime(t *rapid.T, name string) time.Time {
	s := rapid.SampledFrom([]int{0, -1, -4, -5, -6, -61, -3700, 1, 2, 3, 600, 1 << 30, 1 << 40}).Draw(t, name)
	if s == 1<<40 {
		return time.Time{}
	}
	return fixture.Noon.Add(time.Duration(s) * time.Second)
}

// anySnapshot draws one of the snapshots in situations and applies a few random changes.
func anySnapshot(t *rapid.T) situation.Snapshot {
	kinds := []forestall.OperationKind{forestall.Switchover, forestall.PreProvision, forestall.Failover, forestall.Restart, forestall.Deprovision, forestall.Failback, forestall.Drill}
	in := fixture.Situations[rapid.SampledFrom(kinds).Draw(t, "situation")]()
	for range rapid.IntRange(0, 6).Draw(t, "changes") {
		m := &in.Members[rapid.IntRange(0, len(in.Members)-1).Draw(t, "member")]
		switch rapid.IntRange(0, 16).Draw(t, "change") {
		case 0:
			m.Role = rapid.SampledFrom([]forestall.Role{forestall.RoleNone, forestall.RoleStandby, forestall.RoleServing}).Draw(t, "role")
		case 1:
			m.Health = rapid.SampledFrom([]forestall.Health{forestall.Healthy, forestall.HealthDegraded, forestall.HealthFailed, forestall.Unknown}).Draw(t, "health")
		case 2:
			m.Phase = rapid.SampledFrom([]forestall.Phase{forestall.Steady, forestall.Provisioning, forestall.Activating, forestall.Draining, forestall.Quarantine, forestall.Retiring}).Draw(t, "phase")
		case 3:
			m.Score = nil
		case 4:
			m.Seen = nil
		case 5:
			if m.Score != nil {
				m.Score.At = anyTime(t, "score at")
			}
		case 6:
			if m.Seen != nil {
				m.Seen.At, m.Seen.ReadyAt = anyTime(t, "seen at"), anyTime(t, "ready at")
			}
		case 7:
			if m.Seen != nil {
				m.Seen.Running, m.Seen.Ready = rapid.SampledFrom([]string{"yes", "no", "unknown", ""}).Draw(t, "running"), rapid.Bool().Draw(t, "ready")
			}
		case 8:
			if m.Score != nil {
				p := rapid.IntRange(-1, 1001).Draw(t, "permille")
				m.Score.Permille, m.Score.Recent = p, slices.Repeat([]int{p}, rapid.IntRange(0, 32).Draw(t, "kept"))
			}
		case 9:
			if m.Score != nil {
				m.Score.Cause = rapid.SampledFrom([]forestall.CauseClass{"", forestall.CauseHost, forestall.CauseWorkload, forestall.CausePath, forestall.CauseSensor}).Draw(t, "cause")
			}
		case 10:
			n := &in.Places[rapid.IntRange(0, 1).Draw(t, "place")].Nodes[0]
			n.Alive, n.Connected, n.Used = rapid.Bool().Draw(t, "alive"), rapid.Bool().Draw(t, "connected"), rapid.IntRange(0, 5).Draw(t, "used")
		case 11:
			in.Spec.Policy.Autonomy = rapid.SampledFrom([]forestall.Autonomy{forestall.Observe, forestall.Recommend, forestall.Approve, forestall.Auto}).Draw(t, "autonomy")
		case 12:
			in.Holds = append(in.Holds, forestall.Hold{Mode: forestall.Pause, Scope: forestall.ScopeNode, Name: rapid.SampledFrom([]string{"east-1", "west-1"}).Draw(t, "held")})
		case 13:
			in.Spec.Standbys[0].When.Always = true
		case 14:
			m.Claim = "op-1"
		case 15:
			in.Members = append(in.Members, fixture.StandbyMember(forestall.ResourceID(fmt.Sprintf("shop-%d", 10+len(in.Members))), rapid.SampledFrom([]forestall.EnvironmentID{"east", "west"}).Draw(t, "where")))
		case 16:
			in.Status.CoolDownUntil = anyTime(t, "cool-down")
		}
	}
	return in
}

func find(in situation.Snapshot, id forestall.ResourceID) *situation.Member {
	for i := range in.Members {
		if in.Members[i].Resource.ID == id {
			return &in.Members[i]
		}
	}
	return nil
}

func TestNeverMovesToAStandbyThatIsNotReady(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := anySnapshot(t)
		d := Decide(in)
		if d.Operation == "" {
			return
		}
		if g := d.Vetoed(); g != nil || d.Autonomy != forestall.Auto && d.Autonomy != forestall.Approve {
			t.Fatalf("%s although %v vetoes, autonomy %s", d.Operation, g, d.Autonomy)
		}
		src, dst := find(in, d.Source), find(in, d.Destination)
		for _, m := range []*situation.Member{src, dst} {
			if m != nil && slices.ContainsFunc(in.Holds, func(h forestall.Hold) bool { return h.Name == string(m.Node) }) {
				t.Fatalf("%s touches %s, whose node is held", d.Operation, m.Resource.ID)
			}
		}
		switch d.Operation {
		case forestall.Switchover, forestall.Failover, forestall.Failback:
			ok := dst != nil && dst != src && dst.Role == forestall.RoleStandby && dst.Phase == forestall.Steady && dst.Health != forestall.HealthFailed && dst.Claim == "" &&
				dst.Seen != nil && dst.Seen.Ready && dst.Seen.Running != "no" &&
				fixture.Noon.Sub(dst.Seen.ReadyAt) <= 5*time.Second && dst.Seen.ReadyAt.Sub(fixture.Noon) <= 2*time.Second
			if !ok {
				t.Fatalf("%s to %+v", d.Operation, dst)
			}
		case forestall.PreProvision:
			if dst != nil || d.Node == "" || d.Environment == "" || d.Tier == "" {
				t.Fatalf("placed as %s on %q in %q", d.Destination, d.Node, d.Environment)
			}
		case forestall.Deprovision:
			if dst == nil || dst.IsActive() || dst.Claim != "" {
				t.Fatalf("retires %+v", dst)
			}
		case forestall.Restart:
			if !src.IsActive() || src.Health != forestall.HealthFailed || src.Seen.Running != "no" {
				t.Fatalf("restarts %+v", src)
			}
		}
		if d.Operation == forestall.Switchover && (src.Score.Cause != forestall.CauseHost || fixture.Noon.Sub(src.Score.At) > 5*time.Second || in.Status.CoolDownUntil.After(fixture.Noon)) {
			t.Fatalf("switchover from %+v", src.Score)
		}
	})
}

func TestNoOperationWithoutValidEvidence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := anySnapshot(t)
		for i := range in.Members {
			m := &in.Members[i]
			switch rapid.IntRange(0, 3).Draw(t, "how") {
			case 0:
				m.Score, m.Seen = nil, nil
			case 1:
				at := fixture.Noon.Add(-time.Duration(rapid.IntRange(5001, 1<<30).Draw(t, "age")) * time.Millisecond)
				m.Score, m.Seen = &situation.Score{Permille: 900, Recent: []int{900, 900, 900}, Cause: forestall.CauseHost, At: at}, &situation.Observation{Running: "no", Ready: true, At: at, ReadyAt: fixture.Noon}
			case 2:
				at := fixture.Noon.Add(time.Duration(rapid.IntRange(2001, 1<<30).Draw(t, "ahead")) * time.Millisecond)
				m.Score, m.Seen = &situation.Score{Permille: 900, Recent: []int{900, 900, 900}, Cause: forestall.CauseHost, At: at}, &situation.Observation{Running: "no", Ready: true, At: at, ReadyAt: fixture.Noon}
			case 3:
				absurd := rapid.SampledFrom([]int{-1, 1001, -1 << 62, 1 << 62}).Draw(t, "absurd")
				m.Score, m.Seen = &situation.Score{Permille: absurd, Recent: []int{absurd, 900, 900, 900, 900}, Cause: forestall.CauseHost, At: fixture.Noon}, nil
			}
		}
		if d := Decide(in); d.Operation != "" {
			t.Fatalf("%s: %s", d.Operation, d.Reason)
		}
	})
}

func TestDecideIsDeterministic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := anySnapshot(t)
		d := Decide(in)
		one, err := json.Marshal(d)
		if err != nil {
			t.Fatal(err)
		}
		two, _ := json.Marshal(Decide(in))
		back, err := DecodeSnapshot(d.Snapshot)
		if err != nil {
			t.Fatal(err)
		}
		three, _ := json.Marshal(Decide(back))
		if !bytes.Equal(one, two) || !bytes.Equal(one, three) {
			t.Fatalf("not the same:\n%s\n%s\n%s", one, two, three)
		}
	})
}
