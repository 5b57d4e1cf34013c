package trust

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// RevokeToken revokes a token and its dependents, and returns the IDs of those that are not sessions. id may also be
// the name of a user from single sign-on, who has no token.
func (e *Enrollment) RevokeToken(ctx context.Context, w rpc.Write, id string) (dependents []string, _ error) {
	s, err := e.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	var commands []fsm.Command
	for _, t := range forestall.DependentTokens(slices.Collect(s.Tokens()), id) {
		if !time.Now().Before(t.ExpiresAt) {
			continue
		}
		if commands = append(commands, fsm.DeleteToken{ID: t.ID}); t.Grant == nil || t.Role == forestall.TokenAPI {
			dependents = append(dependents, t.ID)
		}
	}
	if _, known := s.Token(id); known || commands == nil || id == forestall.FirstAdmin { // the state machine rejects an unknown token
		commands = append(commands, fsm.DeleteToken{ID: id})
	}
	if _, err := e.Raft.Change(ctx, w, commands...); err != nil {
		return nil, err
	}
	return dependents, nil
}

// Alerts names the API tokens whose creator was revoked by an earlier release, which left them valid.
func Alerts(s fsm.State, now time.Time) (alerts []forestall.Alert) {
	for t := range s.Tokens() {
		if t.Role != forestall.TokenAPI || !now.Before(t.ExpiresAt) {
			continue
		}
		if creator, _ := s.Token(t.CreatedBy); creator.Role == forestall.Revoked {
			alerts = append(alerts, forestall.InsecureDefault("token "+t.ID, fmt.Sprintf(
				"the API token %s is valid, although its creator %s was revoked; give its clients a new one, then run: forestall token revoke %[1]s",
				t.ID, creator.ID)))
		}
	}
	return alerts
}
