package server

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/keyring"
)

const (
	eventKeysRotated = "keys.rotated"
	// reconnectTime is how long a new leader waits before it counts agents as offline.
	reconnectTime = 10 * time.Second
	maxNamed      = 10 // nodes in one message
)

var _ rpc.SecurityBackend = api{}

// newestKeys returns the replicated keyring, or this server's if that is newer, as it
// is after a recovery from an older state.
func (s *Server) newestKeys(state fsm.State) (keyring.Ring, error) {
	own, record := s.keys(), state.SecurityRecord(keyringRecord)
	if record.Index == 0 {
		return own, nil
	}
	if r, err := keyring.Parse(record.Value); err != nil || r.Revision >= own.Revision {
		return r, err
	}
	return own, nil
}

// RotateKeys implements rpc.SecurityBackend.
func (b api) RotateKeys(ctx context.Context, w rpc.Write, ca, gossip bool, grace time.Duration) error {
	state, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	r, err := b.newestKeys(state)
	now, message := time.Now().UTC(), "key rotation started"
	switch {
	case err != nil:
	case r.Step == "":
		r, err = r.Begin(ca, gossip, keyHolder(w.Caller), now, grace)
	case r.Step == keyring.Distribute && ca == (len(r.CAs) > 1) && gossip == (len(r.Gossip) > 1):
		r.Wait, message = now.Add(grace), fmt.Sprintf("the grace period of the key rotation ends in %s", grace)
		r.Revision++
	default:
		err = fmt.Errorf("%w: a rotation is already running; see forestall security status", forestall.ErrRefused)
	}
	if err != nil {
		return err
	}
	return b.node.PutSecurity(ctx, w, state.SecurityRecord(keyringRecord), r, eventKeysRotated, message)
}

// driveRotation advances rotations while this server is the leader.
func (s *Server) driveRotation(ctx context.Context) {
	for wait := reconnectTime; backoff.Sleep(ctx, wait); wait = time.Second {
		if own := s.keys(); own.Step == "" && own.Lingering == 0 {
			continue
		}
		if err := s.advanceRotation(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("cannot advance the key rotation; retrying", "err", err)
		}
	}
}

func (s *Server) advanceRotation(ctx context.Context) error {
	state := s.node.State()
	r, err := s.newestKeys(state)
	if err != nil {
		return err
	}
	next, event, message := r, "", "key rotation completed"
	switch p := s.rotationProgress(ctx, r); {
	case r.Step == "":
		next = r.CatchUp(p.behind, time.Now().UTC())
	case len(p.waiting) == 0:
		if next, event = r.Advance(p.servers, p.behind, time.Now().UTC()), eventKeysRotated; next.Step != "" {
			message = "key rotation reached the step " + next.Step
		}
	}
	record := state.SecurityRecord(keyringRecord)
	if stored, err := keyring.Parse(record.Value); err == nil && stored.Revision == next.Revision {
		return nil
	}
	return s.node.PutSecurity(ctx, rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}, record, next, event, message)
}

// rotationProgress describes which members have installed a keyring.
type rotationProgress struct {
	waiting []string           // what blocks the next step
	servers []string           // key holders
	behind  []forestall.NodeID // nodes that lack the keyring, or are offline
}

func (s *Server) rotationProgress(ctx context.Context, r keyring.Ring) (p rotationProgress) {
	var connected []string
	for n := range s.node.State().Nodes() {
		if generation, _ := s.replica.Agents.SecurityOf(n.ID); generation != r.Generation {
			if p.behind = append(p.behind, n.ID); s.replica.Agents.Connected(n.ID) {
				connected = append(connected, string(n.ID))
			}
		}
	}
	if r.Step == "" {
		return p
	}
	if len(connected) > 0 {
		p.waiting = append(p.waiting, "agents on "+abridged(connected))
	}
	for _, m := range s.node.Servers() {
		switch keys, err := s.keysOf(ctx, m); {
		case err != nil:
			p.waiting = append(p.waiting, fmt.Sprintf("server %s (unreachable: start it or remove it)", m.ID))
		case keys.GetGeneration() != r.Generation:
			p.waiting = append(p.waiting, "server "+string(m.ID))
		default:
			p.servers = append(p.servers, keyHolder(rpc.Caller{Role: rpc.RoleServer, Name: string(m.ID), Key: keys.GetKeyId()}))
		}
	}
	for _, name := range s.federation.Lacking(r.Bundle()) {
		p.waiting = append(p.waiting, "datacenter "+name)
	}
	if r.Step == keyring.Distribute && time.Now().Before(r.Wait) {
		p.waiting = append(p.waiting, "the end of the grace period at "+r.Wait.Format(time.RFC3339))
	}
	return p
}

func (s *Server) keysOf(ctx context.Context, m consensus.Server) (*forestallpb.GetServerKeysResponse, error) {
	if m.ID == s.cfg.ID {
		return s.api().ServerKeys(), nil
	}
	conn, err := s.peers.Conn(m.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return forestallpb.NewSecurityClient(conn).GetServerKeys(ctx, &forestallpb.GetServerKeysRequest{})
}

func abridged(names []string) string {
	if more := len(names) - maxNamed; more > 0 {
		names = append(slices.Clip(names[:maxNamed]), fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

// SecurityStatus implements rpc.SecurityBackend.
func (b api) SecurityStatus(ctx context.Context) (*forestallpb.GetSecurityStatusResponse, error) {
	state, own := b.node.State(), b.keys()
	r, err := b.newestKeys(state)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.GetSecurityStatusResponse{
		CaBundle: string(own.Bundle()), CaFingerprint: own.Signer().Fingerprint(), CaExpiresAt: convert.Time(own.Signer().Certificate().NotAfter),
		GossipKeyId: fmt.Sprintf("%.4x", sha256.Sum256(own.Gossip[0])), Rotation: r.Step, RotatedAt: convert.Time(r.Started),
		WaitingFor: b.rotationProgress(ctx, r).waiting, ApprovalRequired: b.ApprovalRequired(), OidcIssuer: b.cfg.OIDC.Issuer,
	}
	for _, n := range r.Outdated {
		out.OutdatedNodes = append(out.OutdatedNodes, string(n))
	}
	var root []string
	for n := range state.Nodes() {
		if _, asRoot := b.replica.Agents.SecurityOf(n.ID); asRoot {
			root = append(root, string(n.ID))
		}
	}
	if len(root) > 0 {
		out.Warnings = append(out.Warnings, "workloads run as root by default on "+abridged(root)+"; set workload_user in the agent configuration")
	}
	if exposed := b.exposedTo(own); len(exposed) > 0 {
		out.Warnings = append(out.Warnings, "removed servers still have the CA key ("+abridged(exposed)+"); run forestall security rotate")
	}
	return out, nil
}
