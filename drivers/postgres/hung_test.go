package postgres

import (
	"context"
	"syscall"
	"testing"
)

func TestRejoinRestartsHungStandby(t *testing.T) {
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
	if _, err := b.Driver.Provision(ctx, standby); err != nil {
		t.Fatal(err)
	}
	if o := b.Observe(t, standby); !o.Ready || o.Data.Source != primary.Address {
		t.Errorf("got %+v", o)
	}
}
