package assignment

import (
	"fmt"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestCrossSiteAssignmentReplacesOnlyKeptGroups(t *testing.T) {
	routes := func(version uint64, groups ...string) (all []*forestallpb.Route) {
		for _, g := range groups {
			all = append(all, &forestallpb.Route{Group: g, Version: version})
		}
		return all
	}
	both := func(revision uint64) *forestallpb.Assignment {
		return &forestallpb.Assignment{Revision: revision, CrossSite: []string{"db", "local"}, Routes: routes(revision, "db", "local")}
	}
	local, last := &forestallpb.Assignment{Keep: []string{"db"}, Routes: routes(1, "local")}, &forestallpb.Assignment{Routes: routes(1, "db")}
	for _, step := range []struct {
		name      string
		crossSite *forestallpb.Assignment
		want      string
	}{
		{"in transit", &forestallpb.Assignment{Revision: 3}, "local=1 db=1 "},
		{"arrived", both(5), "local=1 db=5 "},
		{"agent restarted", nil, "local=1 db=5 "},
		{"former leader", both(4), "local=1 db=5 "},
		{"no longer shared", &forestallpb.Assignment{CrossSite: []string{"db"}}, "local=1 "},
	} {
		last = overlay(withKeptGroups(local, last), step.crossSite, last)
		got := ""
		for _, r := range last.GetRoutes() {
			got += fmt.Sprintf("%s=%d ", r.GetGroup(), r.GetVersion())
		}
		if got != step.want {
			t.Errorf("%s: routes %s, want %s", step.name, got, step.want)
		}
	}
}

func FuzzAssignmentDecodesFullyOrFails(f *testing.F) {
	good, err := proto.Marshal(&forestallpb.Assignment{Revision: 3, Resources: []*forestallpb.AssignedResource{
		{Resource: &forestallpb.Resource{Id: "db-1"}, Spec: []byte(`{"id":"db"}`), Own: true},
	}})
	if err != nil {
		f.Fatal(err)
	}
	bad, err := proto.Marshal(&forestallpb.Assignment{Resources: []*forestallpb.AssignedResource{
		{Resource: &forestallpb.Resource{Id: "../../etc"}, Spec: []byte(`{}`), Own: true},
	}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(bad)
	f.Fuzz(func(t *testing.T, data []byte) {
		var m forestallpb.Assignment
		if proto.Unmarshal(data, &m) != nil {
			return
		}
		a, err := Decode(&m)
		if err != nil {
			return
		}
		if len(a.Resources) != len(m.GetResources()) {
			t.Fatalf("%d of %d resources", len(a.Resources), len(m.GetResources()))
		}
		for _, r := range a.Resources { // each ID must name a direct subdirectory
			if dir := datadir.At("/x").Resource(r.Resource.ID); filepath.Dir(dir) != "/x/resources" {
				t.Fatalf("%s", dir)
			}
		}
	})
}
