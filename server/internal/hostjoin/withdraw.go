package hostjoin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/trust"
)

// WithdrawHost implements rpc.AdmissionBackend. It removes only the node and server that joined
// with the admission's tokens, and gives the host token its use back.
func (h *Service) WithdrawHost(ctx context.Context, r *forestallpb.WithdrawHostRequest) error {
	secret, err := tlsx.ParseToken(r.GetToken())
	if err != nil {
		return &forestall.FieldError{Field: "token", Remedy: err.Error()}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	s, err := h.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	all := admissions(s)
	i := slices.IndexFunc(all, func(a admission) bool { return a.Name == r.GetName() && secret.Matches(a.Hash) })
	if i < 0 {
		return fmt.Errorf("admission of host %s: %w", r.GetName(), forestall.ErrUnknown)
	}
	a, w := all[i], as(ctx, r.GetName())
	w.Reason = "its host failed to join"

	var commands []fsm.Command
	agent, _ := s.Token(a.Agent)
	if n, ok := s.Node(forestall.NodeID(a.Name)); ok && agent.UsedBy == trust.Holder(a.Name, n.Key) {
		if len(s.ResourcesOn(n.ID)) > 0 {
			return fmt.Errorf("%w: node %s has resources; run forestall leave on its host", forestall.ErrRefused, n.ID)
		}
		commands = append(commands, fsm.DeleteNode{ID: n.ID})
	}
	if hasServer(s, a) {
		if err := h.RemoveServer(ctx, w, forestall.ServerID(a.Name)); err != nil && !errors.Is(err, forestall.ErrUnknown) {
			return err
		}
		s = h.Raft.State()
	}
	for _, id := range []string{a.Agent, a.Server, a.Login} {
		if t, ok := s.Token(id); ok && secret.Matches(t.Hash) {
			commands = append(commands, fsm.DeleteToken{ID: id})
		}
	}
	record := s.SecurityRecord(admissionPrefix + a.Name)
	record.Value = nil
	commands = append(commands, fsm.PutSecurity{Record: record})

	if a.NewEnvironment && !slices.ContainsFunc(all, func(o admission) bool { return o.Name != a.Name && o.Environment == a.Environment }) {
		withEnvironment, dry := append(slices.Clip(commands), fsm.DeleteEnvironment{ID: a.Environment}), w
		dry.ValidateOnly = true
		if _, err := h.Raft.Change(ctx, dry, withEnvironment...); err == nil { // otherwise a group or node uses it by now
			commands = withEnvironment
		}
	}
	_, err = h.Raft.Change(ctx, w, commands...)
	return err
}

// hasServer reports whether the server of a's name, if there is one, joined with a's token. An
// interrupted removal may already have deleted that token, so the test is that no other token was used.
func hasServer(s fsm.State, a admission) bool {
	for t := range s.Tokens() {
		if t.ID != a.Server && t.Role == tlsx.RoleServer && strings.HasPrefix(t.UsedBy, a.Name+" ") {
			return false
		}
	}
	return a.Server != ""
}
