package bubble

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

func TestCrossSiteGroupsAreSortedWithLocalOnes(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(true)
		apply := func(spec forestall.GroupSpec) {
			m, err := convert.Message(spec, &pb.GroupSpec{})
			s.east.must(err)
			Call(s.east, s.east.API.ApplyGroup, &pb.ApplyGroupRequest{Spec: m})
		}
		apply(crossSite(0, "west.main"))
		s.untilAvailable(time.Minute)
		for _, id := range []forestall.GroupID{"a", "y", "z"} {
			local := spec(id)
			local.Home, local.Standbys, local.Listen = "main", nil, nil
			apply(local)
		}
		var got []string
		for offset := range int32(5) {
			page := Call(s.east, s.east.API.Console.ListGroupSummaries, &pb.ListGroupSummariesRequest{OrderBy: "id", Offset: offset, PageSize: 1})
			if page.GetTotal() != 4 {
				t.Errorf("total at offset %d: %d, want 4", offset, page.GetTotal())
			}
			for _, g := range page.GetGroups() {
				got = append(got, g.GetId())
			}
		}
		if want := []string{"a", "db", "y", "z"}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
