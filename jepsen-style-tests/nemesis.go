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

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

// nemesis is one kind of fault.
type nemesis struct {
	name        string
	description string
	// lasts is how long the fault stays in place. 0 means a random 4 to 8 s.
	lasts time.Duration
	// disruptsAll exempts a fault from the availability check because it impairs every
	// host that could be the primary.
	disruptsAll bool
	// then is the manual operation to start after the fault. If it is empty, the seed chooses
	// one.
	then forestall.OperationKind
	// switchovers is the number that the nemesis runs. Clients must then see no outage.
	switchovers int
	// environment means that the fault affects the whole environment of the target host.
	environment bool
	// first marks the faults that every cluster begins with, aimed at its database with the most copies.
	first bool
	// losesCommits means that the control plane is expected to lose acknowledged writes.
	losesCommits bool
	// needsBackups marks a fault of the WAL archive.
	needsBackups bool
	// tolerated marks the faults of toleratedFaults.
	tolerated bool
	// inject injects the fault into a healthy cluster. It returns the target's name and a
	// function that removes the fault, which is nil only if nothing was injected.
	inject injector
	// setUp, if set, starts a group for the round with the given number. That group replaces inject.
	setUp func(ctx context.Context, w *world, number int) (temporaryGroup, error)
}

// failover exceeds the time that a database failover takes: the tolerance, the rest of the
// lease and the promotion.
const failover = defaultTolerance + 4*time.Second

