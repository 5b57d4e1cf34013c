package federation

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/admission"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// allLost is the name in RecoverFederationRequest.lost that stands for every copy of the log.
const allLost = "all"

// rebuildLog starts a generation of the federation log without a copy of the previous one. A
// datacenter that was restored without its membership founds a new federation in this way.
func (p *Participant) rebuildLog(ctx context.Context, actor, reason string) error {
	record := p.record()
	self, err := p.describeSelf()
	if err != nil {
		return err
	}
	for _, d := range record.Datacenters {
		if _, complete := sites.Newest(p.copies(ctx, d.Name, d.Servers)); complete && !d.Witness {
			return fmt.Errorf("%w: %s has a complete copy of the federation log; run there: forestall federation recover --lost DATACENTER", forestall.ErrRefused, d.Name)
		}
	}
	return p.changeLocal(ctx, actor, fmt.Sprintf("the federation log is rebuilt from the nodes: %.1024s", reason), func(next *fsm.Federation) error {
		if next.ID == "" {
			next.ID, next.Datacenters = raftlog.RandomID(16), []fsm.Datacenter{self}
		}
		if d := next.Datacenter(self.Name); d != nil {
			d.Servers = self.Servers
		}
		next.Generation, next.Seed, next.Synced = max(next.Generation, 1)+1, p.newID(p.record()), 0
		return nil
	})
}

// seedsRebuild reports whether rebuildLog chose this server to bootstrap the rebuilt
// federation log that record describes.
func (p *Participant) seedsRebuild(record fsm.Federation) bool {
	seed := wan.ParseMember(record.Seed)
	return record.Generation > 1 && record.Synced == 0 && seed.Datacenter == p.nameIn(record) && seed.Server == string(p.local.ID)
}

// markReported records that the rebuild no longer waits for a datacenter.
func (p *Participant) markReported(ctx context.Context, actor, datacenter, message string) error {
	log := p.State()
	for _, id := range log.Awaited() { // a log that was rolled back knows nodes that will not report
		if n, _ := log.Node(id); log.DatacenterOf(n.Environment) == datacenter {
			if err := p.commit(ctx, actor, fsm.WaiveNode{Node: id, Reason: message}); err != nil {
				return err
			}
		}
	}
	return p.changeLog(ctx, actor, message, func(r *fsm.Federation) error {
		if r.Rebuilding && !slices.Contains(r.Reported, datacenter) {
			r.Reported = append(r.Reported, datacenter)
		}
		return nil
	})
}

// inventories holds the cross-site resources that each agent reported for a rebuild or
// recovery of the federation log.
type inventories struct {
	mu     sync.Mutex
	byNode map[forestall.NodeID]*inventory
}

type inventory struct {
	recovery  string // see Participant.recovery
	hello     *forestallpb.Hello
	committed bool // used only by reportInventories
}

// needsInventories reports whether the federation log is being rebuilt, or has groups to accept.
func needsInventories(log fsm.State) bool {
	return log.Federation().Rebuilding || len(log.Recovering()) > 0
}

// noteInventory keeps the cross-site part of an agent's first message.
func (p *Participant) noteInventory(node forestall.NodeID, h *forestallpb.Hello) {
	local := p.local.Raft.State()
	if !needsInventories(p.State()) || len(local.Delegations()) > 0 { // the groups are about to be given up
		return
	}
	h = proto.CloneOf(h)
	for _, x := range h.GetHoldings() {
		// A group that this datacenter took over during its isolation has unqualified environment
		// names. Add the datacenter prefix.
		var spec forestall.GroupSpec
		if r := x.GetResource(); local.Shares(forestall.GroupID(r.GetGroup())) && r.GetEnvironment() == h.GetEnvironment() && json.Unmarshal(x.GetSpec(), &spec) == nil {
			r.Environment, x.Spec = string(p.qualified(forestall.EnvironmentID(r.GetEnvironment()))), agentlink.SpecJSON(sites.Rename(p.qualified).Spec(spec))
		}
	}
	h.Cluster = p.name()
	groups := admission.CrossSiteGroups(h)
	h.Holdings = slices.DeleteFunc(h.Holdings, func(x *forestallpb.Holding) bool {
		return !slices.Contains(groups, forestall.GroupID(x.GetResource().GetGroup()))
	})
	h.Cluster, h.CrossSite = sites.LogName, nil
	p.inventories.mu.Lock()
	defer p.inventories.mu.Unlock()
	if p.inventories.byNode == nil {
		p.inventories.byNode = map[forestall.NodeID]*inventory{}
	}
	p.inventories.byNode[node] = &inventory{recovery: p.recovery(), hello: h}
}

