package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// nemesis does one kind of harm.
type nemesis struct {
	name string
	says string
	// lasts is for how long the harm is left alone; 0: 4 to 8 s.
	lasts time.Duration
	// disruptsAll exempts a fault from the availability check because it impairs every
	// host that could be the primary.
	disruptsAll bool
	// then is the manual operation that follows the fault; empty: chosen by the seed.
	then forestall.OperationKind
	// planned means that the strike consists of switchovers, and injects no fault.
	planned bool
	// environment means that the fault affects the whole environment of the struck host.
	environment bool
	// replication marks the faults of replicationFaults.
	replication bool
	// strike does it to a cluster in good health and tells to whom. undo ends it,
	// and is not nil unless nothing was done.
	strike strike
}

// failover is longer than a database needs to fail over: a lease, a grace, and what
// the probes and a promotion take.
const failover = 14 * time.Second

// nemeses are all there are, each server's before each database's.
func nemeses() []nemesis {
	return append([]nemesis{
		{name: "none", says: "no fault (baseline)", strike: none},

		// The process.
		{name: "leader-kill", says: "SIGKILL of the leading server", strike: leader(func(w *world, h string) (func() error, error) {
			w.Server(h).Kill()
			return nothing, nil // whoever supervises it starts it again, once the harm is over
		})},
		{name: "leader-pause", says: "the leader's host is suspended, then resumed", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Resume, w.hosts[h].Pause()
		})},
		{name: "quorum-lost", says: "SIGKILL of two of three servers", strike: leader(func(w *world, h string) (func() error, error) {
			w.Server(h).Kill()
			w.Server(w.next(h)).Kill()
			return nothing, nil
		})},
		{name: "leader-out-of-files", says: "the leader runs out of file descriptors", strike: leader(func(w *world, h string) (func() error, error) {
			return files(w.Server(h).PID())
		})},

		{name: "leader-starved", says: "the leader's host gets 1 % of a core", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Feed, w.hosts[h].Starve()
		})},
		{name: "leader-out-of-memory", says: "the leader runs out of memory and is killed", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Feed, w.hosts[h].Squeeze(w.Server(h).PID())
		})},
		{name: "leader-clock", says: "the leader is started again with a clock that is an hour ahead", strike: leader(func(w *world, h string) (func() error, error) {
			return w.ahead(w.Server(h))
		})},

		// The network.
		{name: "leader-cut-off", says: "the leader is partitioned from the cluster, but not from clients", strike: leader(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, w.others(h), lan.Link{Cut: true}), nil
		})},
		{name: "leader-mute", says: "packets from the leader to the cluster are dropped", strike: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay([]string{h}, w.others(h), lan.Link{Cut: true}), nil
		})},
		{name: "leader-deaf", says: "packets from the cluster to the leader are dropped", strike: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay(w.others(h), []string{h}, lan.Link{Cut: true}), nil
		})},
		{name: "link-cut", says: "the link between the leader and one follower is cut", strike: leader(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, []string{w.next(h)}, lan.Link{Cut: true}), nil
		})},
		{name: "loss", says: "30 % packet loss between all hosts", disruptsAll: true, strike: network(lan.Link{Loss: 0.3})},
		{name: "distance", says: "40 to 60 ms delay each way, with 2 % reordering, 2 % duplication and 1 % corruption", strike: network(lan.Link{
			Delay: 40 * time.Millisecond, Jitter: 20 * time.Millisecond, Reorder: 0.02, Duplicate: 0.02, Corrupt: 0.01,
		})},
		{name: "narrow", says: "the leader is limited to 32 kB/s to each other host", strike: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay([]string{h}, w.others(h), lan.Link{Rate: 32 << 10}), nil
		})},
		{name: "garbage", says: "random bytes are sent to every port of every server", strike: garbage},
		{name: "environment-cut-off", says: "the primary's environment is partitioned from the others, but not from clients", lasts: failover, environment: true, strike: writer(func(w *world, h string) (func() error, error) {
			inside := w.scenario.environmentOf(h)
			return w.between(inside, w.others(inside...), lan.Link{Cut: true}), nil
		})},
		{name: "environment-lost", says: "every host of the primary's environment, including a server, loses power", lasts: failover, environment: true, strike: writer(func(w *world, h string) (func() error, error) {
			inside := w.scenario.environmentOf(h)
			return w.each(inside, (*host.Host).Reboot), w.each(inside, (*host.Host).LosePower)()
		})},
		{name: "node-cut-off", says: "the primary's host is partitioned from the cluster, but not from clients and their router", lasts: failover, strike: writer(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, w.others(h, "c1"), lan.Link{Cut: true}), nil
		})},

		// The disk.
		{name: "disk-hung", says: "writes to the leader's disk hang", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Unhang, w.hosts[h].Hang()
		})},
		{name: "disk-slow", says: "each sync of the leader takes 300 ms longer", strike: leader(func(w *world, h string) (func() error, error) {
			return func() error { return w.hosts[h].Slow(0) }, w.hosts[h].Slow(300 * time.Millisecond)
		})},
		{name: "disk-full", says: "the leader's disk is full, and is freed", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Free, w.hosts[h].Fill()
		})},
		{name: "disk-broken", says: "the leader's disk returns errors until the host reboots", strike: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Reboot, w.hosts[h].Break()
		})},
		{name: "power-lost", says: "all servers lose power and unsynced data at once", strike: func(_ context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
			return "all servers", w.each(servers, (*host.Host).Reboot), w.each(servers, (*host.Host).LosePower)()
		}},

		{name: "log-damaged", says: "bits in the leader's Raft log are flipped while it is down", strike: leaderLog(damage)},
		{name: "log-torn", says: "the leader's Raft log is truncated while it is down", strike: leaderLog(func(f *os.File, size int64, dice *mathrand.Rand) error {
			return f.Truncate(size/2 + dice.Int64N(size/2))
		})},
		{name: "gossip-key", says: "the leader restarts with a wrong gossip key", strike: leader(func(w *world, h string) (func() error, error) {
			return w.strangeKey(h)
		})},

		// The nodes of the database.
		{name: "postgres-kill", says: "SIGKILL of every postmaster on the primary's host", strike: writer(func(w *world, h string) (func() error, error) {
			all, err := w.hosts[h].Processes()
			for _, p := range all {
				if strings.Contains(local.Command(p.Pid), "/bin/postgres -D") {
					err = errors.Join(err, p.Signal(syscall.SIGKILL))
				}
			}
			return nothing, err
		})},
		{name: "agent-kill", says: "SIGKILL of the primary's agent", strike: writer(func(w *world, h string) (func() error, error) {
			w.Agents[h].Kill()
			return nothing, nil
		})},
		{name: "node-clock", says: "the primary's agent restarts with a clock that is an hour ahead", strike: writer(func(w *world, h string) (func() error, error) {
			return w.ahead(w.Agents[h])
		})},
		{name: "node-lost", says: "the primary's host loses power and unsynced data", lasts: failover, strike: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Reboot, w.hosts[h].LosePower()
		})},
		{name: "node-pause", says: "the primary's host is suspended, then resumed", lasts: failover, strike: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Resume, w.hosts[h].Pause()
		})},
		{name: "node-unreachable", says: "only the servers can reach the primary's host", lasts: failover, strike: writer(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, append(w.others(append([]string{h}, servers...)...), cluster.Operator), lan.Link{Cut: true}), nil
		})},
		{name: "standby-lost", says: "the standby's host loses power", strike: standby(func(_ context.Context, h *host.Host) (func() error, error) {
			return h.Reboot, h.LosePower()
		})},
		{name: "standby-stall", says: "the standby's host freezes for 2.5 s, then an operator orders a switchover", then: forestall.Switchover, strike: standby(func(ctx context.Context, h *host.Host) (func() error, error) {
			return nothing, errors.Join(h.Pause(), sleep(ctx, 2500*time.Millisecond), h.Resume())
		})},
		{name: "node-disk-hung", says: "writes to the primary's disk hang", lasts: failover, strike: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Unhang, w.hosts[h].Hang()
		})},
	}, replicationFaults()...)
}

