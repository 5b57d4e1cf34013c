package identity

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
)

const (
	// syncKeysEvery is how often unchanged keys are fetched, which renews the workload
	// certificate.
	syncKeysEvery   = 24 * time.Hour
	syncKeysTimeout = 5 * time.Second
	// checkFilesEvery is how often the workload's files are read. Standbys and routers cannot connect without them.
	checkFilesEvery = 5 * time.Second
)

var syncKeysRetry = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// KeysConfig configures Keys.
type KeysConfig struct {
	Config
	Dir        datadir.Dir
	InstanceID string
	Keeper     *tlsx.Keeper
	// KnownServers returns the servers to contact, including those learned after joining.
	KnownServers func() []string
	// SetGossipKeys installs the gossip keys. It is nil if the agent does not gossip.
	SetGossipKeys func(keys [][]byte) error
}

// Keys keeps the node's certificates and the cluster's keys up to date.
type Keys struct {
	cfg KeysConfig

	announced chan uint64 // the leader's version, from each acknowledgement
	installed atomic.Uint64
	// unloaded is the installed version until the node's databases have loaded it, and then loaded is.
	unloaded atomic.Pointer[installation]
	loaded   atomic.Uint64
	// federationChanged is set when the CAs of other datacenters have been stored.
	federationChanged atomic.Bool
	// These CA bundles are accessed only by the Follow method.
	clusterCAs, savedCAs []byte
}

// NewKeys returns Keys that do nothing until Follow and RenewCertificate are called.
func NewKeys(cfg KeysConfig) *Keys { return &Keys{cfg: cfg, announced: make(chan uint64, 1)} }

type installation struct {
	version uint64
	at      time.Time
}

// Version returns the version of the cluster's keys that this node and all of its databases use. A rotation waits for it.
// haveLoaded reports whether the databases have read their files after a given time.
func (k *Keys) Version(haveLoaded func(after time.Time) bool) uint64 {
	if i := k.unloaded.Load(); i != nil && haveLoaded(i.at) && k.unloaded.CompareAndSwap(i, nil) {
		k.loaded.Store(i.version)
	}
	return k.loaded.Load()
}

// RenewCertificate renews the node's certificate before it expires, until ctx ends.
func (k *Keys) RenewCertificate(ctx context.Context) { k.cfg.Keeper.Renew(ctx, k.requestRenewal) }

// Announce passes the leader's key version to Follow. It never blocks.
func (k *Keys) Announce(version uint64) {
	select {
	case k.announced <- version:
	default:
	}
}

// Follow installs rotated keys and keeps the workload certificate valid.
func (k *Keys) Follow(ctx context.Context) {
	var synced, checked time.Time
	for failures := 0; ; {
		var err error
		select {
		case <-ctx.Done():
			return
		case version := <-k.announced:
			if version != 0 && time.Since(checked) > checkFilesEvery {
				if checked = time.Now(); !k.filesAreIntact() {
					synced = time.Time{}
				}
			}
			switch {
			case version == 0: // the leader distributes no keys, as in a benchmark
			case version == k.installed.Load() && time.Since(synced) < syncKeysEvery:
				if k.federationChanged.Swap(false) || failures > 0 {
					err = k.saveWorkloadCAs()
				}
			default:
				if err = k.syncKeys(ctx); err == nil {
					synced = time.Now()
				}
			}
		}
		if err == nil || ctx.Err() != nil {
			failures = 0
			continue
		}
		k.cfg.Log.Warn("cannot update the cluster's keys; retrying", "err", err)
		if syncKeysRetry.Wait(ctx, failures) != nil {
			return
		}
		failures++
	}
}

func (k *Keys) filesAreIntact() bool {
	w := tlsx.WorkloadIn(k.cfg.Dir.Root())
	cas, _ := os.ReadFile(w.CAFile()) // empty if it is missing
	_, err := w.Pair()
	return err == nil && bytes.Equal(cas, k.savedCAs)
}

