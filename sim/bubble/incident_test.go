package bubble

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

// webService returns an incident of a service with an HTTP listener and a hot standby, on a cluster of three servers.
func webService(fault faultKind, lasts time.Duration) incident {
	in := generateDependentIncident(1)
	in.fault, in.lasts, in.threeServers = fault, lasts, true
	for i := range in.groups {
		g := &in.groups[i]
		g.Listen.Protocol, g.WriterPolicy, g.Instances = forestall.ProtocolHTTP, forestall.Multi, 1
		g.Standbys = []forestall.StandbyRule{{Environment: "west", When: forestall.StandbyWhen{Always: true}}}
	}
	return in
}

func TestIncidentKeepsItsFiguresAfterALeaderChangeAndTheDeletionOfItsGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in := webService(instanceHang, 12*time.Second)
		in.groups[0].DependsOn, in.groups = nil, in.groups[:1]
		id, r := in.groups[0].ID, startIncident(t, in, forestall.Observe)
		failed := len(r.play(0).got[id].failed)
		read := func() *pb.Incident {
			all := Call(r.Cluster, r.API.Incidents.GetIncident, &pb.GetIncidentRequest{Group: string(id)}).GetIncidents()
			if len(all) != 1 {
				t.Fatalf("incidents: %v", all)
			}
			return all[0]
		}
		first := read()
		if math.Abs(first.GetDowntimeSeconds()-in.lasts.Seconds()) > 2 || math.Abs(first.GetFailedRequests()-float64(failed)) > 1 {
			t.Errorf("%d requests failed in %s, but the incident is: %v", failed, in.lasts, first)
		}
		time.Sleep(30 * time.Second)
		r.Leader().Crash(true)
		time.Sleep(15 * time.Minute)
		final := read()
		if final.GetImpact() != first.GetImpact() || final.GetCause() != first.GetCause() {
			t.Errorf("at first: %v\nlater: %v", first, final)
		}
		Call(r.Cluster, r.API.DeleteGroup, &pb.DeleteGroupRequest{Id: string(id), Disposition: pb.Disposition_DISPOSITION_STOP, Reason: "test"})
		r.Until(5*time.Minute, "the deletion", func() bool { _, exists := r.State().Group(id); return !exists })
		if got := read(); !proto.Equal(got, final) {
			t.Errorf("before the deletion: %v\nafter it: %v", final, got)
		}
	})
}

func TestRepairWaitsForADeclaredDependencyAndBeginsAfterIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startIncident(t, webService(declaredDependency, 0), forestall.Auto)
		id, since := r.groups[0].ID, time.Now()
		operated := func() bool {
			for op := range r.State().History(id) {
				if op.CreatedAt.After(since) && op.Kind != forestall.Drill {
					return true
				}
			}
			return false
		}
		r.inject(partialFault{kind: dependencyErrors, host: r.fault.host}) // its own errors outlast those of the dependency
		end := r.inject(r.fault)
		r.pass(200 * time.Second)
		wantDiagnosis(r.Cluster, string(id), `^critical\n.*dependency-down.*\nnothing until process1 serves again.*\nrestore process1 first`)
		if operated() {
			t.Fatal("the planner has not waited for the dependency")
		}
		end()
		r.Until(90*time.Second, "a repair", operated)
	})
}

func TestCommitsThatWaitAfterARecoveryAreReported(t *testing.T) {
	inThreeZones(t, func(z *threeZones) {
		z.Apply(z.spec)
		z.awaitCopies("east-1", "north-1", "west-1")
		z.writeFor(time.Minute)
		file, lost := saved(z.Cluster), []string{"east-2", "north-1", "north-2", "west-1", "west-2"}
		z.alter(func() {
			for _, host := range lost {
				z.named[host].unpowered++
			}
		})
		z.writeFor(5 * time.Second)
		Call(z.Cluster, z.API.RestoreSnapshot, stage(z.Cluster, file))
		z.writeFor(10 * time.Second)
		for _, host := range lost {
			Call(z.Cluster, z.API.WaiveNode, &pb.WaiveNodeRequest{Id: host, Reason: "it is lost"})
		}
		accept(z.Cluster)
		z.writeFor(2 * time.Minute)
		wantDiagnosis(z.Cluster, "db", `^critical\ncommits are blocked.*sync_policy`)
		if a, _ := z.State().Alert(forestall.Alert{Name: "WritesWait", Group: "db"}.Key()); a.Name == "" || !a.Ended.IsZero() {
			t.Errorf("WritesWait does not fire: %v", z.State().Alerts())
		}
	})
}
