package agent

import (
	"fmt"
	"testing"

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
		last = overlay(keeping(local, last), step.crossSite, last)
		got := ""
		for _, r := range last.GetRoutes() {
			got += fmt.Sprintf("%s=%d ", r.GetGroup(), r.GetVersion())
		}
		if got != step.want {
			t.Errorf("%s: routes %s, want %s", step.name, got, step.want)
		}
	}
}
