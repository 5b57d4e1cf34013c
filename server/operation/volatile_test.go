package operation

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// redis returns a world with a Redis primary shop-1 and a standby shop-2.
func redis(t *testing.T, appendOnly string) *world {
	w := newWorld(t, forestall.Single)
	spec := w.group().Spec
	spec.Kind, spec.Driver, spec.Process, spec.Listen = forestall.Database, "redis", nil, &forestall.ListenSpec{Address: ":6380"}
	spec.Redis = &forestall.RedisSpec{PasswordFile: "/etc/pass", Settings: map[string]string{"appendonly": appendOnly}}
	w.setSpec(spec)
	w.place("shop-1", "e1", "east", "")
	w.place("shop-2", "w1", "west", "shop-1")
	return w
}

func TestRestartDoesNotPromotePrimaryThatLostData(t *testing.T) {
	for name, c := range map[string]struct {
		appendOnly string
		left       forestall.Position
	}{
		"empty":                 {"no", forestall.Position{}},
		"older snapshot":        {"no", forestall.Position{Timeline: 2, Offset: 1}},
		"lost append-only file": {"yes", forestall.Position{}},
	} {
		t.Run(name, func(t *testing.T) {
			w := redis(t, c.appendOnly)
			p, had := w.procs["shop-1"], w.procs["shop-2"].at
			p.running, p.writes, p.at, w.acked = false, false, c.left, 0
			w.step()
			if err := w.start(forestall.Restart, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
				t.Fatal(err)
			}
			if w.runUntilIdle(time.Minute); w.newest().State != forestall.FailedOperation || w.procs["shop-2"].at != had {
				t.Errorf("the standby had %s and has %s:\n%s", had, w.procs["shop-2"].at, w.out.String())
			}
		})
	}
}

func TestRollbackPromotesStandbyIfStoppedPrimaryLostItsData(t *testing.T) {
	w := redis(t, "no")
	w.procs["shop-1"].hidesPosition = true
	w.move(forestall.Switchover, "alice")
	w.reach("stop")
	w.agents["e1"].bad[forestall.VerbActivate], w.agents["e1"].forbids[forestall.VerbActivate] = "its data is older", true
	w.wantPrimary("shop-2", 30*time.Second)
}

func TestRestartStartsStoppedStandbyForTheComparison(t *testing.T) {
	w := redis(t, "yes")
	primary, standby := w.procs["shop-1"], w.procs["shop-2"]
	primary.running, primary.writes, standby.running = false, false, false
	w.step()
	if err := w.start(forestall.Restart, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
		t.Fatal(err)
	}
	if w.runUntilIdle(time.Minute); !standby.running || !primary.writes {
		t.Errorf("the standby runs: %t; the primary writes: %t\n%s", standby.running, primary.writes, w.out.String())
	}
}
