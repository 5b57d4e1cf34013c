package trust

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/specref"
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
	// Alive reports whether gossip reaches a node.
	Alive func(forestall.NodeID) bool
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
func (rot *Rotation) newestKeys(state fsm.State) (keyring.Ring, error) {
	own, record := rot.Keys.Current(), state.SecurityRecord(keyringRecord)
	if record.Index == 0 {
		return own, nil
	}
	if r, err := keyring.Parse(record.Value); err != nil || r.Revision >= own.Revision {
		return r, err
	}
	return own, nil
}

// RotateKeys implements rpc.SecurityBackend.
func (rot *Rotation) RotateKeys(ctx context.Context, w rpc.Write, ca, gossip bool, grace time.Duration) error {
	state, err := rot.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	r, err := rot.newestKeys(state)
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
	return rot.Raft.PutSecurity(ctx, w, state.SecurityRecord(keyringRecord), r, eventKeysRotated, message)
}

// Drive advances rotations while this server is the leader.
func (rot *Rotation) Drive(ctx context.Context) {
	for wait := reconnectTime; backoff.Sleep(ctx, wait); wait = time.Second {
		if own := rot.Keys.Current(); own.Step == "" && own.Lingering == 0 {
			continue
		}
		if err := rot.advance(ctx); err != nil && ctx.Err() == nil {
			rot.Log.Warn("cannot advance the key rotation; retrying", "err", err)
		}
	}
}

func (rot *Rotation) advance(ctx context.Context) error {
	state := rot.Raft.State()
	r, err := rot.newestKeys(state)
	if err != nil {
		return err
	}
	next, event, message := r, "", "key rotation completed"
	switch p := rot.progress(ctx, r); {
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
	return rot.Raft.PutSecurity(ctx, rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}, record, next, event, message)
}

// rotationProgress describes which members have installed a keyring.
type rotationProgress struct {
	waiting []string           // what blocks the next step
	servers []string           // key holders
	behind  []forestall.NodeID // nodes that lack the keyring, or are offline
}

func (rot *Rotation) progress(ctx context.Context, r keyring.Ring) (p rotationProgress) {
	var connected []string
	for n := range rot.Raft.State().Nodes() {
		if generation, _ := rot.Agents.SecurityOf(n.ID); generation != r.Generation {
			if p.behind = append(p.behind, n.ID); rot.Agents.Connected(n.ID) {
				connected = append(connected, string(n.ID))
			} else if r.Step == keyring.Distribute && len(r.CAs) > 1 {
				if why := rot.needsNewCA(n.ID); why != "" {
					p.waiting = append(p.waiting, fmt.Sprintf("the agent on %s (%s)", n.ID, why))
				}
			}
		}
	}
	if r.Step == "" {
		return p
	}
	if len(connected) > 0 {
		p.waiting = append(p.waiting, "agents on "+abridged(connected)+" (their databases must load the keys too; if this lasts, see forestall group list)")
	}
	for _, m := range rot.Raft.Servers() {
		switch keys, err := rot.keysOf(ctx, m); {
		case err != nil:
			p.waiting = append(p.waiting, fmt.Sprintf("server %s (unreachable: start it or remove it)", m.ID))
		case keys.GetGeneration() != r.Generation:
			p.waiting = append(p.waiting, "server "+string(m.ID))
		default:
			p.servers = append(p.servers, keyHolder(rpc.Caller{Role: rpc.RoleServer, Name: string(m.ID), Key: keys.GetKeyId()}))
		}
	}
	for _, name := range rot.Lacking(r.Bundle()) {
		p.waiting = append(p.waiting, "datacenter "+name)
	}
	if r.Step == keyring.Distribute && time.Now().Before(r.Wait) {
		p.waiting = append(p.waiting, "the end of the grace period at "+r.Wait.Format(time.RFC3339))
	}
	return p
}

