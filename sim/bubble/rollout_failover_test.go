package bubble

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

func TestRolloutThatBecomesAFailoverDoesNotSucceed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := spec("shop")
		s.Standbys, s.Process = nil, &forestall.ProcessSpec{Command: []string{"${artifact}"}, Artifact: "v1"}
		fleet := startFleet(t, layout{environments: []string{"east"}, hostsEach: 3, groups: []groupPlan{{GroupSpec: s}}})
		l := &rolloutLab{simulatedFleet: fleet, t: t, faulty: true}
		l.Until(time.Minute, "an instance", func() bool { return len(l.serving()) == 1 && l.Group("shop").Operation == "" })
		l.wantNoChange(3 * time.Second)
		l.release(25, 100)
		l.awaitStep(0, "ramp-25")
		source, _ := l.State().Resource(l.op().Source)
		l.world.Kill(string(source.Node), source.ID)
		l.await("the end", func(op forestall.Operation) bool { return op.State.Final() })
		if op := l.op(); op.State != forestall.FailedOperation || !strings.Contains(op.Error, "canary analysis") || len(l.serving()) != 1 {
			t.Fatalf("%s, with %v:\n%s", op.State, l.serving(), l.report())
		}
		l.Until(time.Minute, "a score", func() bool { return time.Since(l.op().EndedAt) > 5*time.Second })
		l.request(&pb.StartOperationRequest{Kind: "rollout", Undo: true})
		l.await("the undo", func(op forestall.Operation) bool { return op.State.Final() })
		if all := l.serving(); len(all) != 1 || all[0].Command != "v1" {
			t.Errorf("after the undo: %v\n%s", all, l.report())
		}
	})
}