func (k *Keys) syncKeys(ctx context.Context) error {
	key, request, err := tlsx.NewRequest(tlsx.Identity{Role: "workload", Name: string(k.cfg.Node)})
	if err != nil {
		return err
	}
	var r *forestallpb.SyncKeysResponse
	for _, server := range k.cfg.KnownServers() {
		if r, err = k.fetchKeys(ctx, server, request); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}
	keys := r.GetGossipKeys()
	if len(keys) == 0 || len(keys[0]) != gossip.KeySize {
		return errors.New("the server sent no valid gossip key")
	}
	if k.cfg.SetGossipKeys != nil {
		if err := k.cfg.SetGossipKeys(keys); err != nil {
			return err
		}
	}
	if err := k.rememberJoinCA(r.GetCaBundle()); err != nil {
		return err
	}
	k.clusterCAs, k.savedCAs = r.GetWorkloadCaBundle(), nil
	err = errors.Join(
		gossip.UpdateKey(k.cfg.Dir.Path("tls"), keys[0]), k.saveWorkloadCAs(),
		tlsx.WorkloadIn(k.cfg.Dir.Root()).SavePair(r.GetWorkloadCertificate(), key, r.GetCaBundle()),
		k.cfg.Keeper.Trust(ctx, r.GetCaBundle(), k.requestRenewal))
	if err == nil {
		k.installed.Store(r.GetVersion())
		k.unloaded.Store(&installation{r.GetVersion(), time.Now()})
	}
	return err
}

func (k *Keys) fetchKeys(ctx context.Context, server string, request []byte) (*forestallpb.SyncKeysResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, syncKeysTimeout)
	defer cancel()
	conn, err := conns.ConnectWith(server, k.cfg.Keeper.Credentials(), k.cfg.Dial)
	if err != nil {
		return nil, err
	}
	r, err := forestallpb.NewSecurityClient(conn).SyncKeys(ctx, &forestallpb.SyncKeysRequest{WorkloadCsr: request})
	return r, errors.Join(convert.FromError(err), conn.Close())
}

// rememberJoinCA records the CA of the configured join token before bundle replaces it,
// so that the next start does not mistake the token for another cluster's.
func (k *Keys) rememberJoinCA(bundle []byte) error {
	if bytes.Equal(bundle, k.cfg.Keeper.Bundle()) {
		return nil
	}
	n, err := loadOrCreate(k.cfg.Dir, k.cfg.Config)
	if err != nil {
		return err
	}
	n.CAs = slices.Compact(slices.Sorted(slices.Values(append(n.CAs, tlsx.Fingerprints(k.cfg.Keeper.Bundle())...))))
	return k.cfg.Dir.WriteJSON(File, n)
}

// saveWorkloadCAs writes the CAs of this cluster and of federated datacenters.
func (k *Keys) saveWorkloadCAs() error {
	federated, err := os.ReadFile(k.cfg.Dir.Path("tls", "federation-ca.crt"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	all := slices.Concat(k.clusterCAs, federated)
	if bytes.Equal(all, k.savedCAs) {
		return nil
	}
	if err := tlsx.WorkloadIn(k.cfg.Dir.Root()).SaveCAs(all); err != nil {
		return fmt.Errorf("save the CAs for workloads: %w", err)
	}
	k.savedCAs = all
	return nil
}

// SaveFederationCAs stores the trust bundles of the other datacenters for the drivers.
func (k *Keys) SaveFederationCAs(bundle []byte) {
	if err := durable.WriteFile(k.cfg.Dir.Path("tls", "federation-ca.crt"), bundle, 0o644); err != nil {
		k.cfg.Log.Error("cannot save the CA certificates of the other datacenters", "err", err)
	}
	k.federationChanged.Store(true)
}

// requestRenewal asks each server in turn for a new certificate for the same key. The current
// certificate authenticates the request.
func (k *Keys) requestRenewal(ctx context.Context, request []byte) ([]byte, error) {
	var errs []error
	for _, server := range k.cfg.KnownServers() {
		reply, err := enroll(ctx, server, k.cfg.Keeper.ClientConfig("h2"), k.cfg.Dial, &forestallpb.EnrollRequest{
			Csr: request, Name: string(k.cfg.Node), InstanceId: k.cfg.InstanceID,
			Address: k.cfg.Address, Slots: int32(k.cfg.Slots), Version: version.String(),
		})
		if err == nil {
			return reply.GetCertificate(), nil
		}
		errs = append(errs, fmt.Errorf("renew the certificate through %s: %w", server, err))
	}
	return nil, errors.Join(errs...)
}
