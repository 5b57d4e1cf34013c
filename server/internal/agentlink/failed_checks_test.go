package agentlink

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/evidence"
)

func TestUnknownAndRepeatedFailedChecksAreDropped(t *testing.T) {
	got := failedChecks(newLocalityFixture(t).state, &forestallpb.Report{FailedChecks: []*forestallpb.FailedCheck{
		{Group: "shop", Resource: "shop-w"},
		{Group: "shop"},
		{Group: "shop", Resource: "removed"},
		{Group: "deleted"},
		{Group: "deleted", Resource: "shop-w"},
		{Group: "shop", Resource: "shop-w"},
	}})
	if want := []evidence.FailedCheck{{Group: "shop"}, {Group: "shop", Resource: "shop-w"}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
