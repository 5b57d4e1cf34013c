package proxy

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// handOver records which endpoints gained weight when one last lost some. All are tags.
type handOver struct {
	from uint64
	to   []uint64
}

// maxHandOvers covers a few rollouts of the largest group, for clients that return late.
const maxHandOvers = 4 * forestall.MaxInstances

// noteHandOvers compares the route with the next one. The caller holds rt.mu.
func (rt *route) noteHandOvers(next forestall.Route) {
	if next.Listen.Affinity != forestall.AffinityCookie {
		return
	}
	var gainers []uint64
	for _, e := range next.Endpoints {
		if e.Weight > routing.Weight(rt.now, e.Resource) {
			gainers = append(gainers, hash64([]byte(e.Resource)))
		}
	}
	for _, e := range rt.now.Endpoints {
		if tag := hash64([]byte(e.Resource)); e.Weight > routing.Weight(next, e.Resource) {
			others := slices.DeleteFunc(rt.handOvers, func(h handOver) bool { return h.from == tag })
			rt.handOvers = append(others[max(0, len(others)+1-maxHandOvers):], handOver{tag, gainers})
		}
	}
}

// afterHandOver returns the index of the endpoint for a client whose own has lost weight, or -1 if no
// healthy endpoint is known to have gained it. The caller holds rt.mu.
func (rt *route) afterHandOver(a *affinity, healthy func(int) bool) int {
	at := slices.IndexFunc(rt.handOvers, func(h handOver) bool { return h.from == a.pinned })
	if at < 0 {
		return -1
	}
	for i, e := range rt.balance.Ends {
		stays := uniform(a.key+uint64(a.weight))*float64(a.weight) < float64(e.Weight) // drawn again for each step
		if rt.endpoints[i].tag == a.pinned && stays && healthy(i) {
			return i
		}
	}
	return rt.rendezvous(a.key, func(i int) bool { return healthy(i) && slices.Contains(rt.handOvers[at].to, rt.endpoints[i].tag) })
}
