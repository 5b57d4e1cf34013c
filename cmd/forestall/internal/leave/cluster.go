package leave

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

const reason = "the host leaves the cluster"

// member is a host as the cluster knows it. Each step of its removal does nothing if it has been done.
type member struct {
	*report
	c *client.Client

	node    *forestallpb.Node   // nil if the host has none
	server  *forestallpb.Server // likewise
	servers []*forestallpb.Server
	groups  []*forestallpb.Group
}

// connect looks up a host's node and server. Either ID may be empty.
func connect(ctx context.Context, r *report, node, server string) (*member, error) {
	c, err := r.env.Connect()
	if err != nil {
		return nil, err
	}
	m := &member{report: r, c: c}
	if err := r.env.WithTimeout(ctx, func(ctx context.Context) error { return m.load(ctx, node, server) }); err != nil {
		m.close()
		return nil, err
	}
	return m, nil
}

func (m *member) close() { m.c.Close() }

func (m *member) load(ctx context.Context, node, server string) error {
	if err := m.loadGroups(ctx); err != nil {
		return err
	}
	servers, err := m.c.ListServers(ctx, &forestallpb.ListServersRequest{})
	if err != nil {
		return err
	}
	m.servers = servers.GetServers()
	if i := slices.IndexFunc(m.servers, func(s *forestallpb.Server) bool { return s.GetId() == server }); i >= 0 {
		m.server = m.servers[i]
	}
	if node == "" {
		return nil
	}
	n, err := m.c.GetNode(ctx, &forestallpb.GetNodeRequest{Id: node})
	m.node = n.GetNode()
	return ignoreUnknown(err)
}

func (m *member) loadGroups(ctx context.Context) error {
	list, err := query.Groups(ctx, m.env, m.c)
	m.groups = list.GetGroups()
	return err
}

func ignoreUnknown(err error) error {
	if errors.Is(err, forestall.ErrUnknown) {
		return nil
	}
	return err
}

func (m *member) isLastServer() bool { return m.server != nil && len(m.servers) == 1 }

// persist repeats call while it waits for a leader or for another operation.
func (m *member) persist(ctx context.Context, what string, call func(context.Context) error) error {
	return m.env.Poll(ctx, m.env.WaitLimit, cli.ProgressInterval/5, what, func(ctx context.Context) (cli.Progress, error) {
		err := call(ctx)
		if errors.Is(err, forestall.ErrBusy) || errors.Is(err, forestall.ErrOutcomeUnknown) {
			return cli.Progress{Waiting: "waiting: " + err.Error()}, nil
		}
		return cli.Progress{}, err
	})
}

// remove checks what it can before it changes anything, and then removes the host.
func (m *member) remove(ctx context.Context, o options) error {
	if err := m.check(ctx, o); err != nil {
		return err
	}
	if m.node != nil || m.server != nil || o.release && len(m.groups) > 0 {
		if err := m.env.Confirm(m.question(o)); err != nil {
			return err
		}
	}
	if o.release {
		if err := m.releaseGroups(ctx); err != nil {
			return err
		}
	}
	last := m.isLastServer()
	for _, step := range []func(context.Context, options) error{m.removeNode, m.replaceCopies, m.removeEnvironment, m.removeServer, m.revokeLogin} {
		if last {
			break
		}
		err := step(ctx, o)
		if last = errors.Is(err, errLastServer) && len(m.groups) == 0; err != nil && !last {
			return err
		}
	}
	if last {
		m.did("%s had the last server, so the cluster no longer exists", m.Host)
	}
	return nil
}

func (m *member) question(o options) string {
	switch {
	case o.release && len(m.groups) > 0:
		return fmt.Sprintf("release all groups (%s), which closes their routers' addresses, and take %s out of the cluster", m.groupNames(), m.Host)
	case m.isLastServer():
		return "stop the last server, which ends the cluster"
	case o.lost:
		return "remove the lost host " + m.Host + " and the records of its resources"
	}
	return "move the work of " + m.Host + " away, remove its standbys, and take it out of the cluster"
}

