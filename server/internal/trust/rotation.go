package trust

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// Agents reports the keys that the connected agents have.
type Agents interface {
	Connected(forestall.NodeID) bool
	SecurityOf(forestall.NodeID) (generation uint64, rootWorkloads bool)
}

// Rotation replaces the CA and the gossip key, and reports the cluster's security status.
type Rotation struct {
	ID     forestall.ServerID
	Keys   *Keys
	Raft   *raftlog.Log
	Peers  *peers.Pool
	Agents Agents
	// Lacking returns the other datacenters that have not stored a trust bundle yet.
	Lacking func(bundle []byte) []string
	// ExposedTo lists the removed servers that have the key of the signing CA.
	ExposedTo func(keyring.Ring) []string
	// RequiresApproval and OIDCIssuer are shown in the status.
	RequiresApproval func() bool
	OIDCIssuer       string
	Log              *slog.Logger
}

const (
	eventKeysRotated = "keys.rotated"
	// reconnectTime is how long a new leader waits before it counts agents as offline.
	reconnectTime = 10 * time.Second
	maxNamed      = 10 // nodes in one message
)

// newestKeys returns the replicated keyring, or this server's if that is newer, as it
// is after a recovery from an older state.
func (s *Rotation) newestKeys(state fsm.State) (keyring.Ring, error) {
	own, record := s.Keys.Current(), state.SecurityRecord(keyringRecord)
	if record.Index == 0 {
		return own, nil
	}
	if r, err := keyring.Parse(record.Value); err != nil || r.Revision >= own.Revision {
		return r, err
	}
	return own, nil
}

// RotateKeys implements rpc.SecurityBackend.
func (s *Rotation) RotateKeys(ctx context.Context, w rpc.Write, ca, gossip bool, grace time.Duration) error {
	state, err := s.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	r, err := s.newestKeys(state)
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
	return s.Raft.PutSecurity(ctx, w, state.SecurityRecord(keyringRecord), r, eventKeysRotated, message)
}

// Drive advances rotations while this server is the leader.
func (s *Rotation) Drive(ctx context.Context) {
	for wait := reconnectTime; backoff.Sleep(ctx, wait); wait = time.Second {
		if own := s.Keys.Current(); own.Step == "" && own.Lingering == 0 {
			continue
		}
		if err := s.advanceRotation(ctx); err != nil && ctx.Err() == nil {
			s.Log.Warn("cannot advance the key rotation; retrying", "err", err)
		}
	}
}

func (s *Rotation) advanceRotation(ctx context.Context) error {
	state := s.Raft.State()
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
	return s.Raft.PutSecurity(ctx, rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}, record, next, event, message)
}

// rotationProgress describes which members have installed a keyring.
type rotationProgress struct {
	waiting []string           // what blocks the next step
	servers []string           // key holders
	behind  []forestall.NodeID // nodes that lack the keyring, or are offline
}

func (s *Rotation) rotationProgress(ctx context.Context, r keyring.Ring) (p rotationProgress) {
	var connected []string
	for n := range s.Raft.State().Nodes() {
		if generation, _ := s.Agents.SecurityOf(n.ID); generation != r.Generation {
			if p.behind = append(p.behind, n.ID); s.Agents.Connected(n.ID) {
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
	for _, m := range s.Raft.Servers() {
		switch keys, err := s.keysOf(ctx, m); {
		case err != nil:
			p.waiting = append(p.waiting, fmt.Sprintf("server %s (unreachable: start it or remove it)", m.ID))
		case keys.GetGeneration() != r.Generation:
			p.waiting = append(p.waiting, "server "+string(m.ID))
		default:
			p.servers = append(p.servers, keyHolder(rpc.Caller{Role: rpc.RoleServer, Name: string(m.ID), Key: keys.GetKeyId()}))
		}
	}
	for _, name := range s.Lacking(r.Bundle()) {
		p.waiting = append(p.waiting, "datacenter "+name)
	}
	if r.Step == keyring.Distribute && time.Now().Before(r.Wait) {
		p.waiting = append(p.waiting, "the end of the grace period at "+r.Wait.Format(time.RFC3339))
	}
	return p
}

func (s *Rotation) keysOf(ctx context.Context, m consensus.Server) (*forestallpb.GetServerKeysResponse, error) {
	if m.ID == s.ID {
		return s.ServerKeys(), nil
	}
	conn, err := s.Peers.Conn(m.Address)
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
func (s *Rotation) SecurityStatus(ctx context.Context) (*forestallpb.GetSecurityStatusResponse, error) {
	state, own := s.Raft.State(), s.Keys.Current()
	r, err := s.newestKeys(state)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.GetSecurityStatusResponse{
		CaBundle: string(own.Bundle()), CaFingerprint: own.Signer().Fingerprint(), CaExpiresAt: convert.Time(own.Signer().Certificate().NotAfter),
		GossipKeyId: fmt.Sprintf("%.4x", sha256.Sum256(own.Gossip[0])), Rotation: r.Step, RotatedAt: convert.Time(r.Started),
		WaitingFor: s.rotationProgress(ctx, r).waiting, ApprovalRequired: s.RequiresApproval(), OidcIssuer: s.OIDCIssuer,
	}
	for _, n := range r.Outdated {
		out.OutdatedNodes = append(out.OutdatedNodes, string(n))
	}
	var root []string
	for n := range state.Nodes() {
		if _, asRoot := s.Agents.SecurityOf(n.ID); asRoot {
			root = append(root, string(n.ID))
		}
	}
	if len(root) > 0 {
		out.Warnings = append(out.Warnings, "workloads run as root by default on "+abridged(root)+"; set workload_user in the agent configuration")
	}
	if exposed := s.ExposedTo(own); len(exposed) > 0 {
		out.Warnings = append(out.Warnings, "removed servers still have the CA key ("+abridged(exposed)+"); run forestall security rotate")
	}
	return out, nil
}

// CAFingerprints implements rpc.SecurityBackend.
func (s *Rotation) CAFingerprints() (hashes []string) {
	if r := s.Keys.ring.Load(); r != nil {
		for _, ca := range r.CAs {
			hashes = append(hashes, ca.Fingerprint())
		}
	}
	return hashes
}

// ServerKeys implements rpc.SecurityBackend.
func (s *Rotation) ServerKeys() *forestallpb.GetServerKeysResponse {
	return &forestallpb.GetServerKeysResponse{Generation: s.Keys.Current().Generation, KeyId: tlsx.KeyID(s.Keys.Identity.Certificate().Leaf)}
}

// SyncKeys implements rpc.SecurityBackend.
func (s *Rotation) SyncKeys(c rpc.Caller, workloadRequest []byte) (*forestallpb.SyncKeysResponse, error) {
	n, err := agentlink.RegisteredNode(s.Raft.State(), forestall.NodeID(c.Name), c.Key)
	if err != nil {
		return nil, err
	}
	r := s.Keys.Current()
	cert, err := r.Signer().IssueWorkload(workloadRequest, n.Address)
	if err != nil {
		return nil, fmt.Errorf("workload_csr: %w: %w", forestall.ErrInvalid, err)
	}
	return &forestallpb.SyncKeysResponse{Version: r.Generation, CaBundle: r.Bundle(), GossipKeys: r.Gossip, WorkloadCertificate: cert, WorkloadCaBundle: r.WorkloadBundle()}, nil
}
