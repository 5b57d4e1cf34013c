package process

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

func TestNewResourceLeavesReleasedStandbyRunning(t *testing.T) {
	d := driver()
	ref := refIn(t.TempDir(), "released-standby")
	ref.Role = forestall.RoleStandby
	if _, err := d.Provision(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	before := instances(t, ref.Dir)
	t.Cleanup(func() { _ = owned.PlaceOf(ref.Dir).KillMarked()(context.Background()) }) // the test fails earlier if it is gone
	if _, err := d.Release(t.Context(), ref); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Provision(t.Context(), ref); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("provisioning a resource of the same name: %v", err)
	}
	_, _ = d.Fence(t.Context(), ref) // the rollback, which may be refused
	if _, err := d.Deprovision(t.Context(), ref); err != nil {
		t.Error(err)
	}
	if after := instances(t, ref.Dir); len(before) == 0 || !slices.Equal(before, after) {
		t.Errorf("processes %v, want %v", after, before)
	}
}
