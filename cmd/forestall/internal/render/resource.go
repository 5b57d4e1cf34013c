package render

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

// Resources draws a table of resources. It has a release column if any of them has a release.
func Resources(w io.Writer, all []*forestallpb.Resource) {
	header, hasReleases := "RESOURCE STATE ROLE HEALTH PHASE ENVIRONMENT NODE ADDRESS REASON", false
	if slices.ContainsFunc(all, func(r *forestallpb.Resource) bool { return r.GetArtifact() != "" }) {
		header, hasReleases = strings.Replace(header, "REASON", "RELEASE REASON", 1), true
	}
	var rows [][]string
	for _, r := range all {
		row := []string{r.GetId(), r.GetState(), roleText(r), r.GetHealth(), r.GetPhase(), r.GetEnvironment(), r.GetNode(), r.GetAddress()}
		if hasReleases {
			row = append(row, shortRelease(r.GetArtifact()))
		}
		rows = append(rows, append(row, r.GetReason()))
	}
	format.Table(w, header, rows)
}

// BriefResources draws a narrow table of resources. It gives a reason only for those that need attention,
// and that the diagnosis does not describe.
func BriefResources(w io.Writer, g *forestallpb.Group) {
	all := g.GetResources()
	hasReleases := slices.ContainsFunc(all, func(r *forestallpb.Resource) bool { return r.GetArtifact() != "" })
	hasReasons := false
	var rows [][]string
	for _, r := range all {
		row := []string{r.GetId(), r.GetState(), roleText(r), r.GetEnvironment(), r.GetNode(), r.GetAddress()}
		if hasReleases {
			row = append(row, shortRelease(r.GetArtifact()))
		}
		note := format.If(!Diagnosed(g, r.GetId()), notableReason(r))
		hasReasons = hasReasons || note != ""
		rows = append(rows, append(row, cmp.Or(note, " ")))
	}
	format.Table(w, "RESOURCE STATE ROLE ENVIRONMENT NODE ADDRESS"+format.If(hasReleases, " RELEASE")+format.If(hasReasons, " REASON"), rows)
}

// notableReason returns the reason for the state of r, unless r is healthy and active, ready or quarantined.
func notableReason(r *forestallpb.Resource) string {
	if r.GetHealth() == string(forestall.Unknown) && query.InService(r) {
		return "health unknown" + format.If(r.GetReason() != "", ": "+r.GetReason())
	}
	phase := forestall.Phase(r.GetPhase())
	settled := phase == forestall.Quarantine || phase == forestall.Steady && (query.IsActive(r) || r.GetReadyAt() != nil)
	return format.If(query.IsUnhealthy(r) || !settled, r.GetReason())
}

// roleText returns the role of r, with the tier and options of a standby.
func roleText(r *forestallpb.Resource) string {
	role := r.GetRole()
	if r.GetTier() != "" {
		role += "/" + r.GetTier()
	}
	if options := convert.FromResource(r).Standby.String(); options != "" {
		role += " (" + options + ")"
	}
	return role
}

// PendingChanges lists the parts of the spec that are not in effect on resources.
func PendingChanges(w io.Writer, resources ...*forestallpb.Resource) {
	var rows [][]string
	next := ""
	for _, r := range resources {
		if err := r.GetConfig().GetError(); err != "" {
			rows = append(rows, []string{r.GetId(), "", "REJECTED: " + strings.ReplaceAll(err, "\n", "; ")})
			next = "to fix: correct the spec or the file and apply it again; the previous configuration stays in effect\n"
		}
		for _, p := range r.GetConfig().GetPending() {
			rows = append(rows, []string{r.GetId(), p.GetField(), p.GetDetail() + format.If(p.GetPrimaryFirst(), " (the primary restarts first)")})
		}
		if r.GetConfigStatus() == string(specdiff.PendingRestart) {
			next = cmp.Or(next, "to apply: forestall group restart "+r.GetGroup()+"\n")
		}
	}
	if rows != nil {
		fmt.Fprintln(w, "\npending changes")
		format.Table(w, "RESOURCE FIELD CHANGE", rows)
		fmt.Fprint(w, next)
	}
}

// Replication shows the replication status of database resources.
func Replication(w io.Writer, resources ...*forestallpb.Resource) {
	if !slices.ContainsFunc(resources, func(r *forestallpb.Resource) bool { return r.GetReplication() != nil || r.GetRepair() != nil }) {
		return
	}
	var rows [][]string
	for _, r := range resources {
		x, lag := r.GetReplication(), ""
		if x.GetRole() == "replica" {
			lag = byteSize(x.GetLagBytes()) + format.If(x.GetLag() != nil, ", "+format.ProtoDuration(x.GetLag()))
			lag += format.If(r.GetLagging(), " (above the failover limit)")
		}
		if r.GetDiverged() {
			lag = "diverged by a restore"
		}
		pending := format.If(r.GetConfig() != nil, format.YesNo(r.GetConfigStatus() == string(specdiff.PendingRestart)))
		rows = append(rows, []string{r.GetId(), r.GetNode(), cmp.Or(x.GetRole(), "unknown"), format.If(x.GetLsn() != "", fmt.Sprint(x.GetTimeline())), x.GetLsn(), lag, x.GetSyncState(), pending})
	}
	fmt.Fprintln(w, "\nreplication")
	format.Table(w, "RESOURCE NODE ROLE TIMELINE LSN LAG SYNC PENDING-RESTART", rows)
	for _, r := range resources {
		if f := r.GetRepair(); f != nil {
			fmt.Fprintf(w, "warning: %s cannot rejoin (cause: %s, failed attempts: %d): %s\nto fix: %s\n", r.GetId(), f.GetCause(), f.GetFailures(), f.GetError(), f.GetRemedy())
		}
		for _, warning := range append(strings.Split(r.GetReplication().GetOverridden(), "\n"), r.GetReplication().GetMismatch()) {
			if warning != "" {
				fmt.Fprintf(w, "warning: %s: %s\n", r.GetId(), warning)
			}
		}
	}
	if slices.ContainsFunc(resources, func(r *forestallpb.Resource) bool { return r.GetReplication().GetUnflushed() }) {
		fmt.Fprintln(w, "durability: standbys acknowledge before they flush; if their host crashes with the primary's, a failover waits for the primary (see sync_relay_log)")
	}
	for _, r := range resources {
		backups(w, r.GetBackup())
	}
}

func byteSize(bytes int64) string {
	switch {
	case bytes >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(bytes)/(1<<20))
	case bytes >= 1<<10:
		return fmt.Sprintf("%.1f KiB", float64(bytes)/(1<<10))
	}
	return fmt.Sprintf("%d B", bytes)
}

// shortRelease abbreviates the digest of an image, as the engines do.
func shortRelease(artifact string) string {
	if name, digest, found := strings.Cut(artifact, "@sha256:"); found && len(digest) == 64 {
		return name + "@sha256:" + digest[:12]
	}
	return artifact
}
