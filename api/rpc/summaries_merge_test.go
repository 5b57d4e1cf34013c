package rpc

import (
	"slices"
	"testing"

	pb "github.com/forestall/forestall/api/forestallpb"
)

func TestCrossSiteSummariesAreRankedAndCountedOnEveryPage(t *testing.T) {
	group := func(id string, serving int32, fault string) *pb.GroupSummary {
		return &pb.GroupSummary{Id: id, Instances: 2, Serving: serving, Fault: fault}
	}
	own := []*pb.GroupSummary{group("slow", 2, "slow"), group("a", 2, ""), group("b", 2, ""), group("d", 2, ""), group("e", 2, "")}
	crossSite := []*pb.GroupSummary{group("x-down", 0, "crashed"), group("x-half", 1, ""), group("c", 2, "")}
	want := []string{"x-down", "slow", "x-half", "a", "b", "c", "d", "e"}
	list := func(r *pb.ListGroupSummariesRequest) *pb.ListGroupSummariesResponse {
		return &pb.ListGroupSummariesResponse{Total: 5, Degraded: 1, Groups: own[min(r.GetOffset(), 5):min(r.GetOffset()+r.GetPageSize(), 5)]}
	}
	local := func(r any) (any, error) { return list(r.(*pb.ListGroupSummariesRequest)), nil }
	for _, size := range []int32{1, 2, 3, 10} {
		for offset := range int32(11) {
			req := &pb.ListGroupSummariesRequest{Offset: offset, PageSize: size}
			page := list(req)
			if err := mergeSummaries(req, page, crossSite, local); err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, g := range page.GetGroups() {
				got = append(got, g.GetId())
			}
			if want := want[min(offset, 8):min(offset+size, 8)]; !slices.Equal(got, want) {
				t.Errorf("%v: got %v, want %v", req, got, want)
			}
			if got := [3]int32{page.GetTotal(), page.GetDown(), page.GetDegraded()}; got != [3]int32{8, 1, 2} {
				t.Errorf("%v: total, down and degraded are %v, want 8, 1 and 2", req, got)
			}
		}
	}
}
