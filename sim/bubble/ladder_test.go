package bubble

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/fake"
)

// incidentOf returns a lasting fault of the first generated group that fits, alone in its fleet.
func incidentOf(fault faultKind, fits func(forestall.GroupSpec) bool) incident {
	for seed := uint64(1); ; seed++ {
		if in := generateBriefIncident(seed); len(in.groups) == 1 && !in.threeServers && in.fenced["east-1"] && fits(in.groups[0].GroupSpec) {
			in.fault, in.before, in.standby, in.times, in.lasts = fault, "", false, 1, time.Minute
			return in
		}
	}
}

func TestGroupDownNamesTheCommandThatAcceptsDataLoss(t *testing.T) {
	in := incidentOf(hostIsolation, func(g forestall.GroupSpec) bool { return g.Postgres != nil && g.Postgres.SyncStandbys() == 0 })
	in.groups[0].Policy.AutonomyFor = nil
	synctest.Test(t, func(t *testing.T) {
		r := startIncident(t, in, forestall.Auto)
		got := r.play(in.lasts).got[in.groups[0].ID]
		if alerts := r.State().Alerts(); len(got.raised) != 1 || !slices.ContainsFunc(alerts, func(a forestall.Alert) bool {
			return a.Name == "GroupDown" && strings.Contains(a.Summary, "--accept-data-loss")
		}) {
			t.Errorf("%v: %v", got, alerts)
		}
	})
}

func TestVMThatCannotMigrateOffLossyLinkIsRestartedElsewhere(t *testing.T) {
	in := incidentOf(packetLoss, func(g forestall.GroupSpec) bool {
		return g.Kind == forestall.VM && g.Libvirt.Storage == forestall.StorageShared && g.WriterPolicy != forestall.Multi
	})
	in.groups[0].Policy.OnFailure.Grace, in.lasts = forestall.Duration(10*time.Second), 150*time.Second
	synctest.Test(t, func(t *testing.T) {
		r := startIncident(t, in, forestall.Auto)
		r.world.Impair(func(group forestall.GroupID, i fake.Instance) fake.Impairment {
			m := r.impairment(group, i)
			m.NoMigration = true
			return m
		})
		o := r.play(in.lasts)
		if got := o.got[in.groups[0].ID]; slices.Max(got.failed) > 2*time.Minute || got.kills != 1 || len(o.unsafe)+len(o.poweredOff) > 0 {
			t.Errorf("%v %v\n%s", got, o.unsafe, strings.Join(o.history, "\n"))
		}
		// On a flapping link, a delay between the attempts would miss the time for which it is up.
		tried := slices.DeleteFunc(slices.Collect(r.State().History(in.groups[0].ID)), func(op forestall.Operation) bool { return op.Kind != forestall.Migrate })
		slices.SortFunc(tried, func(a, b forestall.Operation) int { return a.CreatedAt.Compare(b.CreatedAt) })
		if len(tried) != 2 || tried[1].CreatedAt.Sub(tried[0].EndedAt) > 2*time.Second {
			t.Errorf("want two migrations in quick succession, got %d:\n%s", len(tried), strings.Join(o.history, "\n"))
		}
	})
}

func TestLeaderAloneCannotFailResourceWithInconclusiveProbes(t *testing.T) {
	in := incidentOf(hostContact, func(g forestall.GroupSpec) bool {
		return g.Postgres != nil && g.Postgres.SyncStandbys() == 1 && g.Policy.OnFailure.Grace == 0
	})
	in.before, in.lasts = brokenProbes, 30*time.Second
	checkIncident(t, in)
}
