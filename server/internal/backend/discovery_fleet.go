package backend

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
)

// DiscoverAll implements rpc.DiscoveryBackend.
func (b *Backend) DiscoverAll(ctx context.Context, nodes []forestall.Node) (workloads []forestall.Workload, warnings []string) {
	// The agents' own limit is shorter, so one with a hung libvirt still reports its other workloads.
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout(ctx))
	defer cancel()
	reports := make([]discovered.Report, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() {
			if err := b.askAgent(ctx, node.ID, nil, &reports[i]); err != nil {
				reports[i] = discovered.Report{Warnings: []string{"not searched: " + err.Error()}}
			}
		})
	}
	wg.Wait()
	var found []discovered.Finding
	for i, r := range reports {
		for _, f := range r.Findings {
			f.Node = nodes[i]
			found = append(found, f)
		}
		for _, w := range r.Warnings {
			warnings = append(warnings, fmt.Sprintf("node %s: %s", nodes[i].ID, w))
		}
	}
	return proposeGroups(b.raft.State(), found), warnings
}

// proposeGroups turns findings into specs that can all be applied together, or reasons to skip them.
func proposeGroups(s fsm.State, found []discovered.Finding) (workloads []forestall.Workload) {
	slices.SortFunc(found, func(a, b discovered.Finding) int {
		return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Node.ID, b.Node.ID), a.Port-b.Port)
	})
	managed, proposed := indexManaged(s), map[forestall.NodeID]int{}
	for i := range found {
		f := &found[i]
		if f.Skipped = cmp.Or(managed.reason(s, *f), f.Skipped); f.Skipped != "" {
			continue
		}
		if proposed[f.Node.ID]++; s.UsedSlots(f.Node.ID)+proposed[f.Node.ID] > f.Node.Slots {
			f.Skipped = noSlot(f.Node)
		}
	}
	assigned := map[forestall.GroupID]bool{}
	for _, members := range mergeFindings(found) {
		first := members[0]
		w := forestall.Workload{Type: first.Type, Name: first.Name, Skipped: first.Skipped}
		for _, m := range members {
			w.Nodes = append(w.Nodes, m.Node.ID)
		}
		if w.Nodes = slices.Compact(w.Nodes); w.Skipped == "" {
			spec := discovered.Spec(unusedGroupID(s, groupName(first), assigned), members...)
			if err := spec.WithDefaults().Validate(); err != nil {
				w.Skipped = err.Error()
			} else {
				w.Spec, w.Notes, assigned[spec.ID] = &spec, discovered.Notes(spec.ID, members...), true
			}
		}
		workloads = append(workloads, w)
	}
	return workloads
}

// mergeFindings groups the same unit or container on several hosts, and findings that are skipped alike. Databases
// and domains stay separate, because the same name does not imply the same data.
func mergeFindings(found []discovered.Finding) (groups [][]discovered.Finding) {
	open := map[[4]string]int{}
	for _, f := range found {
		key := [4]string{f.Type, f.Name, f.Driver() + fmt.Sprint(f.Container), f.Skipped}
		if i, ok := open[key]; ok && (f.Skipped != "" || (f.Type == discovered.Unit || f.Container != nil) && len(groups[i]) < forestall.MaxInstances) {
			groups[i] = append(groups[i], f)
			continue
		}
		open[key] = len(groups)
		groups = append(groups, []discovered.Finding{f})
	}
	return groups
}

func groupName(f discovered.Finding) string {
	if !f.Database() {
		return strings.TrimSuffix(f.Name, ".service")
	}
	name := f.Type
	if f.Replica {
		name += "-replica"
	}
	if name += "-" + string(f.Node.ID); f.Port != discovered.DefaultPort(f.Type) {
		name += "-" + strconv.Itoa(f.Port)
	}
	return name
}

// location is a unit or an address. The node is set for units and loopback addresses.
type location struct {
	node       forestall.NodeID
	name, port string
}

func locate(node forestall.NodeID, host, port string) location {
	host = strings.Trim(host, "[]")
	if ip, err := netip.ParseAddr(host); host == "localhost" || err == nil && ip.IsLoopback() {
		return location{node, "localhost", port}
	}
	return location{"", host, port}
}

// managedIndex holds what the groups run or list, including what they have yet to adopt.
type managedIndex map[location]forestall.GroupID

func indexManaged(s fsm.State) managedIndex {
	index := managedIndex{}
	for g := range s.Groups() {
		spec := g.Spec
		discovered.EachAdopted(spec, func(node forestall.NodeID, port int) {
			index[locate(node, "localhost", strconv.Itoa(port))] = spec.ID
		})
		for _, r := range s.ResourcesOf(spec.ID) {
			if host, port, err := net.SplitHostPort(r.Address); err == nil {
				index[locate(r.Node, host, port)] = spec.ID
			}
		}
		switch {
		case spec.Systemd != nil:
			for _, u := range spec.Systemd.Units {
				index[location{node: u.Node, name: u.Service()}] = spec.ID
			}
		case spec.Process != nil && spec.Hosts != nil:
			for _, node := range spec.Hosts.Names {
				index[location{node: node, name: spec.Process.Image, port: discovered.Container}] = spec.ID
			}
		case spec.External != nil:
			for _, m := range spec.Members() {
				index[locate(m.Node, m.Host, m.Port)] = spec.ID
			}
		}
	}
	return index
}

// reason names the group that manages f, or returns "".
func (index managedIndex) reason(s fsm.State, f discovered.Finding) string {
	hosts := []string{f.Node.Address, "localhost"}
	if f.IP.IsValid() {
		hosts = []string{f.IP.String()}
	}
	group := index[location{node: f.Node.ID, name: f.Name}]
	for _, host := range hosts {
		for _, port := range append([]int{f.Port}, f.Ports...) {
			group = cmp.Or(group, index[locate(f.Node.ID, host, strconv.Itoa(port))])
		}
	}
	if f.Container != nil {
		if other := index[location{f.Node.ID, f.Container.Image, discovered.Container}]; strings.HasPrefix(string(other), groupStem(f.Name)) {
			return fmt.Sprintf("group %s already replaces it", other)
		}
	}
	switch {
	case group != "":
		return managedBy(group)
	case f.Type == discovered.Domain:
		return alreadyManaged(s, f.Node.ID, forestall.Workload{Name: f.Name, Skipped: f.Skipped})
	}
	return ""
}
