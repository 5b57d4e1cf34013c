package main

import (
	"testing"
	"testing/synctest"

	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func TestScaleWaitsForInstances(t *testing.T) {
	for _, c := range []struct {
		args, plan string
		instances  int32 // in the stored spec; three are active
		code       int
		stderr     string
	}{
		{"3", "steady", 3, cli.ExitOK, ""},
		{"5", "", 5, cli.ExitRunning, "3 of 5 instances Active"},
		{"5 --detach", "", 5, cli.ExitOK, ""},
		{"2", "scale-in", 2, cli.ExitRunning, "1 instance left to remove"},
		{"2", "steady", 2, cli.ExitOK, ""}, // pending a restart
		{"0", "", 3, cli.ExitUsage, "from 1 to"},
		{"many", "", 3, cli.ExitUsage, "from 1 to"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newService()
			s.group.Spec.Instances = c.instances
			s.responses["GetGroupDocument"] = &pb.GetGroupDocumentResponse{}
			s.responses["ParseGroupDocument"] = &pb.ParseGroupDocumentResponse{Spec: &pb.GroupSpec{Id: "web"}}
			s.responses["ApplyGroup"] = &pb.ApplyGroupResponse{Group: s.group, Plan: &pb.Decision{Class: c.plan}}
			s.group.Resources[0].State = "Degraded" // as under overload
			s.run(t.Context(), "group scale web "+c.args).expect(t, c.code, c.stderr)
		})
	}
}

func TestScaleRefusesListedMembers(t *testing.T) {
	responses{
		"GetGroupDocument":   &pb.GetGroupDocumentResponse{},
		"ParseGroupDocument": &pb.ParseGroupDocumentResponse{Spec: &pb.GroupSpec{Id: "web", Driver: "external"}},
	}.run(t.Context(), "group scale web 1").expect(t, cli.ExitRefused, "lists its members")
}

func TestStopAsksOnlyAboutGroupsThatItCanStop(t *testing.T) {
	s := newService()
	s.group.Spec = &pb.GroupSpec{Id: "web", Driver: "redis", Redis: &pb.RedisSpec{}}
	s.run(t.Context(), "group stop web").expect(t, cli.ExitRefused, "cannot be stopped")
	s.group.Spec = &pb.GroupSpec{Id: "web", Driver: "process", Process: &pb.ProcessSpec{}}
	s.run(t.Context(), "group stop web").expect(t, cli.ExitUsage, "stop every instance of group web: add --yes")
	s.group.Spec.Policy = &pb.Policy{Autonomy: "observe"}
	s.run(t.Context(), "group stop web").expect(t, cli.ExitRefused, "autonomy observe")
	s.group.Spec = &pb.GroupSpec{Id: "web", Driver: "libvirt", Libvirt: &pb.LibvirtSpec{}}
	s.run(t.Context(), "group stop web").expect(t, cli.ExitUsage, "shut down the VM of group web: add --yes")
}
