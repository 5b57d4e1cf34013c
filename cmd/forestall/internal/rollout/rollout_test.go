package rollout

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestStatusShowsBaselineHealth(t *testing.T) {
	r := &forestallpb.GetOperationResponse{Operation: &forestallpb.Operation{Kind: "rollout", Baseline: "shop-4-base", Rollout: &forestallpb.RolloutSpec{Artifact: "v2"}}}
	healthy := &forestallpb.Resource{Id: "shop-4-base", Artifact: "v1", Node: "e3", Health: "healthy", Phase: "baseline"}
	for want, g := range map[string]*forestallpb.Group{
		"baseline  shop-4-base of v1 on e3, failed: it is gone\n":    {Resources: []*forestallpb.Resource{{Id: "shop-4-base", Artifact: "v1", Node: "e3", Health: "failed", Phase: "baseline", Reason: "it is gone"}}},
		"baseline  shop-4-base of v1 on e3, healthy\n":               {Resources: []*forestallpb.Resource{healthy}},
		"baseline  shop-4-base of v1 on e3, unknown, provisioning\n": {Resources: []*forestallpb.Resource{{Id: "shop-4-base", Artifact: "v1", Node: "e3", Health: "unknown", Phase: "provisioning"}}},
		"baseline  shop-4-base (removed)\n":                          {},
	} {
		var out strings.Builder
		if drawRollout(&out, r, g); !strings.Contains(out.String(), want) {
			t.Errorf("%s lacks %s", out.String(), want)
		}
	}
}

func TestWindowRoundTripsThroughString(t *testing.T) {
	for _, s := range []string{"mon,tue 09:00-16:00", "22:00-02:00"} {
		w := parseWindow(s)
		if got := (forestall.Window{Days: w.GetDays(), Start: w.GetStart(), End: w.GetEnd()}).String(); got != s {
			t.Errorf("%s was parsed as %s", s, got)
		}
	}
}