// recovery identifies the latest rebuild of the log. One that follows a rollback keeps the generation.
func (p *Participant) recovery() string {
	return fmt.Sprintf("%s %d", generationOf(p.record()), p.State().Cluster().Lift)
}

// inventoryOf returns a node's inventory for the latest rebuild of the log, or nil.
func (p *Participant) inventoryOf(node forestall.NodeID) *inventory {
	p.inventories.mu.Lock()
	defer p.inventories.mu.Unlock()
	if x := p.inventories.byNode[node]; x != nil && x.recovery == p.recovery() {
		return x
	}
	return nil
}

// missingInventory describes what keeps this datacenter's report incomplete, or returns "".
func (p *Participant) missingInventory() string {
	local, log := p.local.Raft.State(), p.State()
	for n := range local.Nodes() {
		x := p.inventoryOf(n.ID)
		published, _ := log.Node(n.ID)
		switch {
		case x == nil && n.Recovery == forestall.NodeExcluded:
		case x == nil:
			return fmt.Sprintf("node %s has not reported its inventory; start its agent, or waive or remove the node once its resources can no longer run", n.ID)
		case !x.hello.GetComplete() && x.hello.GetFederates():
			return fmt.Sprintf("node %s could not report its writers because its guardian did not respond; restart its agent", n.ID)
		case len(x.hello.GetHoldings()) > 0 && published.InstanceID != n.InstanceID:
			return fmt.Sprintf("node %s has cross-site resources but is not shared; run: forestall federation grant --share %s", n.ID, n.Environment)
		}
	}
	return ""
}

// reportInventories commits new inventories to the federation log, and then completes this
// datacenter's part of a rebuild.
func (p *Participant) reportInventories(ctx context.Context) error {
	local, log := p.local.Raft.State(), p.State()
	if !needsInventories(log) {
		return nil
	}
	complete := p.missingInventory() == ""
	for n := range local.Nodes() {
		x := p.inventoryOf(n.ID)
		published, _ := p.State().Node(n.ID)
		pending := x != nil && !x.committed && x.hello.GetComplete()
		sameInstance := x != nil && published.InstanceID == n.InstanceID && x.hello.GetInstanceId() == n.InstanceID
		if !pending || !sameInstance {
			continue
		}
		found, err := admission.Inventory(n.ID, n.Key, x.hello)
		if err == nil {
			err = p.commit(ctx, fsm.ActorLeader, fsm.NoteHoldings{Node: n.ID, Holdings: found})
		}
		if err != nil {
			return err
		}
		x.committed = true
	}
	if !complete {
		return nil
	}
	return p.markReported(ctx, fsm.ActorLeader, p.name(), p.name()+" reported its cross-site resources")
}

// rebuildAdvice describes the next step of a rebuild, or returns "" if there is none.
func (p *Participant) rebuildAdvice() string {
	log := p.State()
	switch waiting, groups := log.Unreported(), log.Recovering(); {
	case slices.Contains(waiting, p.name()):
		return strings.TrimSuffix("the federation log is being rebuilt and is waiting for "+p.name()+": "+p.missingInventory(), ": ")
	case len(waiting) > 0:
		return fmt.Sprintf("the federation log is being rebuilt and is waiting for %s; restore that datacenter, or if all its hosts are powered off, run: forestall federation recover --lost %s", strings.Join(waiting, ", "), waiting[0])
	case len(groups) > 0:
		return fmt.Sprintf("the federation log was rebuilt, so automation is suspended for %d cross-site groups; run: forestall group accept %s", len(groups), groups[0])
	}
	return ""
}
