package server

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/peers"
)

// Recover makes the stopped server described by cfg the only member of its cluster
// (docs/adr/0150). lost must list all other members, which must be permanently lost.
// Recover fails if any of them responds.
func Recover(ctx context.Context, cfg Config, lost []forestall.ServerID, log *slog.Logger) error {
	cfg = cfg.present()
	s := &Server{cfg: cfg, log: log, peers: peers.NewPool(nil, nil)}
	if err := errors.Join(cfg.Check(), s.trust()); err != nil {
		return err
	}
	lock, err := ownDataDir(cfg.DataDir, cfg.ID, s.identity.Identity().Cluster)
	if err != nil {
		return err
	}
	defer lock.Close() //nolint:errcheck // nothing is written to it
	rc := consensus.Config{ID: cfg.ID, Dir: filepath.Join(cfg.DataDir, "raft"), Storage: consensus.Storage(cfg.Storage), Log: log}
	members, err := consensus.Members(rc)
	if err != nil {
		return err
	}
	var others []forestall.ServerID
	for _, m := range members {
		if m.ID == cfg.ID {
			continue
		}
		others = append(others, m.ID)
		if err := s.proves(ctx, m); err == nil {
			return fmt.Errorf("server %s responds at %s, so it is not lost: %w: start this server normally, or stop and wipe that one first", m.ID, m.Address, forestall.ErrRefused)
		}
	}
	slices.Sort(lost)
	if !slices.Equal(others, lost) {
		return fmt.Errorf("the other members are %s, but -lost lists %s: %w: list all of them, and wipe their data before they start again", joinIDs(others), joinIDs(lost), forestall.ErrRefused)
	}
	cause := fmt.Sprintf("server %s recovered from quorum loss without %s", cfg.ID, joinIDs(lost))
	return consensus.Recover(rc, cfg.advertise(), func(state fsm.State) fsm.State { return state.Recover(time.Now(), cause) })
}

func joinIDs(ids []forestall.ServerID) string {
	var names []string
	for _, id := range ids {
		names = append(names, string(id))
	}
	return cmp.Or(strings.Join(names, ", "), "nobody")
}

// SaveSnapshot streams the committed state as a snapshot file.
func (b backend) SaveSnapshot(ctx context.Context, w rpc.Write, send func([]byte) error) error {
	s, err := b.node.Change(ctx, w, fsm.NoteSnapshot{})
	if err != nil {
		return err
	}
	var file bytes.Buffer
	if err := (fsm.Backup{Term: b.node.Stats().Term, At: time.Now().UTC(), Server: b.cfg.ID, Version: version.String(), State: s}).Write(&file); err != nil {
		return err
	}
	for part := range slices.Chunk(file.Bytes(), fsm.MaxPartBytes) {
		if err := send(part); err != nil {
			return err
		}
	}
	return nil
}

func (b backend) StageSnapshot(ctx context.Context, w rpc.Write, id string, part int, data []byte) error {
	_, err := b.node.Change(ctx, w, fsm.StageSnapshot{ID: id, Part: part, Data: data})
	return err
}

// RestoreSnapshot restores the staged snapshot file. The returned changes are computed
// just before the restore.
func (b backend) RestoreSnapshot(ctx context.Context, w rpc.Write, id string, parts int, sum []byte) (forestall.Snapshot, []string, error) {
	before, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return forestall.Snapshot{}, nil, err
	}
	c := fsm.RestoreSnapshot{ID: id, Parts: parts, SHA256: sum, Reason: w.Reason}
	file, err := before.Staged(c)
	switch {
	case errors.Is(err, fsm.ErrTooNew):
		return forestall.Snapshot{}, nil, fmt.Errorf("%w: %w", forestall.ErrInvalid, err)
	case errors.Is(err, forestall.ErrConflict): // the parts may be gone because the same request was answered
		_, err = b.node.Change(ctx, w, c)
		return forestall.Snapshot{}, []string{"this request has already restored the snapshot"}, err
	case err != nil:
		return forestall.Snapshot{}, nil, err
	}
	_, err = b.node.Change(ctx, w, c)
	return file.Describe(), before.Changes(file), err
}

// AcceptGroup adopts the nodes' inventories as a group's state. It returns the
// findings even if the request is rejected.
func (b backend) AcceptGroup(ctx context.Context, w rpc.Write, id forestall.GroupID) (rpc.Accepted, error) {
	s, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return rpc.Accepted{}, err
	}
	var out rpc.Accepted
	if g, ok := s.Group(id); ok && g.Recovery != nil {
		out.Cause = g.Recovery.Cause
	}
	out.Findings, out.Epoch = s.Findings(id)
	_, err = b.node.Change(ctx, w, fsm.AcceptGroup{Group: id, Reason: w.Reason})
	return out, err
}

func (b backend) WaiveNode(ctx context.Context, w rpc.Write, id forestall.NodeID) error {
	_, err := b.node.Change(ctx, w, fsm.WaiveNode{Node: id, Reason: w.Reason})
	return err
}
