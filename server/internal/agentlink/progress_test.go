package agentlink

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestNewSynchronousPrimaryAwaitsReports(t *testing.T) {
	for _, c := range []struct {
		spec forestall.PostgresSpec
		want bool
	}{
		{forestall.PostgresSpec{}, false},
		{forestall.PostgresSpec{Sync: 1, SyncPolicy: forestall.StrictSync}, true},
		{forestall.PostgresSpec{Sync: 1, SyncPolicy: "degrade_after 5s"}, true},
	} {
		g := forestall.Group{Spec: forestall.GroupSpec{Driver: "postgres", Postgres: &c.spec}, Sync: forestall.SyncState{Writer: "db-2"}}
		if got := awaitsReports(g); got != c.want {
			t.Errorf("sync_policy %q: got %t, want %t", c.spec.SyncPolicy, got, c.want)
		}
	}
}
