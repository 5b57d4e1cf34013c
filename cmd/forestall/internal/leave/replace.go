package leave

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// replaceCopies corrects the specs that name the host's own environment, once that is empty. They would
// otherwise lack a standby permanently.
func (m *member) replaceCopies(ctx context.Context, _ options) error {
	return m.persist(ctx, "a spec still names the host's environment", func(ctx context.Context) error {
		environments, err := m.c.ListEnvironments(ctx, &forestallpb.ListEnvironmentsRequest{})
		if err != nil {
			return err
		}
		nodes, err := m.c.ListNodes(ctx, &forestallpb.ListNodesRequest{})
		if err = cmp.Or(err, m.loadGroups(ctx)); err != nil ||
			slices.ContainsFunc(nodes.GetNodes(), func(n *forestallpb.Node) bool { return n.GetEnvironment() == m.Host }) ||
			slices.ContainsFunc(environments.GetEnvironments(), func(e *forestallpb.Environment) bool { return e.GetId() == m.Host && e.GetProvider() != nil }) {
			return err
		}
		for _, g := range m.groups {
			if names(g.GetSpec(), m.Host) {
				if err := m.replaceCopy(ctx, g.GetSpec().GetId(), nodes.GetNodes()); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (m *member) replaceCopy(ctx context.Context, id string, nodes []*forestallpb.Node) error {
	r, err := m.c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
	if err != nil {
		return ignoreUnknown(err)
	}
	g, why := r.GetGroup(), ""
	if i := slices.IndexFunc(g.GetResources(), query.IsActive); i >= 0 {
		active := g.GetResources()[i]
		if spare := m.spareNode(ctx, g.GetSpec(), active.GetNode(), nodes); spare != nil {
			replaceEnvironment(g.GetSpec(), m.Host, spare.GetEnvironment(), active.GetEnvironment())
			switch _, err := m.c.ApplyGroup(ctx, &forestallpb.ApplyGroupRequest{Spec: g.GetSpec(), Etag: g.GetIndex(), RequestId: rand.Text()}); {
			case err == nil:
				m.did("group %s gets a new standby on %s, and has one copy less until that is ready; update your copy of its spec", id, spare.GetId())
				return nil
			case errors.Is(err, forestall.ErrConflict):
				return fmt.Errorf("%w: %w", forestall.ErrBusy, err)
			case !errors.Is(err, forestall.ErrInvalid) && !errors.Is(err, forestall.ErrRefused):
				return err
			default:
				why = fmt.Sprintf(" (it cannot use %s: %v)", spare.GetId(), err)
			}
		}
	}
	remedy := "change its spec, or run on a new host: echo TOKEN | forestall join --environment " + m.Host
	if selectsHosts(g.GetSpec()) {
		remedy = fmt.Sprintf("its spec selects hosts, so replace %s there, both as an environment and in hosts.names", m.Host)
	}
	m.warn("group %s needs a host in environment %s, and may be unprotected until then%s; %s", id, m.Host, why, remedy)
	return nil
}

// spareNode returns the least used node that forestall create would accept for another copy of a database, or nil.
// It does not override the operator's selection of hosts.
func (m *member) spareNode(ctx context.Context, spec *forestallpb.GroupSpec, primary string, nodes []*forestallpb.Node) *forestallpb.Node {
	if spec.GetPostgres() == nil && spec.GetMysql() == nil && spec.GetRedis() == nil || selectsHosts(spec) {
		return nil
	}
	slices.SortStableFunc(nodes, func(a, b *forestallpb.Node) int { return len(m.resourcesOn(a.GetId())) - len(m.resourcesOn(b.GetId())) })
	for _, n := range nodes {
		if !n.GetConnected() || n.GetEnvironment() != n.GetId() || names(spec, n.GetEnvironment()) {
			continue
		}
		if details, err := m.c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: n.GetId()}); err != nil || len(details.GetHolds()) > 0 {
			continue
		}
		// The proposal checks the node's software and slots, and stores nothing.
		if _, err := m.c.Proposals.ProposeGroup(ctx, &forestallpb.ProposeGroupRequest{
			Create: spec.GetDriver(), Id: strings.ToLower(rand.Text()), Nodes: []string{primary, n.GetId()}, Copies: 2,
		}); err == nil {
			return n
		}
	}
	return nil
}

func selectsHosts(spec *forestallpb.GroupSpec) bool {
	return spec.GetHosts() != nil || slices.ContainsFunc(spec.GetStandbys(), func(r *forestallpb.StandbyRule) bool { return r.GetHosts() != nil })
}

// names reports whether spec places a copy in an environment.
func names(spec *forestallpb.GroupSpec, environment string) bool {
	return spec.GetHome() == environment ||
		slices.ContainsFunc(spec.GetStandbys(), func(r *forestallpb.StandbyRule) bool { return r.GetEnvironment() == environment })
}

// replaceEnvironment makes spec use the environment to instead of from. If from was its home, the primary's
// environment becomes the home, so that the primary does not move again.
func replaceEnvironment(spec *forestallpb.GroupSpec, from, to, primary string) {
	renamed := map[string]string{from: to}
	if spec.GetHome() == from {
		spec.Home, renamed[primary] = primary, to
	}
	for _, r := range spec.GetStandbys() {
		r.Environment = cmp.Or(renamed[r.GetEnvironment()], r.GetEnvironment())
	}
}
