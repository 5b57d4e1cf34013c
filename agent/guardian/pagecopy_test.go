package guardian

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestPageCopyFollowsChangesAndSurvivesCorruption(t *testing.T) {
	page, err := NewPage()
	if err != nil {
		t.Fatal(err)
	}
	defer page.f.Close()
	var c pageCopy
	for _, end := range []time.Duration{1, 2, time.Hour, 3} { // the same length, longer, and shorter
		if err := page.write(map[forestall.GroupID]Group{"g": {leaseEnd: end}}); err != nil {
			t.Fatal(err)
		}
		if err := c.update(page); err != nil || c.groups["g"].leaseEnd != end {
			t.Errorf("the lease ends at %v, want %v: %v", c.groups["g"].leaseEnd, end, err)
		}
	}
	if allocs := testing.AllocsPerRun(100, func() { c.update(page) }); allocs > 0 {
		t.Errorf("an unchanged page costs %.0f allocations", allocs)
	}
	page.f.WriteAt([]byte("x"), pageHeaderSize)
	if err := c.update(page); err == nil || c.groups["g"].leaseEnd != 3 {
		t.Errorf("after corruption: %+v, %v", c.groups, err)
	}
}
