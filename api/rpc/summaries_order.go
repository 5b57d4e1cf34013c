package rpc

import (
	"cmp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// orderGroups sorts all by ListGroupSummariesRequest.order_by. Equal groups are sorted by risk.
func orderGroups(all []*rankedGroup, by string, protection func(*rankedGroup) forestall.ProtectionState) error {
	slices.SortFunc(all, func(a, b *rankedGroup) int {
		return cmp.Or(cmp.Compare(b.severity(), a.severity()), cmp.Compare(b.risk(), a.risk()), cmp.Compare(stateRank(a.state), stateRank(b.state)), cmp.Compare(a.id, b.id))
	})
	if by == "" {
		return nil
	}
	var compare func(a, b *rankedGroup) int
	key, descending := strings.CutPrefix(by, "-")
	switch key {
	case "id":
		compare = func(a, b *rankedGroup) int { return cmp.Compare(a.id, b.id) }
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
			ranks[g] = slices.Index(worstFirst, protection(g))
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
