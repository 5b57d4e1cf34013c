package fakeapi

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/server/fsm"
)

// ApplyEnvironment applies fsm.PutEnvironment.
func (b *Backend) ApplyEnvironment(_ context.Context, w rpc.Write, e forestall.Environment) (forestall.Environment, error) {
	s, err := b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		if put := (fsm.PutEnvironment{Environment: e, IfIndex: w.Etag}); !s.LeavesEnvironment(put) {
			return []fsm.Command{put}, nil
		}
		return nil, nil
	})
	e, _ = s.Environment(e.ID)
	return e, err
}

// DeleteEnvironment applies fsm.DeleteEnvironment.
func (b *Backend) DeleteEnvironment(_ context.Context, w rpc.Write, id forestall.EnvironmentID) error {
	_, err := b.write(w, fsm.DeleteEnvironment{ID: id})
	return err
}

// ApplyGroup applies fsm.PutGroup. The returned plan is always to wait.
func (b *Backend) ApplyGroup(_ context.Context, w rpc.Write, spec forestall.GroupSpec) (rpc.Applied, error) {
	put, unchanged := fsm.PutGroup{Spec: spec, IfIndex: w.Etag}, false
	s, err := b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		if unchanged = s.LeavesGroup(put); unchanged {
			return nil, nil
		}
		return []fsm.Command{put}, nil
	})
	g, _ := s.Group(spec.ID)
	plan := forestall.Decision{ID: "d-1", Group: spec.ID, At: s.Now(), Reason: "nothing is known yet"}
	return rpc.Applied{Group: g, Departures: conf.Departures(spec), Plan: plan, Unchanged: unchanged}, err
}

// DeleteGroup applies fsm.DeleteGroup. A deletion that needs agents lasts until the test
// calls Gone.
func (b *Backend) DeleteGroup(_ context.Context, w rpc.Write, id forestall.GroupID, how forestall.Disposition) (d rpc.Deleted, err error) {
	s, err := b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		d.Resources = s.ResourcesOf(id)
		return []fsm.Command{fsm.DeleteGroup{ID: id, IfIndex: w.Etag, Disposition: how, Operation: nextOperation(s)}}, nil
	})
	g, _ := s.Group(id)
	d.Operation, _ = s.Operation(g.Operation)
	return d, err
}

// RemoveNode applies fsm.DeleteNode.
func (b *Backend) RemoveNode(_ context.Context, w rpc.Write, r rpc.Removal) error {
	_, err := b.write(w, fsm.DeleteNode{ID: r.Node, Gone: r.Lost})
	return err
}

// RemoveServer always fails, because there are no other servers.
func (b *Backend) RemoveServer(_ context.Context, w rpc.Write, id forestall.ServerID) error {
	_, err := b.write(w)
	return cmp.Or(err, fmt.Errorf("server %s: %w", id, forestall.ErrUnknown))
}

// TransferLeadership announces the given server as the new leader.
func (b *Backend) TransferLeadership(_ context.Context, w rpc.Write, to forestall.ServerID) (forestall.ServerID, error) {
	_, err := b.write(w, fsm.TakeLead{Server: to})
	return to, err
}

// SetHold applies fsm.SetHold.
func (b *Backend) SetHold(_ context.Context, w rpc.Write, h forestall.Hold, lasts time.Duration) (forestall.Hold, error) {
	h.Actor, h.Since = w.Caller.Name, time.Now().UTC()
	if lasts > 0 {
		h.Until = h.Since.Add(lasts)
	}
	_, err := b.write(w, fsm.SetHold{Hold: h})
	return h, err
}

// LiftHold applies fsm.LiftHold.
func (b *Backend) LiftHold(_ context.Context, w rpc.Write, m forestall.Mode, s forestall.ScopeKind, name string) error {
	_, err := b.write(w, fsm.LiftHold{Mode: m, Scope: s, Name: name, Actor: w.Caller.Name})
	return err
}

// ClearStorm applies fsm.ClearStorm.
func (b *Backend) ClearStorm(_ context.Context, w rpc.Write, id forestall.EnvironmentID) error {
	_, err := b.write(w, fsm.ClearStorm{Environment: id, Actor: w.Caller.Name, Reason: w.Reason})
	return err
}

// CreateToken applies fsm.PutToken. The secret is always "secret", and the IDs of
// unnamed tokens count up from 7f3a.
func (b *Backend) CreateToken(_ context.Context, w rpc.Write, role, name string, env forestall.EnvironmentID, ttl time.Duration) (forestall.JoinToken, string, error) {
	now, hash := time.Now().UTC(), sha256.Sum256([]byte("secret"))
	t := forestall.JoinToken{Hash: hash[:], Role: role, Environment: env, CreatedBy: w.Caller.Name, CreatedAt: now, ExpiresAt: now.Add(ttl)}
	_, err := b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		t.ID = cmp.Or(name, fmt.Sprintf("%x", 0x7f30+s.Index()))
		return []fsm.Command{fsm.PutToken{Token: t}}, nil
	})
	return t, "secret", err
}

// RevokeToken applies fsm.DeleteToken.
func (b *Backend) RevokeToken(_ context.Context, w rpc.Write, id string) ([]string, error) {
	_, err := b.write(w, fsm.DeleteToken{ID: id})
	return nil, err
}

// SaveSnapshot sends the state as a snapshot file, in two parts.
func (b *Backend) SaveSnapshot(_ context.Context, _ rpc.Write, send func([]byte) error) (err error) {
	var file bytes.Buffer
	b.do(func() {
		if b.corrupt {
			file.WriteString(Saved)
		} else {
			err = fsm.Backup{At: time.Now().UTC(), Server: "server-1", State: b.state}.Write(&file)
		}
	})
	return errors.Join(err, send(file.Next(5)), send(file.Bytes()))
}

// StageSnapshot applies fsm.StageSnapshot.
func (b *Backend) StageSnapshot(_ context.Context, w rpc.Write, id string, part int, data []byte) error {
	_, err := b.write(w, fsm.StageSnapshot{ID: id, Part: part, Data: data})
	return err
}

// RestoreSnapshot applies fsm.RestoreSnapshot.
func (b *Backend) RestoreSnapshot(_ context.Context, w rpc.Write, id string, parts int, sum []byte) (summary forestall.Snapshot, changes []string, err error) {
	c := fsm.RestoreSnapshot{ID: id, Parts: parts, SHA256: sum, Reason: w.Reason}
	_, err = b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		file, err := s.Staged(c)
		summary, changes = file.Describe(), s.Changes(file)
		return []fsm.Command{c}, err
	})
	return summary, changes, err
}

// AcceptGroup applies fsm.AcceptGroup.
func (b *Backend) AcceptGroup(_ context.Context, w rpc.Write, id forestall.GroupID) (a rpc.Accepted, err error) {
	_, err = b.writeWith(w, func(s fsm.State) ([]fsm.Command, error) {
		if g, _ := s.Group(id); g.Recovery != nil {
			a.Cause = g.Recovery.Cause
		}
		a.Findings, a.Epoch = s.Findings(id)
		return []fsm.Command{fsm.AcceptGroup{Group: id, Reason: w.Reason}}, nil
	})
	return a, err
}

// WaiveNode applies fsm.WaiveNode.
func (b *Backend) WaiveNode(_ context.Context, w rpc.Write, id forestall.NodeID) error {
	_, err := b.write(w, fsm.WaiveNode{Node: id, Reason: w.Reason})
	return err
}
