// Package trust manages a cluster's certificate authority and gossip keys. It creates
// them, issues certificates to joining servers, agents and users, and rotates them.
package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/keyring"
)

// Keys holds a server's certificate, the CA and the gossip keys.
type Keys struct {
	Identity *tlsx.Keeper
	// State returns the datacenter's state. It returns an empty one until it is replaced.
	State func() fsm.State

	dir       string
	log       *slog.Logger
	ca        *tlsx.CA                     // as loaded at the start; see Current
	gossipKey []byte                       // likewise
	ring      atomic.Pointer[keyring.Ring] // nil until the first rotation
}

// Load reads the keys of server id from dir, where Init or Join has put them.
func Load(dir string, id forestall.ServerID, log *slog.Logger) (_ *Keys, err error) {
	s := &Keys{State: fsm.New, dir: dir, log: log}
	if s.Identity, err = tlsx.Load(dir, log); err != nil {
		return nil, fmt.Errorf("%w; create certificates with forestall-server init, or set join_token and servers", err)
	}
	if own := s.Identity.Identity(); own.Role != tlsx.RoleServer || own.Name != string(id) {
		return nil, fmt.Errorf("the certificate in %s was issued to %s %s, but this is server %s", dir, own.Role, own.Name, id)
	}
	if err := s.loadKeys(); err != nil {
		return nil, err
	}
	if s.ca, err = tlsx.LoadCA(dir); err != nil {
		return nil, err
	}
	if s.gossipKey, err = gossip.LoadKey(dir); err != nil {
		return nil, err
	}
	return s, nil
}

// Cluster returns the name of the cluster.
func (s *Keys) Cluster() string { return s.Identity.Identity().Cluster }

// GossipKey returns the gossip key that was current at the start.
func (s *Keys) GossipKey() []byte { return s.gossipKey }

// Bundle returns the CA certificates that are trusted now.
func (s *Keys) Bundle() []byte { return s.Current().Bundle() }

// keyringRecord is the key of the replicated keyring.
const keyringRecord = "keyring"

// Current returns the keys that this server has installed.
func (s *Keys) Current() keyring.Ring {
	if r := s.ring.Load(); r != nil {
		return *r
	}
	return keyring.Initial(s.ca, s.gossipKey)
}

// loadKeys completes an installation of keys that a crash may have interrupted.
func (s *Keys) loadKeys() error {
	r, err := keyring.Load(s.dir)
	if err != nil || r.Revision == 0 {
		return err
	}
	return s.installKeys(context.Background(), r, nil)
}

// installKeys updates the files, the listener and gossip. The ring must be on disk.
func (s *Keys) installKeys(ctx context.Context, r keyring.Ring, pool *gossip.Gossip) error {
	history, dir := r.History(), s.dir
	history.Registered = func(c *x509.Certificate) bool { return s.registered(r, CallerOf(c)) }
	s.Identity.SetHistory(history)
	err := s.Identity.Trust(ctx, r.Bundle(), func(_ context.Context, request []byte) ([]byte, error) {
		old := s.Identity.Certificate().Leaf
		return r.Signer().Issue(request, s.Identity.Identity(), old.DNSNames, old.IPAddresses, tlsx.ServerValidity)
	})
	if err == nil {
		err = errors.Join(r.Signer().SaveKey(dir), gossip.UpdateKey(dir, r.Gossip[0]))
	}
	if err == nil && pool != nil {
		err = pool.SetKeys(r.Gossip)
	}
	if err == nil {
		s.ring.Store(&r)
	}
	return err
}

// Follow installs each new version of the replicated keyring.
func (s *Keys) Follow(ctx context.Context, pool *gossip.Gossip) error {
	if err := pool.SetKeys(s.Current().Gossip); err != nil {
		return err
	}
	var installed, failed uint64
	for backoff.Sleep(ctx, time.Second) {
		record := s.State().SecurityRecord(keyringRecord)
		if record.Index == installed {
			continue
		}
		r, err := keyring.Parse(record.Value)
		if err == nil && r.Revision > s.Current().Revision { // a replayed log has older ones
			if err = r.Save(s.dir); err == nil {
				err = s.installKeys(ctx, r, pool)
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
func keyHolder(c rpc.Caller) string { return c.Role + " " + Holder(c.Name, c.Key) }

// registered reports whether the cluster has recorded c's key, role and scope.
func (s *Keys) registered(r keyring.Ring, c rpc.Caller) bool {
	state := s.State()
	switch {
	case c.Role == rpc.RoleAgent:
		_, err := agentlink.RegisteredNode(state, forestall.NodeID(c.Name), c.Key)
		return err == nil
	case c.Role == rpc.RoleOperator && c.Name != forestall.FirstAdmin:
		t, _ := state.Token(c.Name)
		return t.UsedBy == Holder(c.Name, c.Key) && t.Role == string(c.Access) && reflect.DeepEqual(scopeUnits(t.Scope), scopeUnits(c.Scope))
	}
	return slices.Contains(r.Holders, keyHolder(c))
}

// RenewOwn keeps this server's own certificate from ending: it holds the CA.
func (s *Keys) RenewOwn(ctx context.Context, serves func() error) {
	s.Identity.Renew(ctx, func(_ context.Context, request []byte) ([]byte, error) {
		if err := serves(); err != nil {
			return nil, err
		}
		return s.Current().Signer().Reissue(request, s.Identity.Certificate().Leaf, tlsx.ServerValidity)
	})
}

// CertifyAddresses adds the server's addresses to its certificate, so that standard TLS
// clients such as curl can verify it. Forestall's own clients verify the cluster
// identity instead, so a failure is only logged.
func (s *Keys) CertifyAddresses(list func() ([]string, error)) {
	hosts, err := list()
	if err = errors.Join(err, s.Identity.AddHosts(s.ca, hosts...)); err != nil {
		s.log.Warn("cannot add this server's addresses to its certificate; make tls_dir writable, or configure HTTPS clients with the TLS server name",
			"server_name", tlsx.ServerName(s.Identity.Identity().Cluster), "err", err)
	}
}