func nothing() error { return nil }

// none does no harm.
func none(context.Context, *world, database, *mathrand.Rand) (string, func() error, error) {
	return "nobody", nothing, nil
}

// each does the same to some hosts.
func (w *world) each(names []string, f func(*host.Host) error) func() error {
	return func() (err error) {
		for _, name := range names {
			err = errors.Join(err, f(w.hosts[name]))
		}
		return err
	}
}

// files lets a process have no more files than it has, nearly.
func files(pid int) (undo func() error, err error) {
	var before unix.Rlimit
	if err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &before); err != nil {
		return nil, err
	}
	return func() error {
		if err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, &before, nil); !errors.Is(err, unix.ESRCH) {
			return err
		}
		return nil
	}, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 10, Max: before.Max}, nil)
}

// garbage speaks nonsense to all that servers listen at.
func garbage(ctx context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
	for range 50 {
		for _, h := range servers {
			for _, at := range []struct{ network, port string }{{"tcp", "7501"}, {"tcp", "7502"}, {"udp", "7502"}} {
				c, err := w.hosts[cluster.Operator].Dial(ctx, at.network, net.JoinHostPort(w.hosts[h].Address(), at.port))
				if err != nil {
					continue // refused: just as well
				}
				noise := make([]byte, 1400)
				rand.Read(noise)      //nolint:errcheck // never fails
				_, _ = c.Write(noise) // it may be hung up on
				c.Close()             //nolint:errcheck // as above
			}
		}
	}
	return "all servers", nothing, nil
}

