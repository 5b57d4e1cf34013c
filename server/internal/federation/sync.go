package federation

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// Lead is the local leader's work for the federation. It keeps the two logs in step and relays
// for the agents.
func (f *Participant) Lead(ctx context.Context) error {
	if f.cfg.Witness {
		if err := f.joinAsWitness(ctx); err != nil {
			return err
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	repeat := func(interval time.Duration, what string, work func() error) {
		running.Go(func() {
			for backoff.Sleep(ctx, interval) {
				if f.record().ID == "" {
					backoff.Sleep(ctx, time.Second)
				} else if err := work(); err != nil {
					f.local.Log.Debug("federation: "+what+" was interrupted", "err", err)
				}
			}
		})
	}
	repeat(100*time.Millisecond, "the relay", func() error { return f.relayTo(ctx, f.leader()) })
	type inputs struct {
		local, log uint64
		keepNodes  bool
	}
	var published inputs
	began := time.Now()
	repeat(250*time.Millisecond, "publishing", func() (err error) {
		local := f.local.Raft.State()
		restored := !local.Cluster().Known.IsZero()
		if now := (inputs{local.Index(), f.State().Index(), restored && time.Since(began) < reportWithin}); now != published {
			if err = f.publish(ctx, now.keepNodes); err == nil {
				published = now
			}
		}
		return err
	})
	repeat(100*time.Millisecond, "delegation", func() error { return f.tendDelegations(ctx, began) })
	confined := map[forestall.GroupID]time.Time{}
	repeat(time.Second, "upkeep", func() error {
		return errors.Join(f.reportInventories(ctx), f.confirmGroups(ctx), f.publishSelf(ctx), f.exclusively(ctx, func() error {
			return errors.Join(f.completeExport(ctx), f.reclaim(ctx, confined, reclaimAfter))
		}))
	})
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.logChanged:
		case <-time.After(time.Second):
		}
		if err := f.follow(ctx); err != nil && ctx.Err() == nil {
			f.local.Log.Warn("the federation record was not updated", "err", err)
		}
	}
}

// changeRecord commits a change of a federation record, and repeats it after a conflict.
func changeRecord(ctx context.Context, state func() fsm.State, commit func(fsm.PutFederation) error, change func(*fsm.Federation) error) error {
	for {
		old := state().Federation()
		next := old.Clone()
		if err := change(&next); err != nil || reflect.DeepEqual(next, old.Clone()) {
			return err
		}
		if err := commit(fsm.PutFederation{Federation: next}); !errors.Is(err, forestall.ErrConflict) || !backoff.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// changeLocal changes this datacenter's record.
func (f *Participant) changeLocal(ctx context.Context, actor, message string, change func(*fsm.Federation) error) error {
	return changeRecord(ctx, f.local.Raft.State, func(c fsm.PutFederation) error {
		c.Message, c.EpochFloor = message, f.State().Cluster().EpochFloor
		return f.local.Raft.Commit(ctx, actor, c)
	}, change)
}

// changeLog changes the record of the federation log.
func (f *Participant) changeLog(ctx context.Context, actor, message string, change func(*fsm.Federation) error) error {
	if !f.State().Federation().Log {
		return fmt.Errorf("%w: this server has no copy of the federation log yet", forestall.ErrUnavailable)
	}
	return changeRecord(ctx, f.State, func(c fsm.PutFederation) error {
		c.Message = message
		return f.commit(ctx, actor, c)
	}, change)
}

// follow copies the member list and the names of the cross-site groups to the local log. It also
// adopts a newer generation, which another datacenter began while this one was lost.
func (f *Participant) follow(ctx context.Context) error {
	if f.record().ID == "" {
		return nil
	}
	return f.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		*r = sites.Follow(f.local.Raft.State(), f.State())
		for _, m := range f.pool() {
			if generation, _ := strconv.ParseUint(m.Tags[tagGeneration], 10, 64); generation > r.Generation && r.ID != "" {
				r.Generation, r.Seed = generation, m.Tags[tagSeed]
			}
		}
		return nil
	})
}

// publish copies the shared environments and their nodes to the federation log. With keepNodes,
// it removes no node that has resources there.
func (f *Participant) publish(ctx context.Context, keepNodes bool) error {
	local, log := f.local.Raft.State(), f.State()
	if d := log.Federation().Datacenter(f.cfg.Name); d == nil || d.Leaving {
		return nil
	}
	commands, _ := sites.Publish(local, log)
	commands = slices.DeleteFunc(commands, func(c fsm.Command) bool {
		d, deletes := c.(fsm.DeleteNode)
		return deletes && keepNodes && len(log.ResourcesOn(d.ID)) > 0
	})
	if floor := local.Cluster().EpochFloor; floor > log.Cluster().EpochFloor {
		commands = append(commands, fsm.PutFederation{Federation: log.Federation(), EpochFloor: floor})
	}
	for batch := range slices.Chunk(commands, 256) {
		if err := f.commit(ctx, fsm.ActorLeader, batch...); err != nil {
			return err
		}
	}
	return nil
}

func (f *Participant) describeSelf() (fsm.Datacenter, error) {
	ca, err := f.cfg.Identity.TrustBundle()
	return fsm.Datacenter{Name: f.cfg.Name, CA: ca, Servers: f.local.Addresses(), Witness: f.cfg.Witness}, err
}

// publishSelf keeps this datacenter's trust bundle and addresses current in the federation log.
func (f *Participant) publishSelf(ctx context.Context) error {
	self, err := f.describeSelf()
	if err != nil {
		return err
	}
	trusts := map[string]string{}
	for _, d := range f.record().Datacenters {
		trusts[d.Name] = bundleDigest(d.CA)
	}
	return f.changeLog(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		if d := r.Datacenter(f.cfg.Name); d != nil && !d.Leaving {
			d.CA, d.Servers, d.Trusts = self.CA, self.Servers, trusts
		}
		return nil
	})
}

func bundleDigest(bundle string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(bundle))) }

// Lacking returns the other datacenters that have not stored this one's trust bundle yet.
func (f *Participant) Lacking(bundle []byte) (names []string) {
	for _, d := range f.record().Datacenters {
		if d.Name != f.cfg.Name && d.Trusts[f.cfg.Name] != bundleDigest(string(bundle)) {
			names = append(names, d.Name)
		}
	}
	return names
}

// relayTo relays until the link fails, or the leader or the trust bundles change.
func (f *Participant) relayTo(ctx context.Context, leader wan.Member) error {
	conn, err := f.toLeader(wan.Link)
	if err != nil {
		return err
	}
	return f.relay.Run(ctx, conn, func() bool { return f.leader() == leader })
}

// observer implements relay.Observer.
type observer struct{ f *Participant }

func (o observer) Hello(node forestall.NodeID, h *forestallpb.Hello) {
	o.f.noteInventory(node, h)
	o.f.reports.epochs.Store(node, h.GetEpochs())
}

func (o observer) Observed(node forestall.NodeID, observed []*forestallpb.Observed) {
	o.f.reports.note(node, observed)
}

func (o observer) HasInventory(node forestall.NodeID) bool { return o.f.inventoryOf(node) != nil }
