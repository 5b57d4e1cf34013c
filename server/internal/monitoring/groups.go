package monitoring

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/install/diagnose"
	"github.com/forestall/forestall/internal/spec/specref"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/groupstatus"
)

const (
	// surveyFor is how long one survey is used. After that, new reports would seem to be from its future.
	surveyFor = 500 * time.Millisecond
	// environmentBudget bounds the plans for the loss of an environment, which are not cached.
	environmentBudget = time.Second
)

// checkGroups checks the groups that sees accepts. It makes no network calls.
func (c *clusterCheck) checkGroups(state fsm.State, sees func(forestall.GroupID) bool) {
	var survey *groupstatus.Survey
	var protection func(forestall.Group) forestall.Protection
	var surveyed time.Time
	began, unplanned := time.Now(), 0
	several := len(slices.Collect(state.Environments())) > 1
	for g := range state.Groups() {
		if g.Deleting || g.Spec.Stopped() || !sees(g.Spec.ID) {
			continue
		}
		if time.Since(surveyed) > surveyFor {
			surveyed = time.Now()
			survey, protection = c.Status.Survey(state, c.Evidence, surveyed.UTC()), c.Protection()
		}
		members := state.ResourcesOf(g.Spec.ID)
		c.report.Spec(g.Spec, slices.ContainsFunc(members, func(r forestall.Resource) bool {
			o, _ := c.Evidence.Observed(r.ID)
			return o.Config != nil && slices.ContainsFunc(o.Config.Pending, func(p forestall.PendingChange) bool { return specref.AwaitsCertificate(p.Field) })
		}))
		c.checkWriterFencing(g, members)
		c.checkBackups(g, members)
		c.checkDrills(g, members)
		for _, name := range c.UnfinishedRotations(g.Spec) {
			c.adviseGroup("secrets", g, "the previous value of secret "+name+" is still accepted",
				fmt.Sprintf("update the applications, then run: forestall secret rotate %s %s --finish", g.Spec.ID, name))
		}
		switch protected := c.checkProtection(g, survey.Of(g).Protection); {
		case !protected || !several:
		case time.Since(began) > environmentBudget:
			unplanned++
		default:
			c.checkEnvironmentLoss(g, protection(g).Environment)
		}
	}
	if unplanned > 0 {
		c.report.Problem(diagnose.Warning, "protection", "cluster", fmt.Sprintf("there was no time to plan the loss of an environment for %d groups", unplanned), "forestall environment plan-loss ENVIRONMENT")
	}
}

func (c *clusterCheck) adviseGroup(check string, g forestall.Group, detail, remedy string) {
	c.report.Advise(check, "group", string(g.Spec.ID), detail, remedy)
}

// checkProtection reports whether g would survive the loss of a host, if only with an operator's help.
func (c *clusterCheck) checkProtection(g forestall.Group, p forestall.Protection) bool {
	switch p.State {
	case forestall.Protected:
		c.report.Pass("protection")
	case forestall.ProtectedManually:
		c.adviseGroup("protection", g, "a failover would wait for an operator", "for the reason and the fix, run: forestall group describe "+string(g.Spec.ID))
	case forestall.Unprotected:
		c.adviseGroup("protection", g, "unprotected: "+p.Reason, withDescribe(p.Remedy, g))
	}
	return p.State == forestall.Protected || p.State == forestall.ProtectedManually
}

func (c *clusterCheck) checkEnvironmentLoss(g forestall.Group, p forestall.ProtectionLevel) {
	if p.State == forestall.Unprotected {
		c.adviseGroup("protection", g, "unprotected against the loss of its environment: "+p.Reason, withDescribe(p.Remedy, g))
	}
}

func withDescribe(remedy string, g forestall.Group) string {
	return cmp.Or(remedy, "remove the cause") + "; then check with: forestall group describe " + string(g.Spec.ID)
}

// checkWriterFencing checks that a single writer can be stopped while its agent cannot do that.
func (c *clusterCheck) checkWriterFencing(g forestall.Group, members []forestall.Resource) {
	for _, r := range members {
		if r.Role != forestall.RoleWriter || r.Fenceable != "" {
			continue
		}
		if n, _ := c.Evidence.Node(r.Node, time.Now()); n.FenceAgent == "" && n.Watchdog.State != evidence.WatchdogArmed && n.Watchdog.State != evidence.WatchdogIdle {
			c.adviseGroup("fencing", g, "neither a lease nor a fence device can stop the writer if its host is unreachable",
				"add the device to fencing in each server's configuration (docs/guides/fencing.md), then run on one server at a time: systemctl restart forestall-server")
		}
	}
}

// checkBackups checks what the primary last read from the repository.
func (c *clusterCheck) checkBackups(g forestall.Group, members []forestall.Resource) {
	can := g.Spec.Capabilities()
	i := slices.IndexFunc(members, func(r forestall.Resource) bool { return r.Role == forestall.RoleWriter })
	if can.Keys.Backups == "" || i < 0 {
		return
	}
	seen, _ := c.Evidence.Observed(members[i].ID)
	c.checkBackupState(g, can, cmp.Or(seen.Backup, new(forestall.BackupState)))
}

func (c *clusterCheck) checkBackupState(g forestall.Group, can forestall.Capabilities, b *forestall.BackupState) {
	describe := "for the details, run: forestall group describe " + string(g.Spec.ID)
	take := fmt.Sprintf("schedule this on each of its hosts (docs/guides/backups.md): sudo -u postgres /var/lib/forestall-agent/resources/%s.pgbackrest backup", g.Spec.ID)
	switch {
	case b.ArchiveError != "":
		c.adviseGroup("backups", g, "archiving fails", describe)
	case !can.Backups && !b.LastArchived.IsZero(): // another tool takes the backups
	case !can.Backups:
		c.adviseGroup("backups", g, "no backups are configured", diagnose.ChangeSpec("set "+can.Keys.Backups+" (docs/guides/backups.md)"))
	case b.RepositoryError != "":
		c.adviseGroup("backups", g, "the backup repository cannot be read", describe)
	case b.LastBackup.IsZero():
		c.adviseGroup("backups", g, "no backup is known", take)
	case b.Gap != "":
		c.adviseGroup("backups", g, "the archive has a gap since the last backup", take)
	case !b.Due.IsZero() && time.Now().After(b.Due):
		c.adviseGroup("backups", g, "the next backup is overdue", take)
	default:
		c.report.Pass("backups")
	}
}

func (c *clusterCheck) checkDrills(g forestall.Group, members []forestall.Resource) {
	age := g.Spec.WithDefaults().Policy.DrillAge
	switch {
	case age == nil || *age == 0 || !slices.ContainsFunc(members, func(r forestall.Resource) bool { return r.Role == forestall.RoleStandby }):
	case time.Since(g.DrilledAt) > age.D():
		c.adviseGroup("drills", g, "no drill has passed within policy.drill_age", "forestall group drill "+string(g.Spec.ID))
	default:
		c.report.Pass("drills")
	}
}