type strike = func(context.Context, *world, database, *mathrand.Rand) (string, func() error, error)

// leader strikes the host whose server leads.
func leader(f func(w *world, host string) (undo func() error, err error)) strike {
	return func(ctx context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
		h, err := w.leader(ctx)
		if err != nil {
			return "", nil, err
		}
		undo, err := f(w, h)
		return h, undo, err
	}
}

// leader is the host whose server leads. One that succeeded another there is called
// s1.2 (docs/adr/0145).
func (w *world) leader(ctx context.Context) (string, error) {
	id, err := w.Leader(ctx, "")
	h, _, _ := strings.Cut(id, ".")
	return h, err
}

// next is another server's host.
func (w *world) next(host string) string {
	return servers[(slices.Index(servers, host)+1)%len(servers)]
}

// leaderLog kills the leading server and does harm to the file of its log.
func leaderLog(harm func(f *os.File, size int64, dice *mathrand.Rand) error) strike {
	return func(ctx context.Context, w *world, _ database, dice *mathrand.Rand) (string, func() error, error) {
		h, err := w.leader(ctx)
		if err != nil {
			return "", nil, err
		}
		w.Server(h).Kill()
		logs, err := filepath.Glob(w.hosts[h].Path("raft", "raft.db"))
		later, err2 := filepath.Glob(w.hosts[h].Path("*", "raft", "raft.db")) // of successors: the last counts
		if err := errors.Join(err, err2); err != nil {
			return h, nil, err
		}
		logs = append(logs, later...)
		f, err := os.OpenFile(logs[len(logs)-1], os.O_RDWR, 0)
		if err != nil {
			return h, nil, err
		}
		defer f.Close() //nolint:errcheck // synced
		size, err := f.Seek(0, io.SeekEnd)
		if err == nil {
			err = harm(f, size, dice)
		}
		return h, nothing, errors.Join(err, f.Sync())
	}
}

// damage turns some bits.
func damage(f *os.File, size int64, dice *mathrand.Rand) error {
	for range 16 {
		at, b := dice.Int64N(size), []byte{0}
		if _, err := f.ReadAt(b, at); err != nil {
			return err
		}
		b[0] ^= 1 << dice.IntN(8)
		if _, err := f.WriteAt(b, at); err != nil {
			return err
		}
	}
	return nil
}

