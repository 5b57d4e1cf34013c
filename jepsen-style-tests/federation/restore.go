package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

// snapshot is the file that a datacenter saves once it is federated. At that time the database is
// still a local group of east.
func (s *site) snapshot() string { return filepath.Join(s.Dir, "federated.snapshot") }

// loseServers destroys a datacenter's servers together with their disks.
func (s *site) loseServers() (err error) {
	for _, p := range s.Servers {
		err = errors.Join(err, s.hosts[p.Name].Scrap())
	}
	return err
}

// restore starts empty servers and restores the datacenter's snapshot on them.
func (s *site) restore(ctx context.Context) error {
	for _, p := range s.Servers {
		if err := errors.Join(s.hosts[p.Name].Boot(), p.Start()); err != nil {
			return err
		}
	}
	if err := s.UntilLeader(ctx, patience); err != nil {
		return err
	}
	return errors.Join(s.cli("snapshot restore "+s.snapshot()+" --reason lost"), s.UntilConnected(ctx, patience, 1))
}

func (s *site) untilWarned(ctx context.Context, text string) error {
	return local.Until(ctx, patience, "the advice to run "+text, func(ctx context.Context) (bool, error) {
		time.Sleep(time.Second)
		r, err := s.Federation().GetFederation(ctx, &forestallpb.GetFederationRequest{})
		return strings.Contains(fmt.Sprint(r.GetWarnings()), text), errors.Join(err, fmt.Errorf("%s reports %v", s.name, r))
	})
}

// isolatePrimary disconnects the primary's datacenter from the others, so that the clients
// would reveal a second primary.
func (w *world) isolatePrimary(ctx context.Context) error {
	if err := w.settle(ctx); err != nil {
		return err
	}
	primary, err := w.active(ctx, "ledger")
	w.isolate(w.siteOf(primary.GetNode()))
	return err
}

func restoreOne(ctx context.Context, w *world, owner *site) error {
	if err := errors.Join(owner.loseServers(), owner.restore(ctx)); err != nil {
		return err
	}
	// Operators accept every group after a restore. Only the effect on the clients is checked.
	for range 5 {
		_ = owner.cli("group accept ledger --reason restored")
		time.Sleep(time.Second)
	}
	return w.isolatePrimary(ctx)
}

func restoreAll(ctx context.Context, w *world, _ *site) error {
	if err := errors.Join(w.east.loseServers(), w.west.loseServers(), w.east.restore(ctx), w.west.restore(ctx)); err != nil {
		return err
	}
	if err := w.west.cli("federation recover --lost all --reason restored"); err != nil {
		return err
	}
	if err := w.west.untilWarned(ctx, "forestall group accept"); err != nil {
		return err
	}
	for _, group := range []string{"ledger", "shop"} {
		if err := w.west.cli("group accept " + group + " --reason restored"); err != nil {
			return err
		}
	}
	return w.isolatePrimary(ctx)
}
