package evidence

import (
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
)

// Models returns the built-in models. The first is the base scoring model.
func (s *Store) Models() []forestall.Model { return slices.Clone(s.ships) }

// Model returns the record with which to register a learned model.
func Model(l *consolidate.Shadow, origin string) (forestall.Model, error) {
	parameters, err := l.Parameters()
	return forestall.Model{Version: l.Version(), Standing: forestall.InShadow, Trained: l.Trained(), Origin: origin, Parameters: parameters}, err
}

// run are the learned models that are agreed on, the newest last, and which has a say;
// until there are any, the one that this release came with.
func (s *Store) run(known []forestall.Model) (all []*consolidate.Shadow, promoted string) {
	slices.SortStableFunc(known, func(a, b forestall.Model) int { return a.Since.Compare(b.Since) })
	for _, m := range known {
		if m.Parameters == nil {
			continue
		}
		l, seen := s.parsed[m.Version]
		if !seen {
			l, _ = consolidate.Parse(m.Parameters) // forestall model list says what is wrong
			s.parsed[m.Version] = l
		}
		if l == nil {
			continue
		}
		if all = append(all, l); m.Standing == forestall.Promoted {
			promoted = m.Version
		}
	}
	if all == nil {
		all = []*consolidate.Shadow{s.learned}
	}
	return all, promoted
}