// ahead starts a program again as the build of it whose clock is an hour ahead.
func (w *world) ahead(p *local.Process) (undo func() error, err error) {
	i := slices.IndexFunc(p.Args, func(word string) bool { return filepath.Dir(word) == w.Bin })
	right := p.Args[i]
	again := func(program string) error {
		p.Kill()
		p.Args[i] = program
		return p.Start()
	}
	return func() error { return again(right) }, again(filepath.Join(w.Bin, "ahead", filepath.Base(right)))
}

// strangeKey has a server speak gossip that nobody understands.
func (w *world) strangeKey(h string) (undo func() error, err error) {
	file := filepath.Join(w.Dir, "trust", h, "gossip.key")
	before, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	again := func(key []byte) error {
		w.Server(h).Kill()
		return errors.Join(os.WriteFile(file, key, 0o600), w.Server(h).Start())
	}
	other := make([]byte, len(before))
	rand.Read(other) //nolint:errcheck // never fails
	return func() error { return again(before) }, again(other)
}

// writer strikes the host on which the database writes.
func writer(f func(w *world, host string) (undo func() error, err error)) strike {
	return func(ctx context.Context, w *world, db database, _ *mathrand.Rand) (string, func() error, error) {
		r, _, err := w.copiesOf(ctx, db)
		if err != nil {
			return "", nil, err
		}
		undo, err := f(w, r.GetNode())
		return r.GetNode(), undo, err
	}
}

// standby injects a fault on the host of one of the database's synchronous standbys.
func standby(f func(context.Context, *host.Host) (undo func() error, err error)) strike {
	return func(ctx context.Context, w *world, db database, dice *mathrand.Rand) (string, func() error, error) {
		_, standbys, err := w.copiesOf(ctx, db)
		if err != nil {
			return "", nil, err
		}
		node := standbys[dice.IntN(len(standbys))].GetNode()
		undo, err := f(ctx, w.hosts[node])
		return node, undo, err
	}
}

// network does the same to all that the cluster's hosts send each other.
func network(l lan.Link) strike {
	return func(_ context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
		return "all", w.oneWay(w.others(), w.others(), l), nil
	}
}

// oneWay decides what befalls all frames from some hosts to others, until undone.
func (w *world) oneWay(from, to []string, l lan.Link) (undo func() error) {
	set := func(l lan.Link) {
		for _, a := range from {
			for _, b := range to {
				w.lan.Set(w.hosts[a].Port, w.hosts[b].Port, l)
			}
		}
	}
	set(l)
	return func() error { set(lan.Link{}); return nil }
}

func (w *world) between(a, b []string, l lan.Link) (undo func() error) {
	there, back := w.oneWay(a, b, l), w.oneWay(b, a, l)
	return func() error { return errors.Join(there(), back()) }
}

// choose is the nemeses of those names; all for none.
func choose(names []string) (chosen []nemesis, err error) {
	all := nemeses()
	if len(names) == 0 {
		return all, nil
	}
	for _, name := range names {
		i := slices.IndexFunc(all, func(n nemesis) bool { return n.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown nemesis %q; -h lists them", name)
		}
		chosen = append(chosen, all[i])
	}
	return chosen, nil
}

// shuffled returns one pass over the chosen faults in random order. The replication faults
// come first, because a cluster's time may end before the pass does.
func shuffled(chosen []nemesis, dice *mathrand.Rand) []nemesis {
	var first, rest []nemesis
	for _, i := range dice.Perm(len(chosen)) {
		if n := chosen[i]; n.replication {
			first = append(first, n)
		} else {
			rest = append(rest, n)
		}
	}
	return append(first, rest...)
}

// target returns the database that a fault is aimed at. Databases that share its hosts are
// affected too.
func (n nemesis) target(all []database, dice *mathrand.Rand) database {
	db := all[dice.IntN(len(all))]
	for _, other := range all {
		if n.replication && other.copies > db.copies {
			db = other
		}
	}
	return db
}
