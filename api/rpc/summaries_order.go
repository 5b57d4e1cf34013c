package rpc

import (
	"cmp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// orderGroups sorts all by ListGroupSummariesRequest.order_by. Equal groups keep their order.
func orderGroups(all []*rankedGroup, by string, view statusView) error {
	if by == "" {
		return nil
	}
	var compare func(a, b *rankedGroup) int
	key, descending := strings.CutPrefix(by, "-")
	switch key {
	case "id":
		compare = func(a, b *rankedGroup) int { return cmp.Compare(a.Spec.ID, b.Spec.ID) }
	case "score":
		compare = func(a, b *rankedGroup) int { return cmp.Compare(int(a.score.Percent), int(b.score.Percent)) }
	case "state":
		compare = func(a, b *rankedGroup) int {
			return cmp.Or(cmp.Compare(b.severity(), a.severity()), cmp.Compare(stateRank(a.state), stateRank(b.state)))
		}
	case "node":
		compare = func(a, b *rankedGroup) int { return slices.Compare(a.nodes, b.nodes) }
	case "protection":
		worstFirst := []forestall.ProtectionState{forestall.Unprotected, forestall.ProtectedManually, forestall.Protected, ""}
		ranks := map[*rankedGroup]int{}
		for _, g := range all {
			ranks[g] = slices.Index(worstFirst, view.protection(*g.Group).State)
		}
		compare = func(a, b *rankedGroup) int { return cmp.Compare(ranks[a], ranks[b]) }
	default:
		return &forestall.FieldError{Field: "order_by", Value: by, Remedy: `use id, score, state, protection or node, with a leading "-" for descending order`}
	}
	slices.SortStableFunc(all, func(a, b *rankedGroup) int {
		if descending {
			return compare(b, a)
		}
		return compare(a, b)
	})
	return nil
}
