package secrets

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

const notGenerated = "no agent of the group has requested or recovered it yet"

type checkKey struct {
	secret   id
	resource forestall.ResourceID
}

// check is the result of an agent's login to its resource.
type check struct {
	changed time.Time // identifies the version
	problem string    // empty if the resource accepts the password
}

// ListSecrets implements rpc.SecretBackend.
func (s *Service) ListSecrets(ctx context.Context, group forestall.GroupID) (all []*forestallpb.Secret, _ error) {
	state, err := s.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	ids := map[id]bool{}
	for _, record := range state.SecurityRecords(fsm.SecretPrefix) {
		ids[idOf(record)] = true
	}
	for g := range state.Groups() {
		for _, name := range g.Spec.SecretNames() {
			ids[id{g.Spec.ID, name}] = true
		}
	}
	for i := range ids {
		if group != "" && i.group != group {
			continue
		}
		stored, err := s.read(i)
		one := s.describe(state, i, stored)
		if err != nil {
			one.WaitingFor = []string{err.Error()}
		}
		all = append(all, one)
	}
	slices.SortFunc(all, func(a, b *forestallpb.Secret) int {
		return cmp.Or(cmp.Compare(a.GetGroup(), b.GetGroup()), cmp.Compare(a.GetName(), b.GetName()))
	})
	return all, nil
}

func (s *Service) describe(state fsm.State, i id, stored secret) *forestallpb.Secret {
	out := &forestallpb.Secret{Group: string(i.group), Name: i.name, Version: stored.Version, ChangedAt: convert.Time(stored.Changed)}
	g, _ := state.Group(i.group)
	out.Overlap = overlapOf(state, i)
	out.PreviousValid = stored.Previous != "" && out.Overlap != ""
	for _, a := range g.Spec.Accounts() {
		if a.PasswordFile == forestall.SecretRef(i.name) {
			out.Users, out.Client = append(out.Users, a.User), out.Client || a.Client
		}
	}
	switch {
	case len(out.Users) == 0:
	case stored.Version == 0:
		out.WaitingFor = []string{notGenerated}
	default:
		out.WaitingFor = s.waitingFor(state.ResourcesOf(i.group), i, stored)
	}
	return out
}

// waitingFor lists the servers that are not known to accept a password. One that is stopped or is
// being created gets the current password when it starts.
func (s *Service) waitingFor(resources []forestall.Resource, i id, stored secret) (reasons []string) {
	if !slices.ContainsFunc(resources, forestall.Resource.IsActive) {
		reasons = append(reasons, "the group has no primary")
	}
	for _, node := range s.routersBehind(i, stored) {
		reasons = append(reasons, fmt.Sprintf("the router of %s has not confirmed this version", node))
	}
	for _, r := range resources {
		if !r.ShouldRun() && !r.IsActive() {
			continue
		}
		s.mu.Lock()
		c := s.checks[checkKey{i, r.ID}]
		s.mu.Unlock()
		switch current := c.changed.Equal(stored.Changed); {
		case current && c.problem == "":
		case !s.Agents.Connected(r.Node):
			reasons = append(reasons, fmt.Sprintf("%s: node %s is not connected", r.ID, r.Node))
		case current:
			reasons = append(reasons, fmt.Sprintf("%s: %s", r.ID, c.problem))
		default:
			reasons = append(reasons, fmt.Sprintf("%s: node %s has not confirmed this version", r.ID, r.Node))
		}
	}
	return reasons
}
