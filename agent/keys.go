package agent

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

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
)

const (
	// syncKeysEvery is how often unchanged keys are fetched, which renews the workload
	// certificate.
	syncKeysEvery   = 24 * time.Hour
	syncKeysTimeout = 5 * time.Second
)

var syncKeysRetry = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// keySync tracks the version of the cluster's keys on this node.
type keySync struct {
	announced chan uint64 // by the leader, with each acknowledgement
	installed atomic.Uint64
	// federationChanged is set when the CAs of other datacenters have been stored.
	federationChanged atomic.Bool
	// Only followKeys uses these.
	clusterCAs, savedCAs []byte
}

func (k *keySync) announce(version uint64) {
	select {
	case k.announced <- version:
	default:
	}
}

// followKeys installs rotated keys and keeps the workload certificate valid.
func (a *Agent) followKeys(ctx context.Context) {
	var synced time.Time
	for failures := 0; ; {
		var err error
		select {
		case <-ctx.Done():
			return
		case version := <-a.keys.announced:
			switch {
			case version == 0: // a server of an earlier release
			case version == a.keys.installed.Load() && time.Since(synced) < syncKeysEvery:
				if a.keys.federationChanged.Swap(false) || failures > 0 {
					err = a.saveWorkloadCAs()
				}
			default:
				if err = a.syncKeys(ctx); err == nil {
					synced = time.Now()
				}
			}
		}
		if err == nil || ctx.Err() != nil {
			failures = 0
			continue
		}
		a.log.Warn("cannot update the cluster's keys; retrying", "err", err)
		if syncKeysRetry.Wait(ctx, failures) != nil {
			return
		}
		failures++
	}
}

func (a *Agent) syncKeys(ctx context.Context) error {
	key, request, err := tlsx.NewRequest(tlsx.Identity{Role: "workload", Name: string(a.cfg.Node)})
	if err != nil {
		return err
	}
	var r *forestallpb.SyncKeysResponse
	for _, server := range a.servers() {
		if r, err = a.fetchKeys(ctx, server, request); err == nil {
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
	if a.gossip != nil {
		if err := a.gossip.SetKeys(keys); err != nil {
			return err
		}
	}
	if err := a.rememberJoinCA(r.GetCaBundle()); err != nil {
		return err
	}
	a.keys.clusterCAs, a.keys.savedCAs = r.GetWorkloadCaBundle(), nil
	err = errors.Join(
		gossip.UpdateKey(a.home.Path("tls"), keys[0]), a.saveWorkloadCAs(),
		tlsx.WorkloadIn(a.home.Root()).SavePair(r.GetWorkloadCertificate(), key, r.GetCaBundle()),
		a.keeper.Trust(ctx, r.GetCaBundle(), a.renewal))
	if err == nil {
		a.keys.installed.Store(r.GetVersion())
	}
	return err
}

func (a *Agent) fetchKeys(ctx context.Context, server string, request []byte) (*forestallpb.SyncKeysResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, syncKeysTimeout)
	defer cancel()
	conn, err := a.dial(server)
	if err != nil {
		return nil, err
	}
	r, err := forestallpb.NewSecurityClient(conn).SyncKeys(ctx, &forestallpb.SyncKeysRequest{WorkloadCsr: request})
	return r, errors.Join(convert.FromError(err), conn.Close())
}

// rememberJoinCA records the CA of the configured join token before bundle replaces it,
// so that the next start does not mistake the token for another cluster's.
func (a *Agent) rememberJoinCA(bundle []byte) error {
	if bytes.Equal(bundle, a.keeper.Bundle()) {
		return nil
	}
	n, err := a.home.identify(a.cfg)
	if err != nil {
		return err
	}
	n.CAs = slices.Compact(slices.Sorted(slices.Values(append(n.CAs, tlsx.Fingerprints(a.keeper.Bundle())...))))
	return a.home.WriteJSON("node.json", n)
}

// saveWorkloadCAs writes the CAs of this cluster and of federated datacenters.
func (a *Agent) saveWorkloadCAs() error {
	federated, err := os.ReadFile(a.home.Path("tls", "federation-ca.crt"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	all := slices.Concat(a.keys.clusterCAs, federated)
	if bytes.Equal(all, a.keys.savedCAs) {
		return nil
	}
	if err := tlsx.WorkloadIn(a.home.Root()).SaveCAs(all); err != nil {
		return fmt.Errorf("save the CAs for workloads: %w", err)
	}
	a.keys.savedCAs = all
	return nil
}

// saveFederationCAs stores the trust bundles of the other datacenters for the drivers.
func (a *Agent) saveFederationCAs(bundle []byte) {
	if err := durable.WriteFile(a.home.Path("tls", "federation-ca.crt"), bundle, 0o644); err != nil {
		a.log.Error("cannot save the CA certificates of the other datacenters", "err", err)
	}
	a.keys.federationChanged.Store(true)
}