// nemeses returns all faults, those of the servers before those of the databases.
func nemeses(e engine) []nemesis {
	return slices.Concat([]nemesis{
		{name: "none", description: "no fault (baseline)", inject: none},

		// Process faults.
		{name: "leader-kill", description: "SIGKILL of the leading server", inject: leader(func(w *world, h string) (func() error, error) {
			w.Server(h).Kill()
			return nothing, nil // supervise restarts the server after the fault
		})},
		{name: "leader-pause", description: "the leader's host is suspended, then resumed", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Resume, w.hosts[h].Pause()
		})},
		{name: "quorum-lost", description: "SIGKILL of two of three servers", inject: leader(func(w *world, h string) (func() error, error) {
			w.Server(h).Kill()
			w.Server(w.next(h)).Kill()
			return nothing, nil
		})},
		{name: "leader-out-of-files", description: "the leader runs out of file descriptors", inject: leader(func(w *world, h string) (func() error, error) {
			return limitFiles(w.Server(h).PID())
		})},

		{name: "leader-starved", description: "the leader's host gets 1 % of a core", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Feed, w.hosts[h].Starve()
		})},
		{name: "leader-out-of-memory", description: "the leader runs out of memory and is killed", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Feed, w.hosts[h].Squeeze(w.Server(h).PID())
		})},
		{name: "leader-clock", description: "the leader is started again with a clock that is an hour ahead", inject: leader(func(w *world, h string) (func() error, error) {
			return w.restartWithClockAhead(w.Server(h))
		})},

		// Network faults.
		{name: "leader-cut-off", description: "the leader is partitioned from the cluster, but not from clients", inject: leader(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, w.others(h), lan.Link{Cut: true}), nil
		})},
		{name: "leader-mute", description: "packets from the leader to the cluster are dropped", inject: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay([]string{h}, w.others(h), lan.Link{Cut: true}), nil
		})},
		{name: "leader-deaf", description: "packets from the cluster to the leader are dropped", inject: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay(w.others(h), []string{h}, lan.Link{Cut: true}), nil
		})},
		{name: "link-cut", description: "the link between the leader and one follower is cut", inject: leader(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, []string{w.next(h)}, lan.Link{Cut: true}), nil
		})},
		{name: "loss", description: "30 % packet loss between all hosts", disruptsAll: true, inject: network(lan.Link{Loss: 0.3})},
		{name: "distance", description: "40 to 60 ms delay each way, with 2 % reordering, 2 % duplication and 1 % corruption", inject: network(lan.Link{
			Delay: 40 * time.Millisecond, Jitter: 20 * time.Millisecond, Reorder: 0.02, Duplicate: 0.02, Corrupt: 0.01,
		})},
		{name: "narrow", description: "the leader is limited to 32 kB/s to each other host", inject: leader(func(w *world, h string) (func() error, error) {
			return w.oneWay([]string{h}, w.others(h), lan.Link{Rate: 32 << 10}), nil
		})},
		{name: "garbage", description: "random bytes are sent to every port of every server", inject: garbage},
		{name: "environment-cut-off", description: "the primary's environment is partitioned from the others, but not from clients", lasts: failover, environment: true, inject: writer(func(w *world, h string) (func() error, error) {
			inside := w.scenario.environmentOf(h)
			return w.between(inside, w.others(inside...), lan.Link{Cut: true}), nil
		})},
		{name: "environment-lost", description: "every host of the primary's environment, including a server, loses power", lasts: failover, environment: true, inject: writer(func(w *world, h string) (func() error, error) {
			inside := w.scenario.environmentOf(h)
			return w.each(inside, (*host.Host).Reboot), w.each(inside, (*host.Host).LosePower)()
		})},
		{name: "node-cut-off", description: "the primary's host is partitioned from the cluster, but not from clients and their router", lasts: failover, inject: writer(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, w.others(h, "c1"), lan.Link{Cut: true}), nil
		})},

		// Disk faults.
		{name: "disk-hung", description: "writes to the leader's disk hang", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Unhang, w.hosts[h].Hang()
		})},
		{name: "disk-slow", description: "each sync of the leader takes 300 ms longer", inject: leader(func(w *world, h string) (func() error, error) {
			return func() error { return w.hosts[h].Slow(0) }, w.hosts[h].Slow(300 * time.Millisecond)
		})},
		{name: "disk-full", description: "the leader's disk is full, and is freed", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Free, w.hosts[h].Fill()
		})},
		{name: "disk-broken", description: "the leader's disk returns errors until the host reboots", inject: leader(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Reboot, w.hosts[h].Break()
		})},
		{name: "power-lost", description: "all servers lose power and unsynced data at once", inject: func(_ context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
			return "all servers", w.each(servers, (*host.Host).Reboot), w.each(servers, (*host.Host).LosePower)()
		}},

		{name: "log-damaged", description: "bits in the leader's Raft log are flipped while it is down", inject: leaderLog(damage)},
		{name: "log-torn", description: "the leader's Raft log is truncated while it is down", inject: leaderLog(func(f *os.File, size int64, random *mathrand.Rand) error {
			return f.Truncate(size/2 + random.Int64N(size/2))
		})},
		{name: "gossip-key", description: "the leader restarts with a wrong gossip key", inject: leader(func(w *world, h string) (func() error, error) {
			return w.useWrongGossipKey(h)
		})},

		// Faults of the database nodes.
		{name: e.driver() + "-kill", description: "SIGKILL of every database server's main process on the primary's host", inject: writer(func(w *world, h string) (func() error, error) {
			return nothing, w.killDatabases(h, "")
		})},
		{name: "agent-kill", description: "SIGKILL of the primary's agent", inject: writer(func(w *world, h string) (func() error, error) {
			w.Agents[h].Kill()
			return nothing, nil
		})},
		{name: "node-clock", description: "the primary's agent restarts with a clock that is an hour ahead", inject: writer(func(w *world, h string) (func() error, error) {
			return w.restartWithClockAhead(w.Agents[h])
		})},
		{name: "node-lost", description: "the primary's host loses power and unsynced data", lasts: failover, inject: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Reboot, w.hosts[h].LosePower()
		})},
		{name: "node-pause", description: "the primary's host is suspended, then resumed", lasts: failover, inject: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Resume, w.hosts[h].Pause()
		})},
		{name: "node-unreachable", description: "only the servers can reach the primary's host", lasts: failover, inject: writer(func(w *world, h string) (func() error, error) {
			return w.between([]string{h}, append(w.others(append([]string{h}, servers...)...), localcluster.Operator), lan.Link{Cut: true}), nil
		})},
		{name: "standby-lost", description: "the standby's host loses power", inject: standby(func(_ context.Context, h *host.Host) (func() error, error) {
			return h.Reboot, h.LosePower()
		})},
		{name: "standby-stall", description: "the standby's host freezes for 2.5 s, then an operator orders a switchover", then: forestall.Switchover, inject: standby(func(ctx context.Context, h *host.Host) (func() error, error) {
			return nothing, errors.Join(h.Pause(), sleep(ctx, 2500*time.Millisecond), h.Resume())
		})},
		{name: "node-disk-hung", description: "writes to the primary's disk hang", lasts: failover, inject: writer(func(w *world, h string) (func() error, error) {
			return w.hosts[h].Unhang, w.hosts[h].Hang()
		})},
	}, replicationFaults(), dataFaults(), controlPlaneFaults(), toleratedFaults())
}

