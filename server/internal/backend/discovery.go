package backend

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// discoverWithin limits a discovery on its node.
const discoverWithin = 12 * time.Second

// Discover implements rpc.DiscoveryBackend.
func (b *Backend) Discover(ctx context.Context, node forestall.Node, base forestall.GroupSpec) ([]forestall.Workload, error) {
	spec, err := json.Marshal(base)
	if err != nil {
		return nil, err
	}
	var found []forestall.Workload
	err = b.askAgent(ctx, node.ID, spec, &found)
	if err != nil { // not wrapped, because clients would retry an unavailable agent on every server
		return nil, fmt.Errorf("discovery on %s: %w: %s", node.ID, forestall.ErrRefused, err.Error())
	}
	return prepareAdoption(b.raft.State(), node, base, found), nil
}

// discoveryTimeout leaves time to respond before ctx expires.
func discoveryTimeout(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(discoverWithin, time.Until(deadline)*3/4)
	}
	return discoverWithin
}

// askAgent runs a discovery on a node and decodes its result.
func (b *Backend) askAgent(ctx context.Context, node forestall.NodeID, spec []byte, result any) error {
	res, err := b.replica.Agents.Call(ctx, forestall.Task{
		ID: forestall.TaskID("discover-" + raftlog.RandomID(8)), Node: node, Verb: forestall.VerbDiscover, Spec: spec, Timeout: forestall.Duration(discoveryTimeout(ctx)),
	})
	switch {
	case err != nil:
		return err
	case !res.OK:
		return errors.New(res.Message)
	}
	return json.Unmarshal([]byte(res.Workloads), result)
}

func noSlot(node forestall.Node) string {
	return fmt.Sprintf("all %d slots of %s are taken; raise slots in its agent's configuration", node.Slots, node.ID)
}

func managedBy(group forestall.GroupID) string {
	return fmt.Sprintf("group %s already manages it", group)
}

// prepareAdoption gives each workload a spec that can be applied, or a reason to skip it.
func prepareAdoption(s fsm.State, node forestall.Node, base forestall.GroupSpec, found []forestall.Workload) []forestall.Workload {
	slices.SortFunc(found, func(a, b forestall.Workload) int { return cmp.Compare(a.Name, b.Name) })
	assigned := map[forestall.GroupID]bool{}
	for i := range found {
		w := &found[i]
		reported := w.Spec
		w.Type, w.Nodes, w.Notes = base.Driver, []forestall.NodeID{node.ID}, nil
		if w.Spec, w.Skipped = nil, cmp.Or(alreadyManaged(s, node.ID, *w), w.Skipped); w.Skipped != "" {
			continue
		}
		spec := domainSpec(base, node.ID, w.Name, reported)
		spec.ID = unusedGroupID(s, w.Name, assigned)
		if err := spec.WithDefaults().Validate(); err != nil {
			w.Skipped = err.Error()
		} else if s.UsedSlots(node.ID)+len(assigned) >= node.Slots {
			w.Skipped = noSlot(node)
		} else {
			w.Spec, assigned[spec.ID] = &spec, true
		}
	}
	return found
}

// domainSpec takes only the discovered settings from an agent's spec. The result is applied with an
// operator's role, so an agent must not be able to add commands or name other nodes. The guest's
// address is not stored, because DHCP may change it.
func domainSpec(base forestall.GroupSpec, node forestall.NodeID, domain string, reported *forestall.GroupSpec) forestall.GroupSpec {
	l := *base.Libvirt
	if reported != nil && reported.Libvirt != nil {
		l.Storage, l.Port = cmp.Or(l.Storage, reported.Libvirt.Storage), cmp.Or(l.Port, reported.Libvirt.Port)
	}
	base.Libvirt, l.Adopt = &l, &forestall.LibvirtAdopt{Node: node, Domain: domain}
	return base
}

// alreadyManaged names the group that manages a domain, or returns "".
func alreadyManaged(s fsm.State, node forestall.NodeID, w forestall.Workload) (why string) {
	for g := range s.Groups() {
		if g.Spec.Libvirt == nil {
			continue
		}
		adopt := g.Spec.Libvirt.Adopt
		here := adopt != nil && adopt.Node == node && adopt.Domain == w.Name
		for _, r := range s.ResourcesOf(g.Spec.ID) {
			switch {
			case r.VM.Domain != w.Name:
			case r.Node == node, r.VM.Definition == "": // it may have been moved here with virsh
				here = true
			case w.Skipped != "": // a fenced host keeps an inactive definition
				why = fmt.Sprintf("%s; group %s has a domain of this name on %s, so do not start a second copy", w.Skipped, g.Spec.ID, r.Node)
			}
		}
		if here {
			return managedBy(g.Spec.ID)
		}
	}
	return why
}

var notInGroupID = regexp.MustCompile(`[^a-z0-9.]+`)

// groupStem derives a group ID from a workload's name. Resource IDs use only the first 52
// characters of a group's, so it stays shorter than that.
func groupStem(name string) string {
	stem := notInGroupID.ReplaceAllString(strings.ToLower(name), "-")
	return cmp.Or(strings.Trim(stem[:min(len(stem), 46)], "-."), "vm")
}

// unusedGroupID is like groupStem, and adds a number if the ID is taken.
func unusedGroupID(s fsm.State, name string, assigned map[forestall.GroupID]bool) forestall.GroupID {
	stem := groupStem(name)
	for id, n := forestall.GroupID(stem), 2; ; n++ {
		if _, exists := s.Group(id); !exists && !assigned[id] && !s.Shares(id) {
			return id
		}
		id = forestall.GroupID(fmt.Sprintf("%s.%d", stem, n))
	}
}
