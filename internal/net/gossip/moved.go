package gossip

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// memberlist ignores a name's new address until the old one has been dead for some time. A
// member that has moved therefore joins under an alias: its name and the number of its moves.
// Member.Name never contains the alias.

// aliasSeparator has capitals, which no ID can contain.
const aliasSeparator = ".MOVED-"

const cacheFile = "members.snapshot"

func alias(name string, moves int) string {
	if moves == 0 {
		return name
	}
	return name + aliasSeparator + strconv.Itoa(moves)
}

func parseAlias(alias string) (name string, moves int) {
	name, suffix, moved := strings.Cut(alias, aliasSeparator)
	if moved {
		moves, _ = strconv.Atoi(suffix)
	}
	return name, moves
}

// Cached returns the members that the cache in dir (see Config.Snapshot) lists, each at its
// latest address. Only Name and Address are set.
func Cached(dir string) []Member {
	if dir == "" {
		return nil
	}
	cache, _ := os.ReadFile(filepath.Join(dir, cacheFile)) // absent before the first start
	var all []Member
	for line := range strings.Lines(string(cache)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "alive:" && strings.HasSuffix(line, "\n") {
			m := Member{Address: f[2]}
			m.Name, m.moves = parseAlias(f[1])
			all = append(all, m)
		}
	}
	slices.Reverse(all)
	return current(all)
}

// current sorts members by name, and keeps one alias of each: a live one if there is any,
// and among those the newest.
func current(all []Member) []Member {
	slices.SortStableFunc(all, func(a, b Member) int {
		switch {
		case a.Name != b.Name:
			return strings.Compare(a.Name, b.Name)
		case a.Status == Alive && b.Status != Alive:
			return -1
		case a.Status != Alive && b.Status == Alive:
			return 1
		}
		return b.moves - a.moves
	})
	out := all[:0]
	for _, m := range all {
		if last := len(out) - 1; last < 0 || out[last].Name != m.Name {
			out = append(out, m)
		} else if m.Status == Alive {
			out[last].Ambiguous = true
		}
	}
	return out
}

// chooseAlias returns the gossip name under which this member joins. If its address has
// changed, it also returns the other cached members, which do not know the new address yet.
func chooseAlias(cfg Config, address string) (_ string, uninformed []Member) {
	cached := Cached(cfg.Snapshot)
	i := slices.IndexFunc(cached, func(m Member) bool { return m.Name == cfg.Name })
	if i < 0 {
		return cfg.Name, nil
	}
	moves := cached[i].moves
	if cached[i].Address == address {
		return alias(cfg.Name, moves), nil
	}
	cfg.Log.Info("the gossip address has changed", "from", cached[i].Address, "to", address)
	return alias(cfg.Name, moves+1), slices.Delete(cached, i, i+1)
}

// announceMove contacts, in random order, each previously known member that is not alive in
// the pool. A member that responds shares its whole member list. Serf's own rejoin stops at
// the first response, which may come from another member whose address has changed.
func (g *Gossip) announceMove(ctx context.Context) {
	rand.Shuffle(len(g.uninformed), func(i, j int) { g.uninformed[i], g.uninformed[j] = g.uninformed[j], g.uninformed[i] })
	for _, m := range g.uninformed {
		if g.Alive(m.Name) {
			continue
		}
		g.Contact(m.Address)
		select {
		case <-ctx.Done():
			return
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// Contact exchanges member lists with the member at address, in the background. Unlike Join, it
// does not queue behind attempts to reach addresses that are gone, which take 10 s each.
func (g *Gossip) Contact(address string) {
	go func() {
		_, err := g.serf.Memberlist().Join([]string{address})
		g.cfg.Log.Debug("gossip join", "err", err)
	}()
}

// event returns the membership event for m. If a member's old alias disappears after an
// address change, the member is not reported as gone.
func (g *Gossip) event(m Member, gone bool) Event {
	if _, moved := g.aliases.Load(m.Name); !moved && m.moves == 0 {
		return Event{Member: m, Gone: gone}
	}
	if now, known := g.Member(m.Name); known {
		g.aliases.Store(m.Name, alias(now.Name, now.moves))
		return Event{Member: now}
	}
	g.aliases.Delete(m.Name)
	return Event{Member: m, Gone: gone}
}
