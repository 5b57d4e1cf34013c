package backend

import (
	"cmp"
	"context"
	"fmt"
	"reflect"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// ApplyEnvironment creates or updates an environment.
func (b *Backend) ApplyEnvironment(ctx context.Context, w rpc.Write, e forestall.Environment) (forestall.Environment, error) {
	etag, err := b.checkProvider(ctx, w, e)
	if err != nil {
		return forestall.Environment{}, err
	}
	put := fsm.PutEnvironment{Environment: e, IfIndex: etag}
	s, err := b.raft.Read(ctx, consensus.Default)
	if err != nil || !s.LeavesEnvironment(put) {
		s, err = b.raft.Change(ctx, w, put)
	}
	if err != nil {
		return forestall.Environment{}, err
	}
	e, _ = s.Environment(e.ID)
	return e, nil
}

// DeleteEnvironment deletes an environment.
func (b *Backend) DeleteEnvironment(ctx context.Context, w rpc.Write, id forestall.EnvironmentID) error {
	_, err := b.raft.Change(ctx, w, fsm.DeleteEnvironment{ID: id})
	return err
}

// checkProvider allows only an admin to change an environment's provider, because providers
// run on the servers. It returns the etag for the write, which keeps a non-admin from
// reverting a concurrent provider change.
func (b *Backend) checkProvider(ctx context.Context, w rpc.Write, e forestall.Environment) (uint64, error) {
	old, _ := b.raft.State().Environment(e.ID)
	switch {
	case w.Caller.May(rpc.Admin), old.Provider == nil && e.Provider == nil:
		return w.Etag, nil
	case reflect.DeepEqual(old.Provider, e.Provider):
		return cmp.Or(w.Etag, old.Index), nil
	}
	return 0, b.raft.Refuse(ctx, w, fmt.Errorf("environment %s: %w: only an admin may add, change or remove a provider", e.ID, forestall.ErrPermissionDenied))
}