func nothing() error { return nil }

// killDatabases kills the main process of each database server on a host whose command line contains text.
func (w *world) killDatabases(host, text string) error {
	all, err := w.hosts[host].Processes()
	for _, p := range all {
		command := local.Command(p.Pid)
		if main, _ := w.engine.process(command); main && strings.Contains(command, text) {
			err = errors.Join(err, p.Signal(syscall.SIGKILL))
		}
	}
	return err
}

// none injects no fault.
func none(context.Context, *world, database, *mathrand.Rand) (string, func() error, error) {
	return "nobody", nothing, nil
}

// each returns a function that applies f to the named hosts.
func (w *world) each(names []string, f func(*host.Host) error) func() error {
	return func() (err error) {
		for _, name := range names {
			err = errors.Join(err, f(w.hosts[name]))
		}
		return err
	}
}

// limitFiles lowers a process's open file limit to 10, so that it can open almost no new file.
func limitFiles(pid int) (undo func() error, err error) {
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

// garbage sends random bytes to every port of every server.
func garbage(ctx context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
	for range 50 {
		for _, h := range servers {
			for _, at := range []struct{ network, port string }{{"tcp", "7501"}, {"tcp", "7502"}, {"udp", "7502"}} {
				c, err := w.hosts[localcluster.Operator].Dial(ctx, at.network, net.JoinHostPort(w.hosts[h].Address(), at.port))
				if err != nil {
					continue // a refused connection is acceptable
				}
				noise := make([]byte, 1400)
				rand.Read(noise)
				_, _ = c.Write(noise) // the server may close the connection
				c.Close()
			}
		}
	}
	return "all servers", nothing, nil
}

type injector = func(context.Context, *world, database, *mathrand.Rand) (string, func() error, error)

// leader injects a fault on the leader's host.
func leader(f func(w *world, host string) (undo func() error, err error)) injector {
	return func(ctx context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
		h, err := w.leader(ctx)
		if err != nil {
			return "", nil, err
		}
		undo, err := f(w, h)
		return h, undo, err
	}
}

// leader returns the leader's host. A server that has rejoined under a new ID has a name such
// as s1.2 (docs/adr/0145).
func (w *world) leader(ctx context.Context) (string, error) {
	id, err := w.Leader(ctx, "")
	h, _, _ := strings.Cut(id, ".")
	return h, err
}

// next returns the host of another server.
func (w *world) next(host string) string {
	return servers[(slices.Index(servers, host)+1)%len(servers)]
}

// leaderLog kills the leader and corrupts its Raft log file.
func leaderLog(corrupt func(f *os.File, size int64, random *mathrand.Rand) error) injector {
	return func(ctx context.Context, w *world, _ database, random *mathrand.Rand) (string, func() error, error) {
		h, err := w.leader(ctx)
		if err != nil {
			return "", nil, err
		}
		w.Server(h).Kill()
		logs, err := filepath.Glob(w.hosts[h].Path("raft", "raft.db"))
		later, err2 := filepath.Glob(w.hosts[h].Path("*", "raft", "raft.db")) // logs of later server IDs; the last one is current
		if err := errors.Join(err, err2); err != nil {
			return h, nil, err
		}
		logs = append(logs, later...)
		f, err := os.OpenFile(logs[len(logs)-1], os.O_RDWR, 0)
		if err != nil {
			return h, nil, err
		}
		defer f.Close()
		size, err := f.Seek(0, io.SeekEnd)
		if err == nil {
			err = corrupt(f, size, random)
		}
		return h, nothing, errors.Join(err, f.Sync())
	}
}

// damage flips 16 random bits.
func damage(f *os.File, size int64, random *mathrand.Rand) error {
	for range 16 {
		at, b := random.Int64N(size), []byte{0}
		if _, err := f.ReadAt(b, at); err != nil {
			return err
		}
		b[0] ^= 1 << random.IntN(8)
		if _, err := f.WriteAt(b, at); err != nil {
			return err
		}
	}
	return nil
}

// restartWithClockAhead restarts a program from the build whose clock is an hour ahead.
func (w *world) restartWithClockAhead(p *local.Process) (undo func() error, err error) {
	i := slices.IndexFunc(p.Args, func(word string) bool { return filepath.Dir(word) == w.Bin })
	right := p.Args[i]
	again := func(program string) error {
		p.Kill()
		p.Args[i] = program
		return p.Start()
	}
	return func() error { return again(right) }, again(filepath.Join(w.Bin, "ahead", filepath.Base(right)))
}

// useWrongGossipKey restarts a server with a random gossip key.
func (w *world) useWrongGossipKey(h string) (undo func() error, err error) {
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
	rand.Read(other)
	return func() error { return again(before) }, again(other)
}

// writer injects a fault on the host of the database's primary.
func writer(f func(w *world, host string) (undo func() error, err error)) injector {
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
func standby(f func(context.Context, *host.Host) (undo func() error, err error)) injector {
	return func(ctx context.Context, w *world, db database, random *mathrand.Rand) (string, func() error, error) {
		_, standbys, err := w.copiesOf(ctx, db)
		if err != nil {
			return "", nil, err
		}
		node := standbys[random.IntN(len(standbys))].GetNode()
		undo, err := f(ctx, w.hosts[node])
		return node, undo, err
	}
}

// network applies a link fault to all traffic between the cluster's hosts.
func network(l lan.Link) injector {
	return func(_ context.Context, w *world, _ database, _ *mathrand.Rand) (string, func() error, error) {
		return "all", w.oneWay(w.others(), w.others(), l), nil
	}
}

// oneWay applies a link fault to the frames from some hosts to others, until undo is called.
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

// choose returns the named nemeses, or all of them if names is empty.
func choose(e engine, names []string) (chosen []nemesis, err error) {
	all := nemeses(e)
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

// shuffled returns one pass over the chosen faults in random order. Those marked first come
// first and the tolerated ones next, because a cluster's time may end before the pass does.
func shuffled(chosen []nemesis, random *mathrand.Rand) []nemesis {
	var first, next, rest []nemesis
	for _, i := range random.Perm(len(chosen)) {
		switch n := chosen[i]; {
		case n.first:
			first = append(first, n)
		case n.tolerated:
			next = append(next, n)
		default:
			rest = append(rest, n)
		}
	}
	return slices.Concat(first, next, rest)
}

// target returns the database that a fault is aimed at. Databases that share its hosts are
// affected too.
func (n nemesis) target(all []database, random *mathrand.Rand) database {
	db := all[random.IntN(len(all))]
	for _, other := range all {
		if n.first && other.copies > db.copies || n.tolerated && other.tolerance > db.tolerance {
			db = other
		}
	}
	return db
}
