package scaling

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/demand"
)

func TestAlertThatOutlastsAnOverloadClaimsNoQueue(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	g := &group{Tracker: demand.NewTracker(demand.State{}), overloadedAt: now.Add(-relapseWithin / 2)}
	if got := g.describeOverload(now); !strings.HasPrefix(got, "requests have recently ") {
		t.Error(got)
	}
}
