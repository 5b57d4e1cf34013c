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

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// verifyWithin is how long an unverified server in gossip delays the bootstrap. It may still
// be starting.
const verifyWithin = 10 * time.Second

// candidate is a server that is announced in gossip (docs/adr/0057). Any holder of the gossip
// key, including every agent, can announce one. Only the certificate at its address verifies
// it.
type candidate struct {
	consensus.Server
	expect   string // its bootstrap_expect
	since    time.Time
	verified bool
	warned   bool
}

// initialList returns the member list with which this server would bootstrap, or the reason
// why there is none. Exactly expect servers must be verified, all with the same
// bootstrap_expect. Candidates that stay unverified are ignored. It never picks from a
// surplus, because servers that see different candidates would pick different lists.
func initialList(candidates []candidate, expect int, now time.Time) ([]consensus.Server, string) {
	var out []consensus.Server
	for _, c := range candidates {
		switch {
		case !c.verified && now.Sub(c.since) < verifyWithin:
			return nil, fmt.Sprintf("the identity of %s has not been verified yet", c.ID)
		case !c.verified:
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
		return nil, fmt.Sprintf("%d of %d servers were found: %s", len(out), expect, formatMembers(out))
	case len(out) > expect:
		return nil, fmt.Sprintf("%d servers were found and bootstrap_expect is %d; stop the extra servers: %s", len(out), expect, formatMembers(out))
	}
	return out, ""
}

// formatMembers formats a member list, so that equal lists give equal strings.
func formatMembers(servers []consensus.Server) string {
	words := make([]string, 0, len(servers))
	for _, s := range servers {
		words = append(words, fmt.Sprintf("%s at %s", s.ID, s.Address))
	}
	slices.Sort(words)
	return strings.Join(words, ", ")
}

// Bootstrap creates the cluster once (docs/adr/0057). A server accepts the first complete
// member list that it finds, stores it on disk, and never accepts another. It bootstraps when
// all servers on the list have accepted the same list.
func (ms *Members) Bootstrap(ctx context.Context) error {
	if ms.Expect == 0 {
		return nil
	}
	if err := ms.LoadInitialMembers(); err != nil {
		return err
	}
	if ms.Expect == 1 && ms.belongsToACluster(ctx) {
		return nil
	}
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	var candidates []candidate
	var progress waitLog
	for {
		if has, err := ms.Raft.HasState(); has || err != nil {
			return err
		}
		why := ""
		if ms.initial.Load() == nil {
			candidates = ms.candidates(ctx, candidates)
			var list []consensus.Server
			if list, why = initialList(candidates, ms.Expect, time.Now()); list != nil {
				if err := ms.StoreInitialMembers(list); err != nil {
					return err
				}
			}
		}
		if list := ms.initial.Load(); list != nil {
			if why = ms.checkAgreement(ctx, *list); why == "" {
				ms.Log.Info("bootstrapping the cluster", "reason", fmt.Sprintf("all %d servers agree", len(*list)))
				return ms.Raft.Bootstrap(*list)
			}
		}
		progress = progress.update(ms.Log, why, time.Now())
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// A leader or a candidate dials each member within listenFor. A certificate that is not older than
// freshFor belongs to a cluster that is being created.
const listenFor, freshFor = 3 * time.Second, time.Minute

// belongsToACluster reports whether the cluster that this server once created alone still exists. It
// has no join list then, but the other servers dial it.
func (ms *Members) belongsToACluster(ctx context.Context) bool {
	if has, _ := ms.Raft.HasState(); has || time.Since(tlsx.Issued(ms.Keys.Identity.Certificate().Leaf)) < freshFor {
		return false
	}
	return !backoff.Sleep(ctx, listenFor) || ms.expected.Load()
}

// waitLog logs why the cluster has not been bootstrapped yet.
type waitLog struct {
	why    string
	since  time.Time
	warned bool
}

// update logs a new reason, and warns once about a reason that persists.
func (w waitLog) update(log *slog.Logger, why string, now time.Time) waitLog {
	switch {
	case why != w.why:
		log.Info("waiting to bootstrap the cluster", "reason", why)
		return waitLog{why: why, since: now}
	case !w.warned && now.Sub(w.since) >= verifyWithin:
		log.Warn("still waiting to bootstrap the cluster", "reason", why)
		w.warned = true
	}
	return w
}

// initialMembersPath returns the file with the member list that this server accepted. Without
// it, a restarted server could accept a second list while other servers bootstrap with the
// first.
func (ms *Members) initialMembersPath() string {
	return filepath.Join(ms.DataDir, "first-members.json")
}

type initialMember struct {
	ID      forestall.ServerID `json:"id"`
	Address string             `json:"address"`
}

// StoreInitialMembers accepts list as the initial member list, and writes it to disk.
func (ms *Members) StoreInitialMembers(list []consensus.Server) error {
	var out []initialMember
	for _, m := range list {
		out = append(out, initialMember{m.ID, m.Address})
	}
	b, err := json.Marshal(out)
	if err != nil {
		return fmt.Errorf("store the initial member list: %w", err)
	}
	if err := durable.WriteFile(ms.initialMembersPath(), durable.Seal(b), 0o600); err != nil {
		return fmt.Errorf("store the initial member list: %w", err)
	}
	ms.initial.Store(&list)
	return nil
}

// LoadInitialMembers reads the stored initial member list, if there is one.
func (ms *Members) LoadInitialMembers() error {
	b, err := os.ReadFile(ms.initialMembersPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var in []initialMember
	if err == nil {
		b, err = durable.Unseal(b)
	}
	if err == nil {
		err = json.Unmarshal(b, &in)
	}
	if err != nil {
		return fmt.Errorf("read the initial member list: %s: %w", ms.initialMembersPath(), err)
	}
	list := make([]consensus.Server, 0, len(in))
	for _, m := range in {
		list = append(list, consensus.Server{ID: m.ID, Address: m.Address})
	}
	ms.initial.Store(&list)
	return nil
}

// InitialMembers formats the member list that this server accepted, or returns "" if there is
// none. Other servers compare it with their own.
func (ms *Members) InitialMembers() string {
	if list := ms.initial.Load(); list != nil {
		return formatMembers(*list)
	}
	return ""
}

// checkAgreement describes the servers on list that have not accepted it, or returns "". It
// queries the API port, where a certificate authenticates the server, because gossip could be
// forged.
func (ms *Members) checkAgreement(ctx context.Context, list []consensus.Server) string {
	if !slices.Contains(list, consensus.Server{ID: ms.ID, Address: ms.Address}) {
		return ms.conflictAdvice("this server agreed to bootstrap with "+formatMembers(list)+" but its address is now "+ms.Address, list)
	}
	answers := make([]string, len(list))
	var wg sync.WaitGroup
	for i, m := range list {
		if m.ID != ms.ID {
			wg.Go(func() { answers[i] = ms.checkMemberAgrees(ctx, m, list) })
		}
	}
	wg.Wait()
	answers = slices.DeleteFunc(answers, func(a string) bool { return a == "" })
	return strings.Join(answers, "; ")
}

// checkMemberAgrees returns "" if m has accepted list, and otherwise describes the problem.
func (ms *Members) checkMemberAgrees(ctx context.Context, m consensus.Server, list []consensus.Server) string {
	r, err := ms.statusOf(ctx, m)
	switch {
	case err != nil:
		return fmt.Sprintf("%s is not responding: %s", m.ID, err)
	case r.GetLeader() != "":
		return fmt.Sprintf("%s is already in a cluster, led by %s", m.ID, r.GetLeader()) // that leader will contact this server if it is a member
	case r.GetServer() != string(m.ID):
		return fmt.Sprintf("the server at %s is %s, not %s", m.Address, r.GetServer(), m.ID)
	case slices.ContainsFunc(r.GetServers(), func(s *forestallpb.Server) bool { return s.GetLastIndex() > 1 }): // the first entry is the member list
		return fmt.Sprintf("%s has the state of an existing cluster; if a majority has lost its data, stop this server and run forestall-server recover on %[1]s", m.ID)
	case r.GetAgreedMembers() == "":
		return fmt.Sprintf("%s has not agreed to a member list yet; see its log", m.ID)
	case r.GetAgreedMembers() != formatMembers(list):
		return ms.conflictAdvice(fmt.Sprintf("%s agreed to bootstrap with %s", m.ID, r.GetAgreedMembers()), list)
	}
	return ""
}

// conflictAdvice describes the remedy for servers that accepted different lists.
func (ms *Members) conflictAdvice(what string, list []consensus.Server) string {
	return fmt.Sprintf("%s, while this server's initial member list is %s; stop all servers, correct bootstrap_expect, join and the addresses, remove %s on each, and restart them", what, formatMembers(list), filepath.Base(ms.initialMembersPath()))
}

// candidates returns the servers that are alive in gossip. It keeps the earlier verifications
// in before, and checks the certificates of the remaining servers.
func (ms *Members) candidates(ctx context.Context, before []candidate) []candidate {
	var out []candidate
	for _, m := range ms.Gossip.Members() {
		if m.Status != gossip.Alive || m.Tags[gossip.TagRole] != tlsx.RoleServer {
			continue
		}
		c := candidate{Server: consensus.Server{ID: forestall.ServerID(m.Tags[gossip.TagID]), Address: m.Tags[gossip.TagAPI]}, expect: m.Tags[peers.TagExpect], since: time.Now()}
		if i := slices.IndexFunc(before, func(b candidate) bool { return b.Server == c.Server }); i >= 0 {
			c.since, c.verified, c.warned = before[i].since, before[i].verified, before[i].warned
		}
		c.verified = c.verified || c.ID == ms.ID && c.Address == ms.Address
		out = append(out, c)
	}
	var wg sync.WaitGroup
	for i := range out {
		if c := &out[i]; !c.verified {
			wg.Go(func() {
				err := ms.verify(ctx, c.Server)
				if c.verified = err == nil; !c.verified && ctx.Err() == nil {
					ms.Log.Debug("cannot yet verify the identity of a server found by gossip", "peer", c.ID, "err", err)
				}
			})
		}
	}
	wg.Wait()
	for i := range out {
		if c := &out[i]; !c.verified && !c.warned && time.Since(c.since) >= verifyWithin {
			c.warned = true
			ms.Log.Warn("ignoring a server found by gossip because its identity cannot be verified", "peer", c.ID, "reason", c.Address)
		}
	}
	slices.SortFunc(out, func(a, b candidate) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}
