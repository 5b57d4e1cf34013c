// Package federation manages groups that span datacenters. They live in the federation
// log, a second Raft group with voters at every site. A second replica in each server runs
// it with the same state machine, planner and lease clock (docs/adr/0309).
package federation

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/relay"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/replica"
)

// Config holds what a server contributes to a federation.
type Config struct {
	// Name is that of this datacenter.
	Name    string
	DataDir string
	// Address is where other servers reach this one.
	Address string
	// Witness is true for a server that only breaks ties. It joins with JoinToken and Servers.
	Witness   bool
	JoinToken string
	Servers   []string

	Identity interface {
		Certificate() *tls.Certificate
		TrustBundle() (string, error)
	}
	// CA returns the trust bundle for new hosts.
	CA     func() []byte
	Tokens rpc.TokenIssuer
	// Audit records the events of the federation log.
	Audit func([]forestall.Event)
	// Dial connects to other datacenters. The default is TCP.
	Dial peers.DialFunc
	// Raft lets tests change the configuration of the federation log. It may be nil.
	Raft func(*consensus.Config)
}

// Participant is a server's part in a federation. It is idle until the cluster joins one.
type Participant struct {
	cfg     Config
	local   *replica.Replica           // the datacenter's own log
	log     atomic.Pointer[logReplica] // the federation log; nil if it is not open
	network *wan.Network
	relay   relay.Relay
	epochs  epochCache
	reports localReports

	inventories inventories
	continuity  continuity

	localChanged, logChanged chan struct{}
	changing                 chan struct{} // held while the leader joins, leaves or transfers groups
}

// New returns the participant of the server whose own log is local.
func New(local *replica.Replica, cfg Config) *Participant {
	f := &Participant{
		cfg: cfg, local: local,
		localChanged: make(chan struct{}, 1), logChanged: make(chan struct{}, 1), changing: make(chan struct{}, 1),
	}
	f.relay.Config = relay.Config{
		Local: func() fsm.State { return local.Raft.State() }, Log: f.State, SendTo: local.Agents.SendTo, Observer: observer{f}, Logger: local.Log,
	}
	f.network = &wan.Network{Certificate: cfg.Identity.Certificate, Bundle: f.bundle, Dial: cfg.Dial}
	if cfg.Dial == nil {
		f.network.Dial = new(net.Dialer).DialContext
	}
	return f
}

// Network returns the part of the server's port that other datacenters use.
func (f *Participant) Network() *wan.Network { return f.network }

// Relay returns the relay for this datacenter's agents.
func (f *Participant) Relay() *relay.Relay { return &f.relay }

// LocalChanged must be called after each entry of the datacenter's own log.
func (f *Participant) LocalChanged() { notify(f.localChanged) }

// Tags of the WAN gossip pool.
const (
	tagMember     = "member" // wan.Member
	tagGeneration = "generation"
	tagSeed       = "seed"
)

// record returns this datacenter's federation record.
func (f *Participant) record() fsm.Federation { return f.local.Raft.State().Federation() }

// State returns this server's copy of the federation log, which may be stale or empty.
func (f *Participant) State() fsm.State {
	if log := f.log.Load(); log != nil {
		return log.Raft.State()
	}
	return fsm.New()
}

func (f *Participant) bundle(datacenter string) string {
	d := f.record().Datacenter(datacenter)
	if d == nil {
		return ""
	}
	if datacenter == f.cfg.Name {
		if own, err := f.cfg.Identity.TrustBundle(); err == nil {
			return own
		}
	}
	return d.CA
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// exclusively runs change while no other change of membership or transfer is running.
func (f *Participant) exclusively(ctx context.Context, change func() error) error {
	select {
	case f.changing <- struct{}{}:
		defer func() { <-f.changing }()
		return change()
	case <-ctx.Done():
		return fmt.Errorf("another change of the federation is running: %w", forestall.ErrBusy)
	}
}

// Run keeps the federation log open while the cluster is a member. A failure of that log never
// stops the server, because local groups do not depend on it.
func (f *Participant) Run(ctx context.Context, api *grpc.Server) {
	defer f.network.Close()
	for ctx.Err() == nil {
		record := f.record()
		session, end := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() {
			for err := f.takePart(session, record, api); err != nil && session.Err() == nil; err = f.takePart(session, record, api) {
				f.local.Log.Error("the federation log failed on this server; local groups are not affected", "err", err)
				backoff.Sleep(session, 5*time.Second)
			}
		})
		// While the local log is being replayed, the record may be older than the files.
		stored, _ := f.readMembership()
		for now := record; ctx.Err() == nil && generationOf(now) == generationOf(record) && (record.Index >= stored.Index || now.Index < stored.Index); now = f.record() {
			select {
			case <-ctx.Done():
			case <-f.localChanged:
			}
		}
		end()
		running.Wait()
	}
}

