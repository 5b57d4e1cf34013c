package operation

import (
	"testing"

	"github.com/forestall/forestall/api/forestallpb"
)

func TestDryRunCommandRepeatsRolloutFlags(t *testing.T) {
	r := &forestallpb.StartOperationRequest{Group: "shop", Rollout: &forestallpb.RolloutSpec{Artifact: "v1"}}
	for want, o := range map[string]Options{
		"forestall rollout start shop --artifact v1 --from shop-2 --dry-run": {From: "shop-2"},
	} {
		if got := o.dryRunCommand(r); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
