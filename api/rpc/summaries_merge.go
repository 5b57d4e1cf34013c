package rpc

import (
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// mergeSummaries turns page, this cluster's response to req, into the same page of the list that
// also contains all cross-site groups. local repeats the call in this cluster with another request.
func mergeSummaries(req *forestallpb.ListGroupSummariesRequest, page *forestallpb.ListGroupSummariesResponse, crossSite []*forestallpb.GroupSummary, local func(req any) (any, error)) error {
	size, offset, err := offsetPage(req.GetPageSize(), req.GetOffset())
	if err != nil || len(crossSite) == 0 {
		return err
	}
	all := rankSummaries(crossSite)
	for _, g := range all {
		g.count(page)
	}
	all = append(all, rankSummaries(page.GetGroups())...)
	// Each cross-site group can push one local group from an earlier page onto this one.
	skip := min(offset, len(crossSite))
	for from := offset - skip; from < offset; from += maxPage {
		earlier := proto.CloneOf(req)
		earlier.Offset, earlier.PageSize = int32(from), int32(min(offset-from, maxPage))
		resp, err := local(earlier)
		if err != nil {
			return err
		}
		before, _ := resp.(*forestallpb.ListGroupSummariesResponse)
		all = append(all, rankSummaries(before.GetGroups())...)
	}
	if err := orderGroups(all, req.GetOrderBy(), func(g *rankedGroup) forestall.ProtectionState {
		return forestall.ProtectionState(g.summary.GetProtection().GetState())
	}); err != nil {
		return err
	}
	page.Groups = nil
	listed := map[forestall.GroupID]bool{} // a group whose rank changes between two reads can be in both
	for _, g := range all[skip:min(skip+size, len(all))] {
		if !listed[g.id] {
			page.Groups, listed[g.id] = append(page.Groups, g.summary), true
		}
	}
	return nil
}

func rankSummaries(summaries []*forestallpb.GroupSummary) (all []*rankedGroup) {
	for _, g := range summaries {
		all = append(all, &rankedGroup{
			availability: availability{g.GetInstances(), g.GetServing(), g.GetFault()},
			id:           forestall.GroupID(g.GetId()),
			state:        forestall.State(g.GetState()),
			score:        forestall.FailureScore{Percent: g.GetScore().GetPercent()},
			nodes:        g.GetNodes(),
			summary:      g,
		})
	}
	return all
}
