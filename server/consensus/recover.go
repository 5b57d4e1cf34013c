package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Members returns the latest member list stored by a stopped server, ordered by ID.
func Members(cfg Config) (out []Server, err error) {
	err = offline(cfg, func(_ *machine, c *raft.Config, logs *logStore, votes *voteStore, snaps raft.SnapshotStore) error {
		_, trans := raft.NewInmemTransport("")
		list, err := raft.GetConfiguration(c, newMachine(nil, func(error) {}), logs, votes, snaps, trans)
		for _, s := range list.Servers {
			out = append(out, Server{ID: forestall.ServerID(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter, Contact: -1})
		}
		return err
	})
	slices.SortFunc(out, func(a, b Server) int { return cmp.Compare(a.ID, b.ID) })
	return out, err
}

// Recover makes a stopped server the only member of its cluster, at address. Use it
// only when a majority is permanently lost: if those servers returned, they would form
// a separate cluster. All entries in the log are treated as committed, and take
// transforms the resulting state.
func Recover(cfg Config, address string, take func(fsm.State) fsm.State) error {
	return offline(cfg, func(m *machine, c *raft.Config, logs *logStore, votes *voteStore, snaps raft.SnapshotStore) error {
		_, trans := raft.NewInmemTransport("")
		alone := raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(cfg.ID), Address: raft.ServerAddress(address), Suffrage: raft.Voter}}}
		return raft.RecoverCluster(c, transformedMachine{m, take}, logs, votes, snaps, trans, alone)
	})
}

// transformedMachine is a raft.FSM that passes the state through the function take before it
// writes a snapshot.
type transformedMachine struct {
	*machine
	take func(fsm.State) fsm.State
}

func (t transformedMachine) Snapshot() (raft.FSMSnapshot, error) {
	s, err := t.machine.Snapshot()
	if err != nil {
		return nil, err
	}
	return snapshot{t.take(s.(snapshot).state), true}, nil
}

// offline opens and verifies the stores of a stopped server, and calls f with them.
func offline(cfg Config, f func(*machine, *raft.Config, *logStore, *voteStore, raft.SnapshotStore) error) error {
	metrics, err := newMetrics(nil)
	if err != nil {
		return err
	}
	var damaged error
	fail := func(err error) { damaged = errors.Join(damaged, err) }
	logs := &logStore{file: cfg.file(), watchdog: newWatchdog(closeTimeout, func(time.Duration) bool { return false }, func() {}), metrics: metrics, fail: fail, log: cfg.Log}
	stores, votes, err := readDisk(cfg, logs)
	if err == nil {
		c := raft.DefaultConfig()
		c.LocalID, c.Logger, c.NoLegacyTelemetry = raft.ServerID(cfg.ID), newLogger(cfg.Log), true
		err = f(newMachine(nil, fail), c, logs, votes, stores.Snapshots)
	}
	if stores != nil {
		err = errors.Join(err, stores.close())
	}
	if err = errors.Join(damaged, err); err != nil {
		return fmt.Errorf("read the stored state of server %s: %w", cfg.ID, err)
	}
	return nil
}