// needsNewCA returns why a disconnected node would reject the databases' next certificates, or "".
func (rot *Rotation) needsNewCA(node forestall.NodeID) string {
	if rot.Alive(node) {
		return "running but not connected, and its router needs the new CA: let it reach the servers, or stop it"
	}
	state := rot.Raft.State()
	for _, r := range state.ResourcesOn(node) {
		if g, _ := state.Group(r.Group); r.Role == forestall.RoleStandby && !r.Stopped && specref.ReplicatesWithIssuedTLS(g.Spec) {
			return fmt.Sprintf("offline, and its standby %s needs the new CA: start the agent, or remove the standby", r.ID)
		}
	}
	return ""
}

func (rot *Rotation) keysOf(ctx context.Context, m consensus.Server) (*forestallpb.GetServerKeysResponse, error) {
	if m.ID == rot.ID {
		return rot.ServerKeys(), nil
	}
	conn, err := rot.Peers.Conn(m.Address)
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
func (rot *Rotation) SecurityStatus(ctx context.Context) (*forestallpb.GetSecurityStatusResponse, error) {
	state, own := rot.Raft.State(), rot.Keys.Current()
	r, err := rot.newestKeys(state)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.GetSecurityStatusResponse{
		CaBundle: string(own.Bundle()), CaFingerprint: own.Signer().Fingerprint(), CaExpiresAt: convert.Time(own.Signer().Certificate().NotAfter),
		GossipKeyId: fmt.Sprintf("%.4x", sha256.Sum256(own.Gossip[0])), Rotation: r.Step, RotatedAt: convert.Time(r.Started),
		WaitingFor: rot.progress(ctx, r).waiting, ApprovalRequired: rot.RequiresApproval(), OidcIssuer: rot.OIDCIssuer,
	}
	for _, n := range r.Outdated {
		out.OutdatedNodes = append(out.OutdatedNodes, string(n))
	}
	var root []string
	for n := range state.Nodes() {
		if _, asRoot := rot.Agents.SecurityOf(n.ID); asRoot {
			root = append(root, string(n.ID))
		}
	}
	if len(root) > 0 {
		out.Warnings = append(out.Warnings, "workloads run as root by default on "+abridged(root)+"; set workload_user in the agent configuration")
	}
	if exposed := rot.ExposedTo(own); len(exposed) > 0 {
		out.Warnings = append(out.Warnings, "removed servers still have the CA key ("+abridged(exposed)+"); run forestall security rotate")
	}
	return out, nil
}

// CAFingerprints implements rpc.SecurityBackend.
func (rot *Rotation) CAFingerprints() (hashes []string) {
	if r := rot.Keys.ring.Load(); r != nil {
		for _, ca := range r.CAs {
			hashes = append(hashes, ca.Fingerprint())
		}
	}
	return hashes
}

// ServerKeys implements rpc.SecurityBackend.
func (rot *Rotation) ServerKeys() *forestallpb.GetServerKeysResponse {
	return &forestallpb.GetServerKeysResponse{Generation: rot.Keys.Current().Generation, KeyId: tlsx.KeyID(rot.Keys.Identity.Certificate().Leaf)}
}

// SyncKeys implements rpc.SecurityBackend.
func (rot *Rotation) SyncKeys(c rpc.Caller, workloadRequest []byte) (*forestallpb.SyncKeysResponse, error) {
	state := rot.Raft.State()
	n, err := agentlink.RegisteredNode(state, forestall.NodeID(c.Name), c.Key)
	if err != nil {
		return nil, err
	}
	r := rot.Keys.Current()
	var former []string // a resource keeps its address for a while after its node has got another
	for _, resource := range state.ResourcesOn(n.ID) {
		g, _ := state.Group(resource.Group)
		if host, _, _ := net.SplitHostPort(resource.Address); host != "" && host != n.Address && specref.ReplicatesWithIssuedTLS(g.Spec) && !slices.Contains(former, host) {
			former = append(former, host)
		}
	}
	cert, err := r.Signer().IssueWorkload(workloadRequest, n.Address, former...)
	if err != nil {
		return nil, fmt.Errorf("workload_csr: %w: %w", forestall.ErrInvalid, err)
	}
	return &forestallpb.SyncKeysResponse{Version: r.Generation, CaBundle: r.Bundle(), GossipKeys: r.Gossip, WorkloadCertificate: cert, WorkloadCaBundle: r.WorkloadBundle()}, nil
}
