package bubble

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/kept"
)

func reportsKept(c *Cluster, path string) bool {
	return slices.ContainsFunc(c.State().Alerts(), func(a forestall.Alert) bool {
		return a.Name == "FilesKept" && a.Ended.IsZero() && strings.Contains(a.Summary, path)
	})
}

func TestFilesOfAReplacedInstanceAreReportedWhileItsHostIsOff(t *testing.T) {
	withFiles := func(s *forestall.GroupSpec) {
		s.Process.DataSubdir, s.Policy.MinKeep = "store", forestall.Duration(10*time.Second)
	}
	withRolloutLab(t, layout{}, withFiles, func(t *testing.T, l *rolloutLab) {
		path := filepath.Join(l.On("east-3").Config.DataDir, "resources", string(l.instanceOn("east-3")), "data")
		l.alter(func() { l.named["east-3"].unpowered = 1 })
		l.awaitServing(time.Minute, 3, 2)
		l.Until(10*time.Second, "the alert", func() bool { return reportsKept(l.Cluster, path) })
		time.Sleep(4 * time.Minute) // its removal times out
		g := Call(l.Cluster, l.API.GetGroup, &pb.GetGroupRequest{Id: "shop"}).GetGroup()
		if len(g.GetKeptFiles()) != 1 || g.GetDataWarning() == "" || !reportsKept(l.Cluster, path) {
			t.Errorf("kept files: %v; warning: %q\n%s", g.GetKeptFiles(), g.GetDataWarning(), l.describe())
		}
	})
}

func TestDrainDoesNotClaimThatFilesHaveMoved(t *testing.T) {
	withFiles := func(s *forestall.GroupSpec) { s.Process.DataSubdir = "store" }
	withRolloutLab(t, layout{}, withFiles, func(t *testing.T, l *rolloutLab) {
		plan := slowCall(t, l.API.Moves().StartEnvironmentMove, &pb.StartEnvironmentMoveRequest{Kind: "drain", Environment: "east", Node: "east-3", Reason: "test", ValidateOnly: true})
		if detail := plan.GetMove().GetGroups()[0].GetDetail(); !strings.Contains(detail, "not copied") {
			t.Errorf("the plan has no warning: %s", detail)
		}
		m := awaitDrain(l.Cluster, startDrain(t, l.Cluster, "east", "east-3"), "succeeded", time.Sleep)
		if g := m.GetGroups()[0]; g.GetDataLoss() != "unknown" {
			t.Errorf("got %v", g)
		}
	})
}

func TestRentedHostStaysUntilItsKeptFilesAreDiscarded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := upWithCloud(t, "")
		p.Apply(cloudSpec(forestall.StandbyRule{Environment: "cloud", When: forestall.StandbyWhen{Always: true}}))
		p.until("a standby", p.has(forestall.RoleStandby, "cloud"))
		node := p.State().Hosts()[0].ID
		dir := filepath.Join(p.booted[node].Config.DataDir, "resources")
		file := filepath.Join(dir, "orders")
		p.must(os.MkdirAll(dir, 0o700))
		p.must(errors.Join(os.WriteFile(file, []byte("1"), 0o600), kept.In(dir).Register(kept.Entry{Group: "shop", Resource: "shop-9", Path: file})))
		Call(p.Cluster, p.API.DeleteGroup, &pb.DeleteGroupRequest{Id: "shop", Disposition: pb.Disposition_DISPOSITION_STOP})
		p.until("the alert about the unused host", p.firing("it has kept files"))
		if _, err := p.API.Cost.DestroyHost(t.Context(), &pb.DestroyHostRequest{Id: string(node)}); err == nil {
			t.Fatal("destroyed the host without consent")
		}
		p.until("the alert about the files", func() bool { return reportsKept(p.Cluster, file) })
		id := Call(p.Cluster, p.API.GetNode, &pb.GetNodeRequest{Id: string(node)}).GetNode().GetKeptFiles()[0].GetId()
		for _, dryRun := range []bool{true, false} {
			Call(p.Cluster, p.API.DiscardKeptFiles, &pb.DiscardKeptFilesRequest{Node: string(node), Id: id, ValidateOnly: dryRun})
			if _, err := os.Stat(file); (err == nil) != dryRun {
				t.Fatalf("dry run %t: %v", dryRun, err)
			}
		}
		p.until("the release", func() bool { return p.empty() && !reportsKept(p.Cluster, file) })
	})
}