func (m *member) groupNames() string {
	var names []string
	for _, g := range m.groups {
		names = append(names, g.GetSpec().GetId())
	}
	return strings.Join(names, ", ")
}

func (m *member) check(ctx context.Context, o options) error {
	switch {
	case o.lost && m.node.GetConnected():
		return cli.WithHint(cli.Refusal("the agent of "+m.Host+" is connected, so the host is not lost"), "omit --lost")
	case m.isLastServer() && len(m.groups) > 0 && !o.release:
		return cli.WithHint(cli.Refusal("this is the last server, and the cluster still has groups: "+m.groupNames()), "forestall leave --release hands them to systemd")
	}
	if err := m.checkQuorum(); err != nil {
		return err
	}
	return m.env.WithTimeout(ctx, func(ctx context.Context) error {
		if err := m.checkTokens(ctx); err != nil && !o.lost && !o.release && !m.isLastServer() {
			return err
		}
		switch {
		case o.release:
			return m.checkAgents(ctx, func(string) bool { return true })
		case o.lost || m.node == nil:
			return nil
		}
		return cmp.Or(m.checkAgents(ctx, func(node string) bool { return node == m.node.GetId() }), m.checkDrain(ctx))
	})
}

// checkQuorum refuses early what the leader would refuse after the host's work has moved.
func (m *member) checkQuorum() error {
	voters, down := 0, []string(nil)
	for _, s := range m.servers {
		if s != m.server && s.GetVoter() {
			if voters++; s.Alive != nil && !s.GetAlive() {
				down = append(down, s.GetId())
			}
		}
	}
	if m.server == nil || len(down) == 0 || voters-len(down) > voters/2 {
		return nil
	}
	return cli.WithHint(cli.Refusal("the remaining servers would have no majority, because "+down[0]+" is down"),
		fmt.Sprintf("start %s, or remove it first: forestall leave %[1]s --lost", down[0]))
}

// checkAgents refuses if one of the chosen nodes has resources and no connected agent.
func (m *member) checkAgents(ctx context.Context, chosen func(node string) bool) error {
	nodes, err := m.c.ListNodes(ctx, &forestallpb.ListNodesRequest{})
	for _, n := range nodes.GetNodes() {
		if chosen(n.GetId()) && n.Connected != nil && !n.GetConnected() && len(m.resourcesOn(n.GetId())) > 0 {
			return cli.WithHint(cli.Refusal("the agent of "+n.GetId()+" is not connected, and has resources"),
				fmt.Sprintf("start it; if the host is permanently lost, run on another host: forestall leave %s --lost", n.GetId()))
		}
	}
	return err
}

func (m *member) resourcesOn(node string) (all []*forestallpb.Resource) {
	for _, g := range m.groups {
		for _, r := range g.GetResources() {
			if r.GetNode() == node {
				all = append(all, r)
			}
		}
	}
	return all
}

func (m *member) removeNode(ctx context.Context, o options) error {
	if m.node != nil {
		remove := m.evacuate
		if o.lost {
			remove = func(context.Context) error { return nil }
		}
		if err := remove(ctx); err != nil {
			return err
		}
		request := &forestallpb.RemoveNodeRequest{Id: m.node.GetId(), Reason: reason, RequestId: rand.Text(), Lost: o.lost}
		if err := m.persist(ctx, "the node was not removed", func(ctx context.Context) error {
			_, err := m.c.RemoveNode(ctx, request)
			return ignoreUnknown(err)
		}); err != nil {
			return err
		}
		m.did("removed node %s; its router serves no more clients", m.node.GetId())
		for _, k := range m.node.GetKeptFiles() {
			m.warn("files of %s remain in %s on %s", k.GetResource(), k.GetPath(), m.node.GetId())
		}
	}
	if o.lost {
		return m.unlist(ctx, m.Host, anyGroup)
	}
	return nil
}

