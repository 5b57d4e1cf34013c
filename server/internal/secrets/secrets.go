// Package secrets generates, stores and distributes the passwords that group specs refer to with
// secret:NAME (docs/adr/0370). Only the leader uses it.
package secrets

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/sealed"
)

const (
	eventCreated   = "secret.created"
	eventRotated   = "secret.rotated"
	eventFinished  = "secret.rotation_finished"
	eventRecovered = "secret.recovered"
	eventDeleted   = "secret.deleted"
)

// Log is the datacenter's replicated log.
type Log interface {
	sealed.Log
	Read(context.Context, string) (fsm.State, error)
}

// Agents is what the leader knows about the connected agents.
type Agents interface {
	Connected(forestall.NodeID) bool
	// Probes reports whether a node's assignment has a resource of the group.
	Probes(forestall.NodeID, forestall.GroupID) bool
	// MayKeepFiles reports whether a node has set aside files of the group, or has yet to report.
	MayKeepFiles(fsm.State, forestall.GroupID) bool
}

// Service implements rpc.SecretBackend.
type Service struct {
	Raft   Log
	Sealed *sealed.Store
	Agents Agents
	Log    *slog.Logger

	// version changes whenever agents must call SyncSecrets.
	version atomic.Uint64
	// writing serializes the changes, so that concurrent calls do not conflict.
	writing sync.Mutex

	mu     sync.Mutex                             // guards the fields below
	checks map[checkKey]check                     // of this leadership
	routed map[forestall.NodeID]map[string]uint64 // see SyncSecretsRequest.Routed
}

// id identifies a secret.
type id struct {
	group forestall.GroupID
	name  string
}

func (i id) key() string    { return fsm.SecretPrefix + string(i.group) + "/" + i.name }
func (i id) String() string { return fmt.Sprintf("secret %s of group %s", i.name, i.group) }

func idOf(r fsm.SecurityRecord) id {
	group, name, _ := strings.Cut(strings.TrimPrefix(r.Key, fsm.SecretPrefix), "/")
	return id{forestall.GroupID(group), name}
}

// secret is the content of a sealed record.
type secret struct {
	Value   string `json:"value"`
	Version uint64 `json:"version"` // 0 if there is no such secret
	// Previous is the value before the last rotation, until that rotation is finished.
	Previous string `json:"previous,omitempty"`
	// Changed increases with every change. After a restore, two values can have the same Version,
	// and log indexes repeat too, so this orders them.
	Changed time.Time `json:"changed"`
}

// next returns the version after s, with a generated value.
func (s secret) next() secret {
	return secret{Value: generate(), Version: s.Version + 1, Changed: s.nextChange()}
}

func (s secret) nextChange() time.Time {
	if now := time.Now().UTC(); now.After(s.Changed) {
		return now
	}
	return s.Changed.Add(time.Millisecond)
}

// generate returns a password with 130 random bits. It needs no quoting in a URL or a shell, and
// has the four classes of characters that password policies ask for.
func generate() string {
	for {
		text := rand.Text()
		password := text[:13] + "-" + strings.ToLower(text[13:])
		if strings.ContainsAny(password, "234567") && password != strings.ToLower(password) && password != strings.ToUpper(password) {
			return password
		}
	}
}

var leader = rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}

// read returns a secret, or the zero value if there is none.
func (s *Service) read(i id) (stored secret, err error) {
	if record := s.Raft.State().SecurityRecord(i.key()); record.Index != 0 {
		if err = s.Sealed.Open(record, &stored); err != nil {
			err = fmt.Errorf("%s: %w: %w; restore the keys that belong to the snapshot, or run: forestall secret rotate %s %s", i, forestall.ErrRefused, err, i.group, i.name)
		}
	}
	return stored, err
}

// put stores a secret, or deletes it if value is nil. The caller must hold writing.
func (s *Service) put(ctx context.Context, w rpc.Write, i id, value any, event, what string) error {
	defer s.version.Add(1)
	return s.Sealed.Put(ctx, w, s.Raft.State().SecurityRecord(i.key()), value, event, fmt.Sprintf("%s %s", i, what))
}

// begin prepares a call about one group. If it succeeds, the caller must call done.
func (s *Service) begin(ctx context.Context, group forestall.GroupID) (done func(), _ error) {
	if _, err := s.Raft.Read(ctx, consensus.Default); err != nil {
		return nil, err
	}
	s.writing.Lock()
	if err := s.settle(ctx, group); err != nil {
		s.writing.Unlock()
		return nil, err
	}
	return s.writing.Unlock, nil
}

// settle deletes the secrets of a group whose data is gone, and generates those of a new group.
// A group that has resources gets missing ones only from SyncSecrets, because its nodes may still
// have them after a restore.
func (s *Service) settle(ctx context.Context, group forestall.GroupID) error {
	state := s.Raft.State()
	g, exists := state.Group(group)
	if stopped := state.SecurityRecord(fsm.StoppedPrefix + string(group)); stopped.Index != 0 {
		kept := s.Agents.MayKeepFiles(state, group)
		if kept && !exists {
			return nil
		}
		for _, record := range state.Secrets(group) {
			if kept {
				break // the new group uses the secrets of the files that are left
			}
			if err := s.put(ctx, leader, idOf(record), nil, eventDeleted, "deleted with the group's data"); err != nil {
				return err
			}
		}
		if err := s.forgetStop(ctx, group); err != nil {
			return err
		}
	}
	if len(state.ResourcesOf(group)) > 0 {
		return nil
	}
	return s.generateMissing(ctx, g)
}

