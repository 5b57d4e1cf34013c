package policy

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestMeasureUsesLongestRecentSuccessfulOperation(t *testing.T) {
	op := func(kind forestall.OperationKind, state forestall.OperationState, took time.Duration) forestall.Operation {
		return forestall.Operation{Kind: kind, State: state, CreatedAt: fixture.Noon, EndedAt: fixture.Noon.Add(took)}
	}
	got := situation.Measure(slices.Values([]forestall.Operation{
		op(forestall.PreProvision, forestall.Succeeded, 5*time.Hour),
		op(forestall.PreProvision, forestall.Succeeded, time.Hour),
		op(forestall.PreProvision, forestall.Succeeded, time.Second),
		op(forestall.PreProvision, forestall.FailedOperation, 9*time.Hour),
		op(forestall.PreProvision, forestall.Succeeded, time.Second),
		op(forestall.Failover, forestall.Succeeded, time.Hour),
		op(forestall.Migrate, forestall.Succeeded, time.Minute),
	}))
	if want := (situation.Durations{Provision: time.Hour, Move: time.Minute}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLeadTimesCoverWaitForNextMaintenanceWindow(t *testing.T) {
	const week = 7 * 24 * time.Hour
	opens := time.Date(2026, 1, 10, 23, 0, 0, 0, time.UTC)
	saturday := []forestall.Window{{Days: []string{"sat"}, Start: "23:00", End: "03:00"}}
	for name, c := range map[string]struct {
		windows       []forestall.Window
		at            time.Duration // after the window opens
		standby, move time.Duration // beyond the leads without windows
	}{
		"no windows":           {nil, 0, 0, 0},
		"long before":          {saturday, -2 * time.Hour, 0, 0},
		"in time to provision": {saturday, -time.Hour, week + time.Hour, 0},
		"after midnight":       {saturday, 2 * time.Hour, week - 2*time.Hour, week - 2*time.Hour},
		"closed":               {saturday, 4 * time.Hour, 0, 0},
	} {
		standby, move := situation.Durations{Provision: time.Hour, Move: 5 * time.Minute}.Leads(c.windows, opens.Add(c.at))
		if standby != 130*time.Minute+c.standby || move != 40*time.Minute+c.move {
			t.Errorf("%s: standby %s and move %s ahead", name, standby, move)
		}
	}
}
