package backend

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/migrate"
)

// softwareWithin limits how long the search for installed software delays the creation of a group.
const softwareWithin = 5 * time.Second

// ResolveSoftware implements rpc.Backend.
func (b *Backend) ResolveSoftware(ctx context.Context, spec forestall.GroupSpec) forestall.GroupSpec {
	s := b.raft.State()
	spec = b.resolveSoftware(ctx, s, spec)
	current := s.Has(fsm.SafeDefaults) && b.replica.Agents.AllCurrent()
	if stored, exists := s.Group(spec.ID); exists {
		return discovered.WithSafeChoices(&stored.Spec, spec, current)
	} else if b.cfg.CrossSite.Spans(spec) { // the federation log may have the stored group
		return spec
	}
	return discovered.WithSafeChoices(nil, spec, current)
}

func (b *Backend) resolveSoftware(ctx context.Context, s fsm.State, spec forestall.GroupSpec) forestall.GroupSpec {
	stored, exists := s.Group(spec.ID)
	if exists {
		spec = migrate.KeepChecks(stored, spec)
	}
	if !b.cfg.CrossSite.Spans(spec) { // otherwise the federation log may have the stored group
		spec = migrate.WithDefaults(s, spec)
	}
	hasRun := len(s.ResourcesOf(spec.ID)) > 0 || len(stored.Route.Endpoints) > 0
	if spec = discovered.KeepTLS(stored.Spec, discovered.KeepSoftware(stored.Spec, spec)); hasRun || b.cfg.CrossSite.Spans(spec) {
		return spec
	}
	ctx, cancel := context.WithTimeout(ctx, softwareWithin)
	defer cancel()
	if discovered.OmitsSoftware(spec) {
		spec = discovered.WithSoftware(spec, b.Inventories(ctx, s, hostsOf(s, spec), discovered.Query{}))
	}
	if !exists && discovered.OmitsTLS(spec) {
		if obstacle := b.tlsObstacle(ctx, s, spec); obstacle != "" {
			b.replica.Log.Info("a new group does not get issued certificates", "group", spec.ID, "reason", obstacle)
			return spec
		}
		spec = discovered.WithIssuedTLS(spec)
	}
	return spec
}

// tlsObstacle returns why a new group cannot have issued certificates by default, or "". A host that does not
// respond is no obstacle, unless it has a server to adopt: clients may verify that server's certificate.
func (b *Backend) tlsObstacle(ctx context.Context, s fsm.State, spec forestall.GroupSpec) string {
	adopt := spec.WithDefaults().Capabilities().Adopt
	checked := adopt == nil
	for _, h := range b.Inventories(ctx, s, hostsOf(s, spec), discovered.Query{IssuedTLS: &spec}) {
		if h.TLSObstacle != "" {
			return fmt.Sprintf("node %s: %s", h.Node.ID, h.TLSObstacle)
		}
		checked = checked || h.Node.ID == adopt.Node && h.Problem == ""
	}
	if !checked {
		return fmt.Sprintf("the server to adopt on %s was not checked", adopt.Node)
	}
	return ""
}

// checkExposure refuses a spec with which secrets or data would cross the network unprotected, unless it says so.
func (b *Backend) checkExposure(ctx context.Context, s fsm.State, spec forestall.GroupSpec) error {
	stored, exists := s.Group(spec.ID)
	if b.cfg.CrossSite.Spans(spec) {
		return nil
	}
	var err error
	if s.Has(fsm.SafeDefaults) { // before, a spec cannot state its consent
		err = discovered.CheckProbeSecrets(stored.Spec, spec)
	}
	if err == nil && !exists && discovered.OmitsTLS(spec) && spec.Capabilities().Adopt == nil {
		ctx, cancel := context.WithTimeout(ctx, softwareWithin)
		defer cancel()
		if obstacle := b.tlsObstacle(ctx, s, spec); obstacle != "" {
			err = forestall.FieldErrors{{Field: discovered.TLSKey(spec), Remedy: obstacle + "; correct that, or set this field to disable to replicate without TLS"}}
		}
	}
	if err != nil {
		return fmt.Errorf("group %s: %w: %w", spec.ID, forestall.ErrInvalid, err)
	}
	return nil
}

