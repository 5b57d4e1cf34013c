package leave

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/environment"
	"github.com/forestall/forestall/cmd/forestall/internal/group"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// releaseGroups releases every group. The servers refuse a group until its dependents are gone.
func (m *member) releaseGroups(ctx context.Context) error {
	for len(m.groups) > 0 {
		var left []*forestallpb.Group
		var refusals []error
		for _, g := range m.groups {
			switch err := m.release(ctx, g); {
			case errors.Is(err, forestall.ErrRefused):
				left, refusals = append(left, g), append(refusals, err)
			case err != nil:
				return err
			}
		}
		if len(left) == len(m.groups) {
			return errors.Join(refusals...)
		}
		m.groups = left
	}
	return nil
}

func (m *member) release(ctx context.Context, g *forestallpb.Group) error {
	id := g.GetSpec().GetId()
	fmt.Fprintf(m.env.Err, "releasing group %s\n", id)
	request := &forestallpb.DeleteGroupRequest{Id: id, Disposition: forestallpb.Disposition_DISPOSITION_HAND_BACK}
	var started *forestallpb.DeleteGroupResponse
	if err := m.persist(ctx, "group "+id+" was not released", func(ctx context.Context) (err error) {
		request.RequestId = rand.Text()
		started, err = m.c.DeleteGroup(ctx, request)
		return ignoreUnknown(err)
	}); err != nil {
		return err
	}
	messages, err := group.AwaitDeletion(ctx, m.env, m.c, id, started.GetOperation().GetId())
	if err != nil {
		return err
	}
	m.did("group %s released", id)
	for _, text := range messages {
		m.did("  %s", text)
	}
	if address := g.GetRoute().GetListen().GetAddress(); address != "" {
		m.did("  the routers no longer serve %s; point clients at the addresses above", address)
	}
	return nil
}

func (m *member) drainRequest() *forestallpb.StartEnvironmentMoveRequest {
	return &forestallpb.StartEnvironmentMoveRequest{Kind: "drain", Environment: m.node.GetEnvironment(), Node: m.node.GetId(), Reason: reason, RequestId: rand.Text()}
}

// checkDrain refuses if a workload could not move away.
func (m *member) checkDrain(ctx context.Context) error {
	if len(m.resourcesOn(m.node.GetId())) == 0 {
		return nil
	}
	request := m.drainRequest()
	request.ValidateOnly = true
	plan, err := m.c.Moves().StartEnvironmentMove(ctx, request)
	if errors.Is(err, forestall.ErrBusy) { // the drain of an interrupted attempt
		return nil
	} else if err != nil {
		return err
	}
	move := plan.GetMove()
	move.Groups = slices.DeleteFunc(move.Groups, func(planned *forestallpb.GroupMove) bool {
		return slices.ContainsFunc(m.groups, func(g *forestallpb.Group) bool { return g.GetSpec().GetId() == planned.GetGroup() && m.needsNoMove(g) })
	})
	return blocked(move)
}

// needsNoMove reports whether g is a group of units that another node already serves.
func (m *member) needsNoMove(g *forestallpb.Group) bool {
	return g.GetSpec().GetSystemd() != nil &&
		slices.ContainsFunc(g.GetResources(), func(r *forestallpb.Resource) bool { return query.IsActive(r) && r.GetNode() != m.node.GetId() })
}

func anyGroup(*forestallpb.Group) bool { return true }

func blocked(move *forestallpb.EnvironmentMove) error {
	var lines []string
	name := ""
	for _, g := range move.GetGroups() {
		if g.GetState() == "blocked" {
			name, lines = g.GetGroup(), append(lines, fmt.Sprintf("group %s cannot do without this host: %s", g.GetGroup(), g.GetDetail()))
		}
	}
	if name == "" {
		return nil
	}
	return cli.WithHint(cli.Refusal(strings.Join(lines, "\n")),
		"remove the causes; or run forestall group release "+name+" to keep the workload on this host, or forestall leave --release to release all groups")
}

// evacuate moves the node's active resources away, and removes the others. The drain's maintenance
// keeps new ones away.
func (m *member) evacuate(ctx context.Context) error {
	node := m.node.GetId()
	if len(m.resourcesOn(node)) == 0 {
		return m.unlist(ctx, node, anyGroup)
	}
	if err := m.unlist(ctx, node, m.needsNoMove); err != nil {
		return err
	}
	// Automation may begin to remove those units, and would wait for the end of the drain's maintenance.
	if err := m.removeStandbys(ctx, m.needsNoMove); err != nil {
		return err
	}
	err := m.drain(ctx)
	if err == nil {
		err = m.unlist(ctx, node, anyGroup)
	}
	if err == nil {
		err = m.removeStandbys(ctx, anyGroup)
	}
	if err != nil {
		m.warn("node %s may still be in maintenance; repeat this command, or keep the host: forestall maintenance off node %[1]s", node)
	}
	return err
}