func generationOf(r fsm.Federation) string {
	return fmt.Sprintf("%s %d %s", r.ID, r.Generation, r.Seed)
}

// takePart serves one generation of the federation log until ctx ends.
func (f *Participant) takePart(ctx context.Context, record fsm.Federation, api *grpc.Server) (err error) {
	self, member, err := f.prepare(record)
	if err != nil || !member || ctx.Err() != nil {
		return err
	}
	defer func() {
		if errors.Is(err, consensus.ErrPossiblyCorrupt) {
			err = errors.Join(err, f.setAside())
		}
	}()
	key := sha256.Sum256([]byte(record.ID)) // memberlist requires a key; TLS protects the pool
	pool, err := gossip.Open(gossip.Config{
		Name: self.Datacenter + "." + self.Server, Cluster: sites.LogName, Bind: self.Address, Advertise: self.Address, Key: key[:],
		Tags: map[string]string{tagMember: self.String(), tagGeneration: fmt.Sprint(record.Generation), tagSeed: record.Seed},
		Log:  f.local.Log.With("log", sites.LogName), Transport: f.network.Gossip(), Snapshot: f.path(""),
	})
	if err != nil {
		return err
	}
	log, err := f.openLog(record, self, pool)
	if err != nil {
		return errors.Join(err, pool.Close())
	}
	f.log.Store(log)
	defer f.log.Store(nil)

	link := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 10 * time.Second}))
	forestallpb.RegisterFederationLinkServer(link, federationLink{log: log})
	logAPI := log.crossSiteAPI()
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	defer link.Stop()
	defer logAPI.Stop()
	for protocol, server := range map[string]*grpc.Server{wan.API: api, wan.Log: logAPI, wan.Link: link} {
		l := f.network.Listen(protocol)
		defer l.Close()
		running.Go(func() { _ = server.Serve(l) }) // returns when l is closed
	}
	running.Go(func() { _ = pool.Run(ctx) })
	running.Go(func() { f.joinPool(ctx, pool) })
	running.Go(func() { f.confirmCopy(ctx) })
	return log.Raft.Run(ctx, log.leadFederation)
}

// joinPool contacts the members' servers that the WAN pool does not list as alive.
func (f *Participant) joinPool(ctx context.Context, pool *gossip.Gossip) {
	for turn := 0; backoff.Sleep(ctx, 500*time.Millisecond); turn++ {
		missing := f.local.Addresses() // the record is outdated if these servers have moved
		for _, d := range f.record().Datacenters {
			if d.Name != f.cfg.Name {
				missing = append(missing, d.Servers...)
			}
		}
		for _, m := range f.alive() {
			missing = slices.DeleteFunc(missing, func(address string) bool { return address == m.Address })
		}
		if len(missing) > 0 {
			_, _ = pool.Join([]string{missing[turn%len(missing)]}) // the status shows unreachable datacenters
		}
	}
}

// pool returns the live members of the WAN pool that belong to the federation.
func (f *Participant) pool() []gossip.Member {
	log, record := f.log.Load(), f.record()
	if log == nil {
		return nil
	}
	return slices.DeleteFunc(log.pool.Members(), func(m gossip.Member) bool {
		return m.Status != gossip.Alive || record.Datacenter(wan.ParseMember(m.Tags[tagMember]).Datacenter) == nil
	})
}

func (f *Participant) alive() (all []wan.Member) {
	for _, m := range f.pool() {
		all = append(all, wan.ParseMember(m.Tags[tagMember]))
	}
	return all
}

func (f *Participant) reachable(datacenter string) bool {
	return datacenter == f.cfg.Name || slices.ContainsFunc(f.alive(), func(m wan.Member) bool { return m.Datacenter == datacenter })
}

// leader returns the leader of the federation log, or the zero value.
func (f *Participant) leader() wan.Member {
	var address string
	if log := f.log.Load(); log != nil {
		_, address = log.Raft.Leader()
	}
	return wan.ParseMember(address)
}

var errNoFederationLeader = fmt.Errorf("%w: no leader of the federation log is reachable; see forestall federation status", forestall.ErrUnavailable)

// toLeader returns a connection to the leader of the federation log.
func (f *Participant) toLeader(protocol string) (*grpc.ClientConn, error) {
	m := f.leader()
	if m.Address == "" {
		return nil, errNoFederationLeader
	}
	return f.network.Client(protocol, m.Datacenter, m.Address)
}
