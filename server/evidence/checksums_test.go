package evidence

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// The planner chooses a standby with a mismatch last.
func TestCorruptPageIsAMismatch(t *testing.T) {
	s := newStore(t)
	r := s.resources["shop-1"]
	r.observed.Checksums = &forestall.ChecksumState{Failed: []string{"orders"}}
	var seen scheduler.Observation
	if s.observe(s.groups["shop"], "shop-1", r, &seen, at(1)); !strings.Contains(seen.Mismatch, "corrupt page") {
		t.Errorf("the mismatch is %q", seen.Mismatch)
	}
}
