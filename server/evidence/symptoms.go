package evidence

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
)

const (
	// commonOnset is the longest time between two onsets that suggests a common origin.
	commonOnset = 2 * time.Minute
	// sharedFor is how long a symptom must be shared to stay so until it ends. Otherwise the
	// release of a standby that shares it would start the next one.
	sharedFor = 15 * time.Second
)

// episode is the course of one symptom of one resource.
type episode struct {
	consolidate.Symptom
	onset, seen time.Time
	sharedWith  forestall.ResourceID
	sharedSince time.Time
}

// noteSymptoms updates the episodes of a resource from its latest report.
func (s *Store) noteSymptoms(id forestall.ResourceID, symptoms []consolidate.Symptom, now time.Time) {
	if len(symptoms) == 0 && s.episodes[id] == nil {
		return
	}
	episodes := slices.DeleteFunc(s.episodes[id], func(e *episode) bool { return now.Sub(e.seen) > dropAfter })
	for _, symptom := range symptoms {
		i := slices.IndexFunc(episodes, func(e *episode) bool { return e.Kind == symptom.Kind && e.Series == symptom.Series })
		if i < 0 {
			i, episodes = len(episodes), append(episodes, &episode{onset: now})
		}
		episodes[i].Symptom, episodes[i].seen = symptom, now
	}
	if s.episodes == nil {
		s.episodes = map[forestall.ResourceID][]*episode{}
	}
	if s.episodes[id] = episodes; len(episodes) == 0 {
		delete(s.episodes, id)
	}
}

// sharedSymptoms returns consolidate.Input.Shared for a resource.
func (s *Store) sharedSymptoms(id forestall.ResourceID, now time.Time) (shared map[string]forestall.ResourceID) {
	for _, e := range s.episodes[id] {
		if e.sharedWith == "" || now.Sub(e.sharedSince) < sharedFor {
			if e.sharedWith == "" {
				e.sharedSince = now
			}
			e.sharedWith = s.sharer(id, e, now)
		}
		if shared == nil {
			shared = map[string]forestall.ResourceID{}
		}
		shared[e.Kind] = cmp.Or(shared[e.Kind], e.sharedWith)
	}
	return shared
}

// sharer returns a resource on another node that has the symptom of e too, or "". Members of the
// group are compared by their measurements, because one that started during the episode has
// learned it as its normal level.
func (s *Store) sharer(id forestall.ResourceID, e *episode, now time.Time) forestall.ResourceID {
	elsewhere := func(other forestall.ResourceID) bool {
		return s.resources[other] != nil && s.resources[other].owner != s.resources[id].owner
	}
	for _, member := range s.groups[s.groupOf[id]].members {
		if !elsewhere(member) {
			continue
		}
		r := s.resources[member]
		if own, ok := r.evidence.previous(&forestall.Evidence{Signal: e.Series, Vantage: r.owner}); ok && own.Fresh(now, consolidate.Skew) && own.Measure >= e.Measure/2 {
			return member
		}
	}
	maps.DeleteFunc(s.episodes, func(other forestall.ResourceID, _ []*episode) bool { return s.resources[other] == nil })
	var first forestall.ResourceID
	for other, episodes := range s.episodes {
		if (first == "" || other < first) && elsewhere(other) && slices.ContainsFunc(episodes, func(o *episode) bool {
			return o.Kind == e.Kind && o.onset.Sub(e.onset).Abs() <= commonOnset && now.Sub(o.seen) <= TTL
		}) {
			first = other
		}
	}
	return first
}