// hostsOf returns the nodes on which a group may run.
func hostsOf(s fsm.State, spec forestall.GroupSpec) []forestall.Node {
	var nodes []forestall.Node
	for n := range s.Nodes() {
		if discovered.MayHost(spec, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// ProposeGroup implements rpc.Backend.
func (b *Backend) ProposeGroup(ctx context.Context, r discovered.Request) (p discovered.Proposal, err error) {
	s, err := b.raft.Read(ctx, consensus.Default)
	if err != nil {
		return p, err
	}
	if r.ID == "" {
		r.ID = defaultGroupID(s, r)
	}
	if g, exists := s.Group(r.ID); exists {
		return b.existingGroup(ctx, s, g, r)
	}
	q := discovered.Query{Image: r.Image}
	if r.Database() == "" && r.Protect != "" {
		q.Unit, q.Port = r.Service(), r.Port
	}
	fleet := discovered.Fleet{Hosts: b.Inventories(ctx, s, slices.Collect(s.Nodes()), q)}
	fleet.Pull = func(node forestall.Node) (discovered.ImageState, error) {
		return b.pull(ctx, s, []forestall.Node{node}, discovered.ImageQuery(r.Image), "image")
	}
	fleet.CanIssue = func(spec forestall.GroupSpec) bool { return b.tlsObstacle(ctx, s, spec) == "" }
	for g := range s.Groups() {
		fleet.Ports = append(fleet.Ports, discovered.PortsOf(g.Spec, s.ResourcesOf(g.Spec.ID))...)
	}
	managed := indexManaged(s)
	for _, h := range fleet.Hosts {
		for i := range h.Findings {
			f := &h.Findings[i]
			f.Node = h.Node
			f.Skipped = cmp.Or(managed.reason(s, *f), f.Skipped)
		}
	}
	return discovered.Propose(r, fleet)
}

// defaultGroupID returns the group that already manages the unit of r, or else a name that is derived from the request.
func defaultGroupID(s fsm.State, r discovered.Request) forestall.GroupID {
	for g := range s.Groups() {
		if g.Spec.Systemd != nil && slices.ContainsFunc(g.Spec.Systemd.Units, func(u forestall.SystemdUnit) bool {
			return u.Service() == r.Service() && (len(r.Nodes) == 0 || slices.Contains(r.Nodes, u.Node))
		}) {
			return g.Spec.ID
		}
	}
	return forestall.GroupID(groupStem(cmp.Or(r.Database(), strings.TrimSuffix(r.Protect, ".service"))))
}

// existingGroup responds to a repeated request.
func (b *Backend) existingGroup(ctx context.Context, s fsm.State, g forestall.Group, r discovered.Request) (discovered.Proposal, error) {
	p := discovered.Proposal{Spec: g.Spec, Exists: true}
	if g.Deleting {
		return p, fmt.Errorf("%w: group %s is being deleted; repeat this afterwards", forestall.ErrRefused, r.ID)
	}
	if conflict := r.Conflict(g.Spec); conflict != "" {
		return p, fmt.Errorf("%w: group %s already exists and %s; choose another name, or change its spec with forestall group apply", forestall.ErrRefused, r.ID, conflict)
	}
	if adopt := g.Spec.Capabilities().Adopt; adopt != nil && len(g.Route.Endpoints) == 0 {
		node, _ := s.Node(adopt.Node)
		for _, f := range b.Inventories(ctx, s, []forestall.Node{node}, discovered.Query{})[0].Findings {
			if f.Type == g.Spec.Driver && f.Port == adopt.Port {
				p.Unit = f.Name
			}
		}
	}
	return p, nil
}

// Inventories asks the nodes for their inventories, including the state of the unit that q names.
func (b *Backend) Inventories(ctx context.Context, s fsm.State, nodes []forestall.Node, q discovered.Query) []discovered.Host {
	q.Driver = discovered.InventoryDriver
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout(ctx))
	defer cancel()
	hosts := make([]discovered.Host, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		h := &hosts[i]
		if h.Node, h.Used = node, s.UsedSlots(node.ID); !b.replica.Agents.Connected(node.ID) {
			h.Problem = "its agent is not connected"
			continue
		}
		wg.Go(func() {
			query, err := json.Marshal(q)
			if err = cmp.Or(err, b.askAgent(ctx, node.ID, query, &h.Inventory)); err != nil {
				h.Inventory, h.Problem = discovered.Inventory{}, err.Error()
			}
		})
	}
	wg.Wait()
	return hosts
}
