package fsm

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// LastReleased returns the highest N for which a resource named PREFIX-N belonged to a group
// that was released or to a node that was removed, or 0. Such a resource keeps its directory and may still be running, so a new
// one needs a higher number.
func (s State) LastReleased(prefix string) int {
	n, _ := s.released.get(prefix)
	return n
}

// reserveIDs records resources that are forgotten, but not removed from their hosts.
func (t *tx) reserveIDs(resources []forestall.Resource) {
	for _, r := range resources {
		id := string(r.ID)
		i := strings.LastIndexByte(id, '-')
		if n, err := strconv.ParseInt(id[i+1:], 10, 31); i > 0 && err == nil {
			t.reserveUpTo(id[:i], int(n))
		}
	}
}

func (t *tx) reserveUpTo(prefix string, n int) {
	if t.Has(reservedIDs) && n > t.LastReleased(prefix) {
		t.released.put(prefix, n)
	}
}

// copyReleased adds the reservations of a restored snapshot.
func (t *tx) copyReleased(old State) {
	for prefix, n := range old.released.all("") {
		t.reserveUpTo(string(prefix), n)
	}
}

func (s State) encodeReleased() ([]byte, error) {
	all := map[string]int{}
	for prefix, n := range s.released.all("") {
		all[string(prefix)] = n
	}
	if len(all) == 0 {
		return nil, nil
	}
	return json.Marshal(all)
}

func (s *State) restoreReleased(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	all, err := decodeRecord[map[string]int](b)
	for _, prefix := range slices.Sorted(maps.Keys(all)) {
		s.released.put(prefix, all[prefix])
	}
	return err
}
