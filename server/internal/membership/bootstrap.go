package membership

import (
	"context"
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

// Bootstrap makes the cluster, once (docs/adr/0057). A server agrees to the first
// member list that it finds whole, keeps that on disk and agrees to no other; it
// makes the cluster when all on the list have agreed to it.
func (s *Members) Bootstrap(ctx context.Context) error {
	if s.Expect == 0 {
		return nil
	}
	if err := s.LoadInitialMembers(); err != nil {
		return err
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	var claims []claim
	var told waiting
	for {
		if has, err := s.Raft.HasState(); has || err != nil {
			return err
		}
		why := ""
		if s.agreed.Load() == nil {
			claims = s.claims(ctx, claims)
			var list []consensus.Server
			if list, why = first(claims, s.Expect, time.Now()); list != nil {
				if err := s.StoreInitialMembers(list); err != nil {
					return err
				}
			}
		}
		if list := s.agreed.Load(); list != nil {
			if why = s.disagrees(ctx, *list); why == "" {
				s.Log.Info("bootstrapping the cluster", "reason", fmt.Sprintf("all %d servers agree", len(*list)))
				return s.Raft.Bootstrap(*list)
			}
		}
		told = told.now(s.Log, why, time.Now())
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
func (s *Members) agreement() string { return filepath.Join(s.DataDir, "first-members.json") }

type firstMember struct {
	ID      forestall.ServerID `json:"id"`
	Address string             `json:"address"`
}

func (s *Members) StoreInitialMembers(list []consensus.Server) error {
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

func (s *Members) LoadInitialMembers() error {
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

// InitialMembers is what this server agreed to, for those who ask.
func (s *Members) InitialMembers() string {
	if list := s.agreed.Load(); list != nil {
		return listed(*list)
	}
	return ""
}

// disagrees says who on list has not agreed to it, or nothing. It asks on the
// port where a certificate proves who answers: gossip could be forged.
func (s *Members) disagrees(ctx context.Context, list []consensus.Server) string {
	if !slices.Contains(list, consensus.Server{ID: s.ID, Address: s.Address}) {
		return s.another("this server agreed to bootstrap with "+listed(list)+" but its address is now "+s.Address, list)
	}
	answers := make([]string, len(list))
	var wg sync.WaitGroup
	for i, m := range list {
		if m.ID != s.ID {
			wg.Go(func() { answers[i] = s.agrees(ctx, m, list) })
		}
	}
	wg.Wait()
	answers = slices.DeleteFunc(answers, func(a string) bool { return a == "" })
	return strings.Join(answers, "; ")
}

// agrees asks m whether it agreed to list, and returns what is amiss.
func (s *Members) agrees(ctx context.Context, m consensus.Server, list []consensus.Server) string {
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
func (s *Members) another(what string, list []consensus.Server) string {
	return fmt.Sprintf("%s, while this server's initial member list is %s; stop all servers, correct bootstrap_expect, join and the addresses, remove %s on each, and restart them", what, listed(list), filepath.Base(s.agreement()))
}

// claims is what gossip says of servers now, and what was proved of it: what the
// certificate at that address said before, and, for the rest, says now.
func (s *Members) claims(ctx context.Context, before []claim) []claim {
	var out []claim
	for _, m := range s.Gossip.Members() {
		if m.Status != gossip.Alive || m.Tags[gossip.TagRole] != tlsx.RoleServer {
			continue
		}
		c := claim{Server: consensus.Server{ID: forestall.ServerID(m.Tags[gossip.TagID]), Address: m.Tags[gossip.TagAPI]}, expect: m.Tags[peers.TagExpect], since: time.Now()}
		if i := slices.IndexFunc(before, func(b claim) bool { return b.Server == c.Server }); i >= 0 {
			c.since, c.proved, c.warned = before[i].since, before[i].proved, before[i].warned
		}
		c.proved = c.proved || c.ID == s.ID && c.Address == s.Address
		out = append(out, c)
	}
	var wg sync.WaitGroup
	for i := range out {
		if c := &out[i]; !c.proved {
			wg.Go(func() {
				err := s.proves(ctx, c.Server)
				if c.proved = err == nil; !c.proved && ctx.Err() == nil {
					s.Log.Debug("cannot yet verify the identity of a server found by gossip", "peer", c.ID, "err", err)
				}
			})
		}
	}
	wg.Wait()
	for i := range out {
		if c := &out[i]; !c.proved && !c.warned && time.Since(c.since) >= doubt {
			c.warned = true
			s.Log.Warn("ignoring a server found by gossip because its identity cannot be verified", "peer", c.ID, "reason", c.Address)
		}
	}
	slices.SortFunc(out, func(a, b claim) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}