func (s *Service) forgetStop(ctx context.Context, group forestall.GroupID) (err error) {
	if stopped := s.Raft.State().SecurityRecord(fsm.StoppedPrefix + string(group)); stopped.Index != 0 {
		_, err = s.Raft.Change(ctx, leader, fsm.PutSecurity{Record: fsm.SecurityRecord{Key: stopped.Key, Index: stopped.Index}})
	}
	return err
}

func (s *Service) generateMissing(ctx context.Context, g forestall.Group) error {
	for _, name := range g.Spec.SecretNames() {
		if i := (id{g.Spec.ID, name}); g.Recovery == nil && s.Raft.State().SecurityRecord(i.key()).Index == 0 {
			if err := s.put(ctx, leader, i, secret{}.next(), eventCreated, "generated"); err != nil {
				return err
			}
		}
	}
	return nil
}

// existing is like read, but returns an error if there is no such secret.
func (s *Service) existing(i id) (secret, error) {
	stored, err := s.read(i)
	switch {
	case err != nil || stored.Version > 0:
		return stored, err
	case referred(s.Raft.State(), i):
		return stored, fmt.Errorf("%s: %w: %s", i, forestall.ErrRefused, notGenerated)
	}
	return stored, fmt.Errorf("%s: %w; see forestall secret list", i, forestall.ErrUnknown)
}

func referred(state fsm.State, i id) bool {
	g, _ := state.Group(i.group)
	return slices.Contains(g.Spec.SecretNames(), i.name)
}

// CreateSecret implements rpc.SecretBackend.
func (s *Service) CreateSecret(ctx context.Context, w rpc.Write, group forestall.GroupID, name, value string) (*forestallpb.Secret, error) {
	done, err := s.begin(ctx, group)
	if err != nil {
		return nil, err
	}
	defer done()
	i := id{group, name}
	stored, err := s.read(i)
	switch {
	case err != nil:
	case stored.Version > 0 && value != "" && value != stored.Value:
		err = fmt.Errorf("%s: %w with another value; delete it, or use another name", i, forestall.ErrExists)
	case stored.Version > 0:
		err = s.forgetStop(ctx, group)
	case referred(s.Raft.State(), i): // it would replace a password that the nodes may have
		_, err = s.existing(i)
	default:
		if stored = stored.next(); value != "" {
			stored.Value = value
		}
		if err = s.forgetStop(ctx, group); err == nil {
			err = s.put(ctx, rpc.Write{Caller: w.Caller}, i, stored, eventCreated, "created")
		}
	}
	return s.describe(s.Raft.State(), i, stored), err
}

// RevealSecret implements rpc.SecretBackend.
func (s *Service) RevealSecret(ctx context.Context, group forestall.GroupID, name string) (*forestallpb.RevealSecretResponse, error) {
	done, err := s.begin(ctx, group)
	if err != nil {
		return nil, err
	}
	defer done()
	i := id{group, name}
	stored, err := s.existing(i)
	if err != nil {
		return nil, err
	}
	return &forestallpb.RevealSecretResponse{Secret: s.describe(s.Raft.State(), i, stored), Value: stored.Value}, nil
}

// RotateSecret implements rpc.SecretBackend. It rejects a rotation that no agent could apply,
// because the cluster would forget the only password that the database accepts.
func (s *Service) RotateSecret(ctx context.Context, w rpc.Write, group forestall.GroupID, name string) (*forestallpb.Secret, error) {
	done, err := s.begin(ctx, group)
	if err != nil {
		return nil, err
	}
	defer done()
	i, state := id{group, name}, s.Raft.State()
	stored, err := s.existing(i)
	if err != nil && !errors.Is(err, sealed.ErrUnreadable) {
		return nil, err
	}
	switch g, _ := state.Group(group); {
	case !referred(state, i) || g.Deleting:
		return nil, fmt.Errorf("rotate %s: %w: no managed database uses it; change the password in the database itself", i, forestall.ErrRefused)
	case g.Recovery != nil:
		return nil, fmt.Errorf("rotate %s: %w: the group is in recovery; first run: forestall group accept %s", i, forestall.ErrRefused, group)
	case !slices.ContainsFunc(state.ResourcesOf(group), forestall.Resource.IsActive):
		return nil, fmt.Errorf("rotate %s: %w: the group has no primary that could change the password; see forestall group describe %s", i, forestall.ErrRefused, group)
	}
	next := stored.next()
	if overlapOf(state, i) != "" {
		next.Previous = stored.Value
	}
	if err := s.put(ctx, w, i, next, eventRotated, fmt.Sprintf("rotated to version %d", next.Version)); err != nil {
		return nil, err
	}
	stored, err = s.existing(i) // a repeated request has changed nothing
	return s.describe(s.Raft.State(), i, stored), err
}

// DeleteSecret implements rpc.SecretBackend.
func (s *Service) DeleteSecret(ctx context.Context, w rpc.Write, group forestall.GroupID, name string) error {
	done, err := s.begin(ctx, group)
	if err != nil {
		return err
	}
	defer done()
	i := id{group, name}
	if referred(s.Raft.State(), i) {
		return fmt.Errorf("delete %s: %w: the group's spec refers to it; change the spec first", i, forestall.ErrRefused)
	}
	if _, err := s.existing(i); errors.Is(err, forestall.ErrUnknown) {
		return err
	}
	return s.put(ctx, w, i, nil, eventDeleted, "deleted")
}
