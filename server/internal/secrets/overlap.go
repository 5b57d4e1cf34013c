package secrets

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/db/overlap"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// routersFirstFor limits how long a new password is kept from the servers while a router lacks its swap.
const routersFirstFor = 15 * time.Second

// overlapOf returns what would accept a secret's current value after a rotation; see forestall.Account.Overlap.
func overlapOf(state fsm.State, i id) string {
	if g, _ := state.Group(i.group); state.Has(fsm.SafeDefaults) {
		return g.Spec.SecretOverlap(i.name)
	}
	return ""
}

// FinishRotation implements rpc.SecretBackend. It changes nothing if no previous value is valid.
func (s *Service) FinishRotation(ctx context.Context, w rpc.Write, group forestall.GroupID, name string) (*forestallpb.Secret, error) {
	done, err := s.begin(ctx, group)
	if err != nil {
		return nil, err
	}
	defer done()
	i := id{group, name}
	stored, err := s.existing(i)
	switch {
	case err != nil || stored.Previous == "":
	case !referred(s.Raft.State(), i):
		err = fmt.Errorf("finish the rotation of %s: %w: no managed database uses it; set the password in the database itself", i, forestall.ErrRefused)
	default:
		stored.Previous, stored.Changed = "", stored.nextChange()
		err = s.put(ctx, w, i, stored, eventFinished, "no longer accepts its previous value")
	}
	return s.describe(s.Raft.State(), i, stored), err
}

// Unfinished returns the names of a group's secrets whose previous value is still valid.
func (s *Service) Unfinished(spec forestall.GroupSpec) []string {
	return slices.DeleteFunc(spec.SecretNames(), func(name string) bool {
		stored, _ := s.read(id{spec.ID, name}) // ListSecrets reports the error
		return stored.Previous == "" || spec.SecretOverlap(name) == ""
	})
}

// swapsFor records which swaps a node's router has, and returns those that it needs.
func (s *Service) swapsFor(node forestall.Node, routed map[string]uint64) map[string]*forestallpb.PasswordSwap {
	state, swaps, known := s.Raft.State(), map[string]*forestallpb.PasswordSwap{}, map[string]uint64{}
	for group, version := range routed {
		g, _ := state.Group(forestall.GroupID(group))
		account, _ := g.Spec.ClientAccount()
		name, generated := forestall.SecretName(account.PasswordFile)
		if !generated || account.Overlap != forestall.OverlapRouters || !facts.RoutesOn(&g.Spec, node) {
			continue
		}
		known[group] = version
		if stored, _ := s.read(id{g.Spec.ID, name}); stored.Previous != "" {
			swaps[group] = &forestallpb.PasswordSwap{User: account.User, Version: stored.Version, Wrapped: overlap.Wrap(stored.Value, stored.Previous)}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.routed == nil {
		s.routed = map[forestall.NodeID]map[string]uint64{}
	}
	s.routed[node.ID] = known
	return swaps
}

// routersBehind returns the connected nodes whose routers have not confirmed the last change of a secret.
func (s *Service) routersBehind(i id, stored secret) (nodes []forestall.NodeID) {
	if overlapOf(s.Raft.State(), i) != forestall.OverlapRouters {
		return nil
	}
	var want uint64
	if stored.Previous != "" {
		want = stored.Version
	}
	s.mu.Lock()
	for node, groups := range s.routed {
		if version, routes := groups[string(i.group)]; routes && version != want {
			nodes = append(nodes, node)
		}
	}
	s.mu.Unlock()
	slices.Sort(nodes)
	return slices.DeleteFunc(nodes, func(n forestall.NodeID) bool { return !s.Agents.Connected(n) })
}

// awaitsRouters reports whether the servers must keep the previous password, because a router could not replace it yet.
func (s *Service) awaitsRouters(i id, stored secret) bool {
	return stored.Previous != "" && time.Since(stored.Changed).Abs() < routersFirstFor && len(s.routersBehind(i, stored)) > 0
}