// removeEnvironment removes the environment that init or join has named after the host.
func (m *member) removeEnvironment(ctx context.Context, _ options) error {
	if m.node == nil && m.server == nil { // the name may be that of an environment only
		return nil
	}
	request := &forestallpb.DeleteEnvironmentRequest{Id: m.Host, RequestId: rand.Text()}
	return m.persist(ctx, "the environment was not removed", func(ctx context.Context) error {
		switch _, err := m.c.DeleteEnvironment(ctx, request); {
		case err == nil:
			m.did("removed environment %s", m.Host)
		case !errors.Is(err, forestall.ErrRefused):
			return ignoreUnknown(err)
		case m.node != nil:
			m.warn("the environment was kept: %s", strings.TrimSuffix(err.Error(), ": "+forestall.ErrRefused.Error()))
		}
		return nil
	})
}

func (m *member) removeServer(ctx context.Context, _ options) error {
	if m.server == nil {
		return nil
	}
	// The login may know only the server that is removed.
	login, err := m.env.LoadContext()
	if err != nil {
		return err
	}
	login.Addresses = nil
	for _, s := range m.servers {
		if s != m.server {
			login.Addresses = append(login.Addresses, s.GetAddress())
		}
	}
	others, err := m.env.Dial(login, func(string, error) {})
	if err != nil {
		return err
	}
	own, repeated := m.c, false
	defer own.Close()
	m.c = others
	if err := m.persist(ctx, "the server was not removed", func(ctx context.Context) error {
		if repeated && m.othersHaveLeft(ctx, own) {
			return errLastServer
		}
		repeated = true
		_, err := m.c.RemoveServer(ctx, &forestallpb.RemoveServerRequest{Id: m.server.GetId(), Reason: reason})
		if errors.Is(err, forestall.ErrRefused) { // a new leader has not yet heard from the others
			return fmt.Errorf("%w: %w", forestall.ErrBusy, err)
		}
		return ignoreUnknown(err)
	}); err != nil {
		return err
	}
	m.did("removed server %s", m.server.GetId())
	if len(m.groups) > 0 && len(m.servers) <= 3 {
		m.warn("the cluster has %s left, and cannot tolerate the loss of one", format.Count(len(m.servers)-1, "server"))
	}
	return nil
}

// errLastServer ends a removal because the other servers have left meanwhile.
const errLastServer = cli.Refusal("the other servers have left meanwhile, so this is the last one; repeat this command")

func (m *member) othersHaveLeft(ctx context.Context, c *client.Client) bool {
	r, _ := c.ListServers(ctx, &forestallpb.ListServersRequest{}) // the host's own server may be down
	return len(r.GetServers()) == 1 && r.GetServers()[0].GetId() == m.server.GetId()
}

// revokeLogin comes last, because this command may be using the login.
func (m *member) revokeLogin(ctx context.Context, _ options) error {
	return m.persist(ctx, "the login was not revoked", func(ctx context.Context) error {
		list, err := m.c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
		name := loginOf(list.GetTokens(), m.Host)
		if name == "" {
			return err
		}
		r, err := m.c.RevokeToken(ctx, &forestallpb.RevokeTokenRequest{Id: name, RequestId: rand.Text()})
		if err == nil {
			m.did("revoked the login %s", name)
		}
		if ids := r.GetDependents(); len(ids) > 0 {
			m.warn("the tokens that this login had created were revoked too: %s", strings.Join(ids, ", "))
		}
		return err
	})
}

// checkTokens refuses while API tokens would end with the host's login.
func (m *member) checkTokens(ctx context.Context) error {
	list, err := m.c.ListTokens(ctx, &forestallpb.ListTokensRequest{})
	if name := loginOf(list.GetTokens(), m.Host); name != "" {
		if ids := query.APITokensOf(list.GetTokens(), name); len(ids) > 0 {
			return cli.WithHint(cli.Refusal("these API tokens would end with the login "+name+", which created them: "+strings.Join(ids, ", ")),
				"give their clients new ones from another login, then run forestall token revoke for each")
		}
	}
	return err
}

// loginOf returns the name of the login that forestall join has created for a host, or "" if none is valid.
func loginOf(tokens []*forestallpb.JoinToken, host string) string {
	for _, t := range tokens {
		if t.GetCreatedBy() == "host "+host && t.GetRole() == "admin" {
			return t.GetId()
		}
	}
	return ""
}
