package fsm

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestUnreadyAsyncStandbyIsPromotableWhileItFlushesWAL(t *testing.T) {
	for _, consent := range []bool{true, false} {
		r := newReplica(t)
		r.world()
		s := spec("db", forestall.Single)
		s.Driver, s.Postgres = "postgres", &forestall.PostgresSpec{}
		if consent {
			s.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
		}
		r.setSpec(s)
		r.active("db", "db-1", "e1")
		r.standby("db", "db-2", "w1")
		r.must(Transition{Resource: "db-2", Trigger: TriggerUnready, Phase: forestall.Provisioning})
		if r.s.Successor(r.resource("db-2"), true) {
			t.Error("it is a successor although the primary works")
		}
		r.health("db-1", TriggerFail)
		for _, flushing := range []bool{true, false} {
			if got := r.s.Successor(r.resource("db-2"), flushing); got != (consent && flushing) {
				t.Errorf("consent %v, flushing %v: successor %v", consent, flushing, got)
			}
		}
	}
}

func TestAsyncStandbyThatFailedBeforeItsPrimaryIsNoSuccessor(t *testing.T) {
	r := newReplica(t)
	r.world()
	s := spec("db", forestall.Single)
	s.Driver, s.Postgres = "postgres", &forestall.PostgresSpec{}
	s.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
	r.setSpec(s)
	r.active("db", "db-1", "e1")
	r.standby("db", "db-2", "w1")
	r.health("db-1", TriggerFail)
	for earlier, want := range map[time.Duration]bool{sameFailureWindow: true, sameFailureWindow + time.Second: false} {
		standby := r.resource("db-2")
		standby.Health, standby.HealthSince = forestall.HealthFailed, r.resource("db-1").HealthSince.Add(-earlier)
		if got := r.s.Successor(standby, false); got != want {
			t.Errorf("failed %s before the primary: successor %v", earlier, got)
		}
	}
}
