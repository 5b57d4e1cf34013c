package evidence

import (
	"cmp"
	"slices"
	"sort"

	"github.com/forestall/forestall"
)

// set holds the newest evidence for each signal and probing node, sorted by both. It is
// scanned several times a second, which is much faster for a slice than for a map.
type set []forestall.Evidence

// find returns the position for evidence with the signal and probing node of e.
func (s set) find(e *forestall.Evidence) (int, bool) {
	return sort.Find(len(s), func(i int) int {
		if order := cmp.Compare(e.Signal, s[i].Signal); order != 0 {
			return order
		}
		return cmp.Compare(e.Vantage, s[i].Vantage)
	})
}

// previous returns the evidence that e would replace.
func (s set) previous(e *forestall.Evidence) (forestall.Evidence, bool) {
	if i, found := s.find(e); found {
		return s[i], true
	}
	return forestall.Evidence{}, false
}

func (s *set) put(e forestall.Evidence) {
	if i, found := s.find(&e); found {
		(*s)[i] = e
	} else {
		*s = slices.Insert(*s, i, e)
	}
}

func (s *set) remove(matches func(forestall.Evidence) bool) { *s = slices.DeleteFunc(*s, matches) }
