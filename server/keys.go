package server

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/trust"
)

// keyringRecord is the key of the replicated keyring.
const keyringRecord = "keyring"

// keys returns the keys that this server has installed.
func (s *Server) keys() keyring.Ring {
	if r := s.ring.Load(); r != nil {
		return *r
	}
	return keyring.Initial(s.ca, s.gossipKey)
}

// loadKeys completes an installation of keys that a crash may have interrupted.
func (s *Server) loadKeys() error {
	r, err := keyring.Load(s.cfg.tlsDir())
	if err != nil || r.Revision == 0 {
		return err
	}
	return s.installKeys(context.Background(), r)
}

// installKeys updates the files, the listener and gossip. The ring must be on disk.
func (s *Server) installKeys(ctx context.Context, r keyring.Ring) error {
	history, dir := r.History(), s.cfg.tlsDir()
	history.Registered = func(c *x509.Certificate) bool { return s.registered(r, certified(c)) }
	s.identity.SetHistory(history)
	err := s.identity.Trust(ctx, r.Bundle(), func(_ context.Context, request []byte) ([]byte, error) {
		old := s.identity.Certificate().Leaf
		return r.Signer().Issue(request, s.identity.Identity(), old.DNSNames, old.IPAddresses, tlsx.ServerValidity)
	})
	if err == nil {
		err = errors.Join(r.Signer().SaveKey(dir), gossip.UpdateKey(dir, r.Gossip[0]))
	}
	if err == nil && s.gossip != nil {
		err = s.gossip.SetKeys(r.Gossip)
	}
	if err == nil {
		s.ring.Store(&r)
	}
	return err
}

// followKeys installs each new version of the replicated keyring.
func (s *Server) followKeys(ctx context.Context) error {
	if err := s.gossip.SetKeys(s.keys().Gossip); err != nil {
		return err
	}
	var installed, failed uint64
	for backoff.Sleep(ctx, time.Second) {
		record := s.node.State().SecurityRecord(keyringRecord)
		if record.Index == installed {
			continue
		}
		r, err := keyring.Parse(record.Value)
		if err == nil && r.Revision > s.keys().Revision { // a replayed log has older ones
			if err = r.Save(s.cfg.tlsDir()); err == nil {
				err = s.installKeys(ctx, r)
			}
		}
		if err == nil {
			installed = record.Index
		} else if failed != record.Index {
			failed = record.Index
			s.log.Error("cannot install the rotated keys; check that tls_dir is writable", "err", err)
		}
	}
	return nil
}

// keyHolder identifies a caller in keyring.Ring.Holders.
func keyHolder(c rpc.Caller) string { return c.Role + " " + trust.Holder(c.Name, c.Key) }

// registered reports whether the cluster has recorded c's key, role and scope.
func (s *Server) registered(r keyring.Ring, c rpc.Caller) bool {
	state := s.node.State()
	switch {
	case c.Role == rpc.RoleAgent:
		_, err := agentlink.RegisteredNode(state, forestall.NodeID(c.Name), c.Key)
		return err == nil
	case c.Role == rpc.RoleOperator && c.Name != forestall.FirstAdmin:
		t, _ := state.Token(c.Name)
		return t.UsedBy == trust.Holder(c.Name, c.Key) && t.Role == string(c.Access) && reflect.DeepEqual(scopeUnits(t.Scope), scopeUnits(c.Scope))
	}
	return slices.Contains(r.Holders, keyHolder(c))
}

// CAFingerprints implements rpc.SecurityBackend.
func (b api) CAFingerprints() (hashes []string) {
	if r := b.ring.Load(); r != nil {
		for _, ca := range r.CAs {
			hashes = append(hashes, ca.Fingerprint())
		}
	}
	return hashes
}

// ServerKeys implements rpc.SecurityBackend.
func (b api) ServerKeys() *forestallpb.GetServerKeysResponse {
	return &forestallpb.GetServerKeysResponse{Generation: b.keys().Generation, KeyId: tlsx.KeyID(b.identity.Certificate().Leaf)}
}

// SyncKeys implements rpc.SecurityBackend.
func (b api) SyncKeys(c rpc.Caller, workloadRequest []byte) (*forestallpb.SyncKeysResponse, error) {
	n, err := agentlink.RegisteredNode(b.node.State(), forestall.NodeID(c.Name), c.Key)
	if err != nil {
		return nil, err
	}
	r := b.keys()
	cert, err := r.Signer().IssueWorkload(workloadRequest, n.Address)
	if err != nil {
		return nil, fmt.Errorf("workload_csr: %w: %w", forestall.ErrInvalid, err)
	}
	return &forestallpb.SyncKeysResponse{Version: r.Generation, CaBundle: r.Bundle(), GossipKeys: r.Gossip, WorkloadCertificate: cert, WorkloadCaBundle: r.WorkloadBundle()}, nil
}
