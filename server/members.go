package server

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// doubt is how long a server that gossip names, and that does not prove itself,
// holds up the making of a cluster: it may just be starting.
const doubt = 10 * time.Second

// claim is a server that gossip names (docs/adr/0057). Whoever has the gossip key, and every
// agent has, can make one; only the certificate at its address proves it.
type claim struct {
	consensus.Server
	expect string // its bootstrap_expect
	since  time.Time
	proved bool
	warned bool
}

// first is the member list that this server would make the cluster with, or why
// there is none: exactly as many as expected have proved themselves, all with the
// same expectation. What stays unproved for long is left out. Nobody chooses
// among more: two servers that see different ones would choose differently.
func first(claims []claim, expect int, now time.Time) ([]consensus.Server, string) {
	var out []consensus.Server
	for _, c := range claims {
		switch {
		case !c.proved && now.Sub(c.since) < doubt:
			return nil, fmt.Sprintf("the identity of %s has not been verified yet", c.ID)
		case !c.proved:
			continue
		case c.expect != fmt.Sprint(expect):
			return nil, fmt.Sprintf("bootstrap_expect of %s is %s, but this server's is %d", c.ID, c.expect, expect)
		case slices.ContainsFunc(out, func(s consensus.Server) bool { return s.ID == c.ID }):
			return nil, fmt.Sprintf("two servers have the id %s", c.ID)
		}
		out = append(out, c.Server)
	}
	switch {
	case len(out) < expect:
		return nil, fmt.Sprintf("%d of %d servers were found: %s", len(out), expect, listed(out))
	case len(out) > expect:
		return nil, fmt.Sprintf("%d servers were found and bootstrap_expect is %d; stop the extra servers: %s", len(out), expect, listed(out))
	}
	return out, ""
}

// listed is a member list in words that are equal when the lists are.
func listed(servers []consensus.Server) string {
	words := make([]string, 0, len(servers))
	for _, s := range servers {
		words = append(words, fmt.Sprintf("%s at %s", s.ID, s.Address))
	}
	slices.Sort(words)
	return strings.Join(words, ", ")
}

