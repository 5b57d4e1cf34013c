// Package sites holds the policies of a federation as pure functions: which servers vote,
// how environments are named, what a datacenter publishes, and what a site loss would cost.
package sites

import (
	"cmp"
	"slices"
)

// Server is a member of the federation log, as its leader sees it.
type Server struct {
	Site           string
	Witness        bool
	Voter, Healthy bool
	Leader         bool
}

// NextVote returns the index of a server whose vote should be toggled, or -1.
//
// All datacenters get the same number of votes, two if each has two servers, and a witness
// gets one. A failed voter is replaced within its site. Votes never move between sites
// because of a failure, so a majority always includes two sites.
func NextVote(servers []Server) int {
	count := func(site string, is func(Server) bool) (n int) {
		for _, s := range servers {
			if s.Site == site && is(s) {
				n++
			}
		}
		return n
	}
	each := 3 // voters per site if there is only one site
	if slices.ContainsFunc(servers, func(s Server) bool { return s.Site != servers[0].Site }) {
		each = 2
	}
	for _, s := range servers {
		if !s.Witness {
			each = min(each, count(s.Site, func(Server) bool { return true }))
		}
	}
	for i, s := range servers {
		working := count(s.Site, func(s Server) bool { return s.Voter && s.Healthy })
		if !s.Voter && s.Healthy && working < each {
			return i
		}
	}
	for _, healthy := range []bool{false, true} {
		for i, s := range servers {
			extra := count(s.Site, func(s Server) bool { return s.Voter }) > each
			if extra && s.Voter && !s.Leader && s.Healthy == healthy && hasQuorum(slices.Delete(slices.Clone(servers), i, i+1)) {
				return i
			}
		}
	}
	return -1
}

func hasQuorum(servers []Server) bool {
	return majority(servers, func(s Server) bool { return s.Healthy })
}

func majority(servers []Server, is func(Server) bool) bool {
	lead := 0
	for _, s := range servers {
		switch {
		case s.Voter && is(s):
			lead++
		case s.Voter:
			lead--
		}
	}
	return lead > 0
}

// SurvivesSiteLoss reports whether a majority of the voters remains after the loss of any
// one site.
func SurvivesSiteLoss(servers []Server) bool {
	return !slices.ContainsFunc(servers, func(lost Server) bool {
		return !majority(servers, func(s Server) bool { return s.Site != lost.Site })
	})
}

// Copy describes one server's copy of the federation log.
type Copy struct {
	ID          string
	Term, Index uint64 // term and index of the last log entry
	Voters      []string
}

// Newest returns the most recent copy, and whether it is certain to have every committed
// entry. That is so if the voters without a copy could not have committed one alone.
func Newest(copies []Copy) (newest Copy, complete bool) {
	if len(copies) == 0 {
		return newest, false
	}
	newest = slices.MaxFunc(copies, func(a, b Copy) int { return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index)) })
	missing := slices.DeleteFunc(slices.Clone(newest.Voters), func(id string) bool {
		return slices.ContainsFunc(copies, func(c Copy) bool { return c.ID == id })
	})
	return newest, len(newest.Voters) > 0 && 2*len(missing) <= len(newest.Voters)
}
