package query

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// APITokensOf returns the IDs of the valid API tokens that end when name is revoked.
func APITokensOf(tokens []*forestallpb.JoinToken, name string) (ids []string) {
	var all []forestall.JoinToken
	for _, t := range tokens {
		if t.GetRole() == forestall.TokenAPI && time.Now().Before(t.GetExpiresAt().AsTime()) {
			all = append(all, forestall.JoinToken{ID: t.GetId(), Role: t.GetRole(), CreatedBy: t.GetCreatedBy()})
		}
	}
	for _, t := range forestall.DependentTokens(all, name) {
		ids = append(ids, t.ID)
	}
	slices.Sort(ids)
	return ids
}
