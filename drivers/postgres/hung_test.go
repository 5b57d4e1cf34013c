package postgres

import (
	"context"
	"syscall"
	"testing"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/conformance"
)

func TestHungStandbyIsRestarted(t *testing.T) {
	for name, task := range map[string]func(*Driver, context.Context, drivers.Ref) (drivers.Result, error){"rejoin": (*Driver).Provision, "restart": (*Driver).Restart} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testHungStandby(t, task)
		})
	}
}

func testHungStandby(t *testing.T, task func(*Driver, context.Context, drivers.Ref) (drivers.Result, error)) {
	b := newBench(t)
	_, standby, primary := b.Pair(t, "pg-1", "pg-2")
	all, err := placeOf(standby).members()
	if err != nil {
		t.Fatal(err)
	}
	for _, q := range all {
		_ = q.Signal(syscall.SIGSTOP) // a backend may have exited
	}
	ctx, cancel := context.WithTimeout(t.Context(), 6*hungAfter)
	defer cancel()
	standby.Source = primary.Address
	if _, err := task(b.Driver, ctx, standby); err != nil {
		t.Fatal(err)
	}
	conformance.Until(t, "the standby replicates", func() bool {
		o := b.Observe(t, standby)
		return o.Ready && o.Data.Source == primary.Address
	})
}
