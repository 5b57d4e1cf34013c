package bubble

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

// doctor returns the cluster's checks, one a line.
func doctor(t *testing.T, api *client.Client) string {
	var lines strings.Builder
	for _, r := range slowCall(t, api.Monitoring.ListChecks, &pb.ListChecksRequest{}).GetChecks() {
		fmt.Fprintf(&lines, "%s %s %s: %s => %s\n", r.GetStatus(), r.GetCheck(), r.GetSubject(), r.GetDetail(), r.GetRemedy())
	}
	return lines.String()
}

// wantChecks requires a line that starts with each pattern, or none if the pattern starts with "!".
func wantChecks(t *testing.T, report string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		if pattern, absent := strings.CutPrefix(p, "!"); regexp.MustCompile("(?m)^"+pattern).MatchString(report) == absent {
			t.Errorf("want %q in:\n%s", p, report)
		}
	}
}

func TestDoctorWarnsUntilChecklistItemsAreDone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, writer, standby := upWithPair(t, database("db"))
		wantChecks(t, doctor(t, c.API), "!failed", "ok peers cluster: 12 passed", "ok protection", "ok holds",
			"warning snapshots cluster: no snapshot", "warning metrics", "warning allow-lists nodes east-1, east-2, west-1 and 1 more: .*programs",
			"warning receivers cluster: no receiver")

		from, to := string(writer.Node), string(standby.Node)
		c.Net.Cut(from, to)
		c.Net.Cut(to, from)
		Call(c, c.API.SetHold, &pb.SetHoldRequest{Mode: "kill", Scope: "group", Name: "db", Reason: "test"})
		wantChecks(t, doctor(t, c.API), "!failed", "ok peers cluster: 10 passed",
			"warning peers node "+from+": cannot reach the agent on "+to, "warning peers node "+to+": cannot reach the agent on "+from,
			"warning holds .*=> forestall kill-switch off group db$", "warning protection group db")

		c.Net.Heal(from, to)
		c.Net.Heal(to, from)
		Call(c, c.API.LiftHold, &pb.LiftHoldRequest{Mode: "kill", Scope: "group", Name: "db", Reason: "test"})
		stream, err := c.API.SaveSnapshot(t.Context(), &pb.SaveSnapshotRequest{})
		for err == nil {
			_, err = stream.Recv()
		}
		if err != io.EOF {
			t.Fatal(err)
		}
		wantChecks(t, doctor(t, c.API), "!warning (peers|holds|snapshots|protection)", "ok snapshots")

		c.On(standby.Node).Crash(true)
		c.Until(5*time.Minute, "an alert", func() bool { return firing(c, "AgentSilent", to) != "" })
		wantChecks(t, doctor(t, c.API), "warning alerts .*AgentSilent is firing")
	})
}

func TestDoctorShowsEachRoleOnlyWhatItMayRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		payroll := manualSpec("payroll")
		payroll.Listen.Address = "127.0.0.1:8081"
		for _, s := range []forestall.GroupSpec{manualSpec("shop"), payroll} {
			placed(c, s)
		}
		token := func(name string, groups ...string) *client.Client {
			q := &pb.CreateAPITokenRequest{Name: name, Role: "viewer", Groups: groups, Ttl: durationpb.New(90 * 24 * time.Hour)}
			return withToken(c, Call(c, c.API.Console.CreateAPIToken, q).GetSecret())
		}
		viewer, limited := token("viewer"), token("team", "shop")
		wantChecks(t, doctor(t, c.API), "ok tokens cluster: 2 passed", "warning protection .*payroll")
		wantChecks(t, doctor(t, viewer), "!.* tokens", "warning protection .*payroll")
		wantChecks(t, doctor(t, limited), "warning protection group shop", "!.*payroll", "!.* (tokens|ports|peers|quorum|snapshots) ")
	})
}
