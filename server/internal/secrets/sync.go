package secrets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/spec/specref"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/agentlink"
)

// Version returns the number that acknowledgements announce to agents.
func (s *Service) Version() uint64 { return s.version.Load() }

// SyncSecrets implements rpc.SecretBackend.
func (s *Service) SyncSecrets(ctx context.Context, c rpc.Caller, r *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error) {
	node := forestall.NodeID(c.Name)
	registered, err := agentlink.RegisteredNode(s.Raft.State(), node, c.Key)
	if err != nil {
		return nil, err
	}
	out, byGroup := &forestallpb.SyncSecretsResponse{Swaps: s.swapsFor(registered, r.GetRouted())}, map[forestall.GroupID][]*forestallpb.NodeSecret{}
	for _, h := range r.GetSecrets() {
		byGroup[forestall.GroupID(h.GetGroup())] = append(byGroup[forestall.GroupID(h.GetGroup())], h)
	}
	for group, held := range byGroup {
		state := s.Raft.State()
		g, _ := state.Group(group)
		hosts := slices.ContainsFunc(state.ResourcesOf(group), func(r forestall.Resource) bool { return r.Node == node })
		if !hosts && !s.Agents.Probes(node, group) {
			continue
		}
		needed := specref.SecretsNeeded(g.Spec, hosts)
		held = slices.DeleteFunc(held, func(h *forestallpb.NodeSecret) bool { return !slices.Contains(needed, h.GetName()) })
		if err := s.receive(ctx, node, g, hosts, held); err != nil {
			return nil, err
		}
		for _, h := range held {
			var stored secret
			i := id{group, h.GetName()}
			if record := s.Raft.State().SecurityRecord(i.key()); s.Sealed.Open(record, &stored) == nil && !s.awaitsRouters(i, stored) {
				out.Secrets = append(out.Secrets, &forestallpb.NodeSecret{
					Group: h.GetGroup(), Name: h.GetName(), Sealed: record.Value, Value: stored.Value, Previous: stored.Previous,
				})
			}
		}
	}
	return out, nil
}

// receive records the checks of a node's resources. If the node has a newer version than the state,
// as after a restore, that version is stored again. A node cannot forge one, because it lacks the key.
func (s *Service) receive(ctx context.Context, node forestall.NodeID, g forestall.Group, hosts bool, held []*forestallpb.NodeSecret) error {
	done, err := s.begin(ctx, g.Spec.ID)
	if err != nil {
		return err
	}
	defer done()
	for _, h := range held {
		var theirs secret
		i := id{g.Spec.ID, h.GetName()}
		if s.Sealed.Verify(i.key(), h.GetSealed(), &theirs) != nil {
			continue
		}
		s.noteChecks(node, i, theirs, h.GetResources())
		// Outside a recovery, a missing secret was deleted on purpose, or the group is a new one of that name.
		stored, _ := s.read(i)
		if theirs.Changed.After(stored.Changed) && (stored.Version > 0 || g.Recovery != nil || hosts && ranBefore(s.Raft.State(), g)) {
			if err := s.put(ctx, leader, i, theirs, eventRecovered, fmt.Sprintf("recovered at version %d from node %s", theirs.Version, node)); err != nil {
				return err
			}
		}
	}
	if !hosts {
		return nil
	}
	return s.generateMissing(ctx, g)
}

// ranBefore reports whether a group has a primary, which may have a password that the state lacks.
func ranBefore(state fsm.State, g forestall.Group) bool {
	return slices.ContainsFunc(state.ResourcesOf(g.Spec.ID), forestall.Resource.IsActive)
}

func (s *Service) noteChecks(node forestall.NodeID, i id, version secret, problems map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.checks == nil {
		s.checks = map[checkKey]check{}
	}
	for _, r := range s.Raft.State().ResourcesOf(i.group) {
		if problem, checked := problems[string(r.ID)]; checked && r.Node == node {
			hide := strings.NewReplacer(version.Value, specref.Redacted, cmp.Or(version.Previous, version.Value), specref.Redacted)
			problem = strings.Join(strings.Fields(hide.Replace(problem)), " ")
			s.checks[checkKey{i, r.ID}] = check{version.Changed, fmt.Sprintf("%.300s", problem)}
		}
	}
}

// Maintain does the leader's periodic work on secrets and sealed records, until ctx ends.
func (s *Service) Maintain(ctx context.Context) {
	s.version.Store(rand.Uint64()) // every agent reports to a new leader
	var last []uint64
	for failing := false; backoff.Sleep(ctx, time.Second); {
		err := s.tidy(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			s.Log.Warn("cannot update the stored secrets; retrying", "err", err)
		}
		failing = err != nil
		var indexes []uint64 // a restore and a key rotation change the records too
		for _, record := range s.Raft.State().SecurityRecords(fsm.SecretPrefix) {
			indexes = append(indexes, record.Index)
		}
		if !slices.Equal(indexes, last) {
			last = indexes
			s.version.Add(1)
		}
	}
}

func (s *Service) tidy(ctx context.Context) error {
	state := s.Raft.State()
	s.mu.Lock()
	maps.DeleteFunc(s.checks, func(k checkKey, _ check) bool { _, exists := state.Resource(k.resource); return !exists })
	maps.DeleteFunc(s.routed, func(n forestall.NodeID, _ map[string]uint64) bool { _, exists := state.Node(n); return !exists })
	s.mu.Unlock()
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.Sealed.Reseal(ctx)
	for _, stopped := range state.SecurityRecords(fsm.StoppedPrefix) {
		err = errors.Join(err, s.settle(ctx, forestall.GroupID(strings.TrimPrefix(stopped.Key, fsm.StoppedPrefix))))
	}
	return err
}