// bootstrap makes the cluster, once (docs/adr/0057). A server agrees to the first
// member list that it finds whole, keeps that on disk and agrees to no other; it
// makes the cluster when all on the list have agreed to it.
func (s *Server) bootstrap(ctx context.Context) error {
	if s.cfg.BootstrapExpect == 0 {
		return nil
	}
	if err := s.agreedBefore(); err != nil {
		return err
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	var claims []claim
	var told waiting
	for {
		if has, err := s.node.HasState(); has || err != nil {
			return err
		}
		why := ""
		if s.agreed.Load() == nil {
			claims = s.claims(ctx, claims)
			var list []consensus.Server
			if list, why = first(claims, s.cfg.BootstrapExpect, time.Now()); list != nil {
				if err := s.agree(list); err != nil {
					return err
				}
			}
		}
		if list := s.agreed.Load(); list != nil {
			if why = s.disagrees(ctx, *list); why == "" {
				s.log.Info("bootstrapping the cluster", "reason", fmt.Sprintf("all %d servers agree", len(*list)))
				return s.node.Bootstrap(*list)
			}
		}
		told = told.now(s.log, why, time.Now())
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// waiting is why no cluster is made yet.
type waiting struct {
	why    string
	since  time.Time
	warned bool
}

// now says what is new, and louder what has not changed for long.
func (w waiting) now(log *slog.Logger, why string, now time.Time) waiting {
	switch {
	case why != w.why:
		log.Info("waiting to bootstrap the cluster", "reason", why)
		return waiting{why: why, since: now}
	case !w.warned && now.Sub(w.since) >= doubt:
		log.Warn("still waiting to bootstrap the cluster", "reason", why)
		w.warned = true
	}
	return w
}

// agreement is the file with the member list that this server agreed to: one
// that forgot it in a restart could agree to another, while somebody makes a
// cluster with the first.
func (s *Server) agreement() string { return filepath.Join(s.cfg.DataDir, "first-members.json") }

type firstMember struct {
	ID      forestall.ServerID `json:"id"`
	Address string             `json:"address"`
}

func (s *Server) agree(list []consensus.Server) error {
	var out []firstMember
	for _, m := range list {
		out = append(out, firstMember{m.ID, m.Address})
	}
	b, err := json.Marshal(out)
	if err != nil {
		return fmt.Errorf("store the initial member list: %w", err)
	}
	if err := durable.WriteFile(s.agreement(), durable.Seal(b), 0o600); err != nil {
		return fmt.Errorf("store the initial member list: %w", err)
	}
	s.agreed.Store(&list)
	return nil
}

func (s *Server) agreedBefore() error {
	b, err := os.ReadFile(s.agreement())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var in []firstMember
	if err == nil {
		b, err = durable.Unseal(b)
	}
	if err == nil {
		err = json.Unmarshal(b, &in)
	}
	if err != nil {
		return fmt.Errorf("read the initial member list: %s: %w", s.agreement(), err)
	}
	list := make([]consensus.Server, 0, len(in))
	for _, m := range in {
		list = append(list, consensus.Server{ID: m.ID, Address: m.Address})
	}
	s.agreed.Store(&list)
	return nil
}

// agreedMembers is what this server agreed to, for those who ask.
func (s *Server) agreedMembers() string {
	if list := s.agreed.Load(); list != nil {
		return listed(*list)
	}
	return ""
}

// disagrees says who on list has not agreed to it, or nothing. It asks on the
// port where a certificate proves who answers: gossip could be forged.
func (s *Server) disagrees(ctx context.Context, list []consensus.Server) string {
	if !slices.Contains(list, consensus.Server{ID: s.cfg.ID, Address: s.cfg.advertise()}) {
		return s.another("this server agreed to bootstrap with "+listed(list)+" but its address is now "+s.cfg.advertise(), list)
	}
	answers := make([]string, len(list))
	var wg sync.WaitGroup
	for i, m := range list {
		if m.ID != s.cfg.ID {
			wg.Go(func() { answers[i] = s.agrees(ctx, m, list) })
		}
	}
	wg.Wait()
	answers = slices.DeleteFunc(answers, func(a string) bool { return a == "" })
	return strings.Join(answers, "; ")
}

// agrees asks m whether it agreed to list, and returns what is amiss.
func (s *Server) agrees(ctx context.Context, m consensus.Server, list []consensus.Server) string {
	r, err := s.statusOf(ctx, m)
	switch {
	case err != nil:
		return fmt.Sprintf("%s is not responding: %s", m.ID, err)
	case r.GetLeader() != "":
		return fmt.Sprintf("%s is already in a cluster, led by %s", m.ID, r.GetLeader()) // which will call us, or never meant us
	case r.GetServer() != string(m.ID):
		return fmt.Sprintf("the server at %s is %s, not %s", m.Address, r.GetServer(), m.ID)
	case r.GetAgreedMembers() == "":
		return fmt.Sprintf("%s has not agreed to a member list yet; see its log", m.ID)
	case r.GetAgreedMembers() != listed(list):
		return s.another(fmt.Sprintf("%s agreed to bootstrap with %s", m.ID, r.GetAgreedMembers()), list)
	}
	return ""
}

// another is the remedy when servers agreed to different lists.
func (s *Server) another(what string, list []consensus.Server) string {
	return fmt.Sprintf("%s, while this server's initial member list is %s; stop all servers, correct bootstrap_expect, join and the addresses, remove %s on each, and restart them", what, listed(list), filepath.Base(s.agreement()))
}

// claims is what gossip says of servers now, and what was proved of it: what the
// certificate at that address said before, and, for the rest, says now.
func (s *Server) claims(ctx context.Context, before []claim) []claim {
	var out []claim
	for _, m := range s.gossip.Members() {
		if m.Status != gossip.Alive || m.Tags[gossip.TagRole] != tlsx.RoleServer {
			continue
		}
		c := claim{Server: consensus.Server{ID: forestall.ServerID(m.Tags[gossip.TagID]), Address: m.Tags[gossip.TagAPI]}, expect: m.Tags[peers.TagExpect], since: time.Now()}
		if i := slices.IndexFunc(before, func(b claim) bool { return b.Server == c.Server }); i >= 0 {
			c.since, c.proved, c.warned = before[i].since, before[i].proved, before[i].warned
		}
		c.proved = c.proved || c.ID == s.cfg.ID && c.Address == s.cfg.advertise()
		out = append(out, c)
	}
	var wg sync.WaitGroup
	for i := range out {
		if c := &out[i]; !c.proved {
			wg.Go(func() {
				err := s.proves(ctx, c.Server)
				if c.proved = err == nil; !c.proved && ctx.Err() == nil {
					s.log.Debug("cannot yet verify the identity of a server found by gossip", "peer", c.ID, "err", err)
				}
			})
		}
	}
	wg.Wait()
	for i := range out {
		if c := &out[i]; !c.proved && !c.warned && time.Since(c.since) >= doubt {
			c.warned = true
			s.log.Warn("ignoring a server found by gossip because its identity cannot be verified", "peer", c.ID, "reason", c.Address)
		}
	}
	slices.SortFunc(out, func(a, b claim) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}

// joined reports whether server id joined by token t.
func joined(t forestall.JoinToken, id forestall.ServerID) bool {
	return t.Role == tlsx.RoleServer && strings.HasPrefix(t.UsedBy, string(id)+" (key ")
}

// admitServers adds servers that joined by token, as non-voters that autopilot
// promotes once they are stable, and follows members to new addresses. Gossip
// only names them: the token's use is agreed, and Raft itself talks to nobody
// without a server certificate of this cluster.
func (s *Server) admitServers(ctx context.Context) error {
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		s.recordAddresses(ctx)
		for _, found := range s.servers() {
			if s.isMember(found.ID) || !s.admits(found.ID) {
				continue
			}
			if err := s.proves(ctx, found); err != nil {
				if ctx.Err() == nil {
					s.log.Warn("cannot verify the identity of a server found by gossip", "peer", found.ID, "err", err)
				}
				continue
			}
			if err := s.node.AddServer(ctx, found.ID, found.Address); err != nil && ctx.Err() == nil {
				s.log.Warn("server not added yet", "peer", found.ID, "err", err)
			}
		}
	}
}

// admits reports whether a server that is no member may become one.
func (s *Server) admits(id forestall.ServerID) bool {
	for t := range s.node.State().Tokens() {
		if joined(t, id) {
			return true
		}
	}
	return false
}

// proves asks found's address for its certificate: every agent has the gossip
// key, so gossip alone says nothing about who is a server.
func (s *Server) proves(ctx context.Context, found consensus.Server) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	raw, err := s.peers.Dial(ctx, "tcp", found.Address)
	if err != nil {
		return err
	}
	defer raw.Close() //nolint:errcheck // nothing was asked
	c := tls.Client(raw, s.keys.Identity.ClientConfig("h2"))
	if err := c.HandshakeContext(ctx); err != nil {
		return err
	}
	if id, ok := tlsx.IdentityOf(c.ConnectionState()); !ok || id.Role != tlsx.RoleServer || id.Name != string(found.ID) {
		return fmt.Errorf("%s presented the certificate of %s %s: %w", found.Address, id.Role, id.Name, forestall.ErrPermissionDenied)
	}
	return nil
}

// A server that was removed hears no leader any more, and perhaps never heard
// why: it asks the others.
const (
	membershipEvery  = 2 * time.Second
	membershipWithin = time.Second
)

// errRemoved is every answer of a server that was removed: what it has is old,
// and gets older.
var errRemoved = fmt.Errorf("this server was removed from the cluster; use another server: %w", forestall.ErrNotLeader)

// serves is nil unless this server was removed.
func (s *Server) serves() error {
	if s.removed.Load() {
		return errRemoved
	}
	return nil
}

// watchMembership finds out whether this server was removed.
func (s *Server) watchMembership(ctx context.Context) error {
	tick := time.NewTicker(membershipEvery)
	defer tick.Stop()
	for {
		removed := s.isRemoved(ctx)
		if was := s.removed.Swap(removed); removed && !was {
			s.log.Error("this server was removed from the cluster and rejects all requests; stop it", "node", s.cfg.ID)
		} else if was && !removed {
			s.log.Info("this server is a member again", "node", s.cfg.ID)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// isRemoved reports whether this server has been a member and is none any more.
// One that hears a leader is one, or is about to be: its log may be behind.
func (s *Server) isRemoved(ctx context.Context) bool {
	if leader, _ := s.node.Leader(); leader != "" {
		return false
	}
	for _, m := range s.node.Servers() { // none before it was ever one
		if m.ID == s.cfg.ID {
			continue
		}
		if list, ok := s.membersBy(ctx, m); ok {
			return !slices.Contains(list, string(s.cfg.ID))
		}
	}
	return s.removed.Load() // nobody who knows a leader was reached: as before
}

// membersBy is the member list of a server that knows a leader.
func (s *Server) membersBy(ctx context.Context, m consensus.Server) ([]string, bool) {
	r, err := s.statusOf(ctx, m)
	if errors.Is(convert.FromError(err), forestall.ErrPermissionDenied) { // m has revoked this server
		return nil, true
	}
	if err != nil || r.GetLeader() == "" {
		return nil, false
	}
	var out []string
	for _, sv := range r.GetServers() {
		out = append(out, sv.GetId())
	}
	return out, true
}

// statusOf is what m, or the leader it knows, says of the cluster.
func (s *Server) statusOf(ctx context.Context, m consensus.Server) (*forestallpb.GetStatusResponse, error) {
	conn, err := s.peers.Conn(m.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, membershipWithin)
	defer cancel()
	return forestallpb.NewControlPlaneClient(conn).GetStatus(ctx, &forestallpb.GetStatusRequest{})
}
