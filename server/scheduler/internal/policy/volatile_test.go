package policy

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// crashedRedis returns a Redis group whose primary has exited.
func crashedRedis(appendOnly string) situation.Snapshot {
	in := fixture.Database()
	in.Spec.Driver, in.Spec.Redis = "redis", &forestall.RedisSpec{Settings: map[string]string{"AppendOnly": appendOnly, "save": "60 1"}}
	in.Members[0].Health, in.Members[0].HealthSince, in.Members[0].Seen.Running = forestall.HealthFailed, fixture.Noon, "no"
	in.Members[0].Seen.PassingFrom = nil
	return in
}

func TestRestartOfMemoryOnlyPrimaryCannotEraseStandbyData(t *testing.T) {
	autonomy := func(all forestall.Autonomy, kind forestall.OperationKind) func(*situation.Snapshot) {
		return func(in *situation.Snapshot) {
			in.Spec.Policy.Autonomy, in.Spec.Policy.AutonomyFor = all, map[forestall.OperationKind]forestall.Autonomy{kind: forestall.Auto}
		}
	}
	manual := func(in *situation.Snapshot) { in.Asked = &situation.Request{By: "alice", Kind: forestall.Restart} }
	for name, c := range map[string]struct {
		change func(*situation.Snapshot)
		want   forestall.OperationKind
		reason string
	}{
		"auto":                      {autonomy(forestall.Auto, forestall.Drill), forestall.Failover, ""},
		"automatic failover":        {autonomy(forestall.Auto, forestall.Failover), forestall.Failover, ""},
		"approve":                   {autonomy(forestall.Approve, forestall.Restart), forestall.Failover, "approval needed"},
		"recommend":                 {autonomy(forestall.Recommend, forestall.Restart), "", "recommendation: fail over"},
		"started outside Forestall": {func(in *situation.Snapshot) { in.Members[0].Seen.Running, in.Members[0].Seen.ReadOnly = "yes", true }, forestall.Failover, ""},
		"standby is not ready":      {func(in *situation.Snapshot) { in.Members[1].Phase = forestall.Provisioning }, "", "group failover"},
		"standby runs again, but is not ready": {func(in *situation.Snapshot) {
			in.Members[1].Phase, in.Members[1].Seen.ReadOnly = forestall.Provisioning, true
		}, forestall.Restart, ""},
		"standby runs again, but has failed": {func(in *situation.Snapshot) {
			in.Members[1].Health, in.Members[1].Seen.ReadOnly = forestall.HealthFailed, true
		}, forestall.Restart, ""},
		"standby is not reporting":    {func(in *situation.Snapshot) { in.Members[1].Seen.At = fixture.Noon.Add(-time.Minute) }, "", "no recent report"},
		"standby has exited too":      {func(in *situation.Snapshot) { in.Members[1].Seen.Running = "no" }, forestall.Restart, ""},
		"no standby":                  {func(in *situation.Snapshot) { in.Members = in.Members[:1] }, forestall.Restart, ""},
		"manual restart":              {manual, "", "erase the data on shop-2"},
		"manual restart when it hung": {func(in *situation.Snapshot) { manual(in); in.Members[0].Seen.Running = "yes" }, "", "erase the data on shop-2"},
		"append-only file":            {func(in *situation.Snapshot) { *in = crashedRedis("yes") }, forestall.Restart, ""},
	} {
		t.Run(name, func(t *testing.T) {
			in := crashedRedis("no")
			c.change(&in)
			if d := Decide(in); d.Operation != c.want || !strings.Contains(d.Reason, c.reason) {
				t.Errorf("decided %q: %s", d.Operation, d.Reason)
			}
		})
	}
}