func (m *member) drain(ctx context.Context) error {
	var started *forestallpb.StartEnvironmentMoveResponse
	if err := m.persist(ctx, "the drain has not started", func(ctx context.Context) (err error) {
		started, err = m.c.Moves().StartEnvironmentMove(ctx, m.drainRequest())
		return err
	}); err != nil {
		return err
	}
	move, err := environment.AwaitMove(ctx, m.env, m.c, started.GetMove())
	if err != nil {
		return err
	}
	for _, g := range move.GetGroups() {
		if g.GetState() == "moved" {
			m.did("moved group %s away from %s", g.GetGroup(), m.node.GetId())
		}
	}
	if err := blocked(move); err != nil {
		return err
	}
	return environment.MoveError(move)
}

// removeStandbys removes the node's resources of the chosen groups.
func (m *member) removeStandbys(ctx context.Context, chosen func(*forestallpb.Group) bool) error {
	progress := *m.env
	progress.Out = io.Discard
	for {
		var standby *forestallpb.Resource
		var started *forestallpb.StartOperationResponse
		if err := m.persist(ctx, "a standby was not removed", func(ctx context.Context) error {
			n, err := m.c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: m.node.GetId()})
			if err != nil {
				return err
			}
			m.node, standby = n.GetNode(), nil // it lists the files that the removals have kept
			for _, r := range n.GetResources() {
				g, err := m.c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: r.GetGroup()})
				switch {
				case err != nil:
					return err
				case !chosen(g.GetGroup()):
				case g.GetGroup().GetOperation() != "":
					return fmt.Errorf("operation %s of group %s is running: %w", g.GetGroup().GetOperation(), r.GetGroup(), forestall.ErrBusy)
				default:
					standby = r
				}
			}
			if standby == nil {
				return nil
			}
			started, err = m.c.StartOperation(ctx, &forestallpb.StartOperationRequest{
				Group: standby.GetGroup(), Kind: string(forestall.Deprovision), Destination: standby.GetId(), Reason: reason, RequestId: rand.Text(),
			})
			return err
		}); err != nil || standby == nil {
			return err
		}
		if err := operation.Attach(ctx, &progress, m.c, started.GetOperation().GetId()); err != nil {
			return err
		}
		m.did("removed standby %s of group %s", standby.GetId(), standby.GetGroup())
	}
}

// unlist removes the node's units from the specs of the chosen groups.
func (m *member) unlist(ctx context.Context, node string, chosen func(*forestallpb.Group) bool) error {
	return m.persist(ctx, "a spec still lists the node", func(ctx context.Context) error {
		if err := m.loadGroups(ctx); err != nil {
			return err
		}
		for _, listed := range m.groups {
			if !chosen(listed) || !slices.ContainsFunc(listed.GetSpec().GetSystemd().GetUnits(), func(u *forestallpb.SystemdUnit) bool { return u.GetNode() == node }) {
				continue
			}
			r, err := m.c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: listed.GetSpec().GetId()})
			if err != nil {
				return err
			}
			g := r.GetGroup()
			if g.GetOperation() != "" {
				return fmt.Errorf("operation %s of group %s is running: %w", g.GetOperation(), g.GetSpec().GetId(), forestall.ErrBusy)
			}
			if !dropUnits(g, node) {
				m.warn("group %s has no active unit on another host; correct its spec, or delete it", g.GetSpec().GetId())
				continue
			}
			if _, err := m.c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: g.GetSpec(), Etag: g.GetIndex(), RequestId: rand.Text()}); err != nil {
				return err
			}
			m.did("removed %s from the spec of group %s; update your copy of that spec", node, g.GetSpec().GetId())
		}
		return nil
	})
}

// dropUnits removes a node's units from the spec of g. If one of them was listed as active, the others are listed
// in their present roles. It returns false if no active unit would remain.
func dropUnits(g *forestallpb.Group, node string) bool {
	spec := g.GetSpec().GetSystemd()
	wasActive := slices.ContainsFunc(spec.GetUnits(), func(u *forestallpb.SystemdUnit) bool { return u.GetNode() == node && !u.GetStandby() })
	spec.Units = slices.DeleteFunc(spec.Units, func(u *forestallpb.SystemdUnit) bool { return u.GetNode() == node })
	for _, u := range spec.GetUnits() {
		i := slices.IndexFunc(g.GetResources(), func(r *forestallpb.Resource) bool {
			return query.IsActive(r) && r.GetNode() == u.GetNode() && strings.HasSuffix(r.GetAddress(), fmt.Sprint(":", u.GetPort()))
		})
		if wasActive && i >= 0 {
			if u.Standby = false; !slices.ContainsFunc(g.GetResources(), func(r *forestallpb.Resource) bool {
				return query.IsActive(r) && r.GetEnvironment() == g.GetSpec().GetHome()
			}) {
				g.Spec.Home = g.GetResources()[i].GetEnvironment()
			}
		}
	}
	return slices.ContainsFunc(spec.GetUnits(), func(u *forestallpb.SystemdUnit) bool { return !u.GetStandby() })
}
