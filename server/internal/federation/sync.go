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

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// Lead does the local leader's work for the federation. It keeps the two logs synchronized,
// and relays for the agents.
func (p *Participant) Lead(ctx context.Context) error {
	if p.cfg.Witness {
		if err := p.joinAsWitness(ctx); err != nil {
			return err
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	repeat := func(interval time.Duration, what string, work func() error) {
		running.Go(func() {
			for backoff.Sleep(ctx, interval) {
				if p.record().ID == "" {
					backoff.Sleep(ctx, time.Second)
				} else if err := work(); err != nil {
					p.local.Log.Debug("federation: "+what+" was interrupted", "err", err)
				}
			}
		})
	}
	repeat(100*time.Millisecond, "the relay", func() error { return p.relayTo(ctx, p.leader()) })
	type inputs struct {
		local, log uint64
		keepNodes  bool
	}
	var published inputs
	began := time.Now()
	repeat(250*time.Millisecond, "publishing", func() (err error) {
		local := p.local.Raft.State()
		restored := !local.Cluster().Known.IsZero()
		if now := (inputs{local.Index(), p.State().Index(), restored && time.Since(began) < reportWithin}); now != published {
			if err = p.publish(ctx, now.keepNodes); err == nil {
				published = now
			}
		}
		return err
	})
	repeat(100*time.Millisecond, "delegation", func() error { return p.reconcileDelegations(ctx, began) })
	confined := map[forestall.GroupID]time.Time{}
	repeat(time.Second, "upkeep", func() error {
		return errors.Join(p.reportInventories(ctx), p.confirmGroups(ctx), p.publishSelf(ctx), p.exclusively(ctx, func() error {
			return errors.Join(p.completeExport(ctx), p.reclaim(ctx, confined, reclaimAfter))
		}))
	})
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.logChanged:
		case <-time.After(time.Second):
		}
		if err := p.follow(ctx); err != nil && ctx.Err() == nil {
			p.local.Log.Warn("the federation record was not updated", "err", err)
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
func (p *Participant) changeLocal(ctx context.Context, actor, message string, change func(*fsm.Federation) error) error {
	return changeRecord(ctx, p.local.Raft.State, func(c fsm.PutFederation) error {
		c.Message, c.EpochFloor = message, p.State().Cluster().EpochFloor
		return p.local.Raft.Commit(ctx, actor, c)
	}, change)
}

// changeLog changes the record of the federation log.
func (p *Participant) changeLog(ctx context.Context, actor, message string, change func(*fsm.Federation) error) error {
	if !p.State().Federation().Log {
		return fmt.Errorf("%w: this server has no copy of the federation log yet", forestall.ErrUnavailable)
	}
	return changeRecord(ctx, p.State, func(c fsm.PutFederation) error {
		c.Message = message
		return p.commit(ctx, actor, c)
	}, change)
}

// follow copies the member list and the names of the cross-site groups to the local log. It also
// adopts a newer generation, which another datacenter began while this one was lost.
func (p *Participant) follow(ctx context.Context) error {
	if p.record().ID == "" {
		return nil
	}
	return p.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		*r = sites.Follow(p.local.Raft.State(), p.State())
		for _, m := range p.pool() {
			if generation, _ := strconv.ParseUint(m.Tags[tagGeneration], 10, 64); generation > r.Generation && r.ID != "" {
				r.Generation, r.Seed = generation, m.Tags[tagSeed]
			}
		}
		return nil
	})
}

// publish copies the shared environments and their nodes to the federation log. With keepNodes,
// it removes no node that has resources there.
func (p *Participant) publish(ctx context.Context, keepNodes bool) error {
	local, log := p.local.Raft.State(), p.State()
	if d := log.Federation().Datacenter(p.name()); d == nil || d.Leaving {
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
		if err := p.commit(ctx, fsm.ActorLeader, batch...); err != nil {
			return err
		}
	}
	return nil
}

func (p *Participant) describeSelf() (fsm.Datacenter, error) {
	ca, err := p.cfg.Identity.TrustBundle()
	return fsm.Datacenter{Name: p.name(), CA: ca, Servers: p.local.Addresses(), Witness: p.cfg.Witness}, err
}

// publishSelf keeps this datacenter's trust bundle and addresses current in the federation log.
func (p *Participant) publishSelf(ctx context.Context) error {
	self, err := p.describeSelf()
	if err != nil {
		return err
	}
	trusts := map[string]string{}
	for _, d := range p.record().Datacenters {
		trusts[d.Name] = bundleDigest(d.CA)
	}
	return p.changeLog(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		if d := r.Datacenter(p.name()); d != nil && !d.Leaving {
			d.CA, d.Servers, d.Trusts = self.CA, self.Servers, trusts
		}
		return nil
	})
}

func bundleDigest(bundle string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(bundle))) }

// Lacking returns the other datacenters that have not stored this one's trust bundle yet.
func (p *Participant) Lacking(bundle []byte) (names []string) {
	for _, d := range p.record().Datacenters {
		if d.Name != p.name() && d.Trusts[p.name()] != bundleDigest(string(bundle)) {
			names = append(names, d.Name)
		}
	}
	return names
}

// relayTo relays until the link fails, or the leader or the trust bundles change.
func (p *Participant) relayTo(ctx context.Context, leader wan.Member) error {
	conn, err := p.toLeader(wan.Link)
	if err != nil {
		return err
	}
	return p.relay.Run(ctx, conn, func() bool { return p.leader() == leader })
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
