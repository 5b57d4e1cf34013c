// Package federation manages groups that span datacenters. They live in the federation
// log, a second Raft group with voters at every site. A second replica in each server runs
// it with the same state machine, planner and lease clock (docs/adr/0309).
package federation

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/link"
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
	Cluster string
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
	Signer relay.Signer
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
	p := &Participant{
		cfg: cfg, local: local,
		localChanged: make(chan struct{}, 1), logChanged: make(chan struct{}, 1), changing: make(chan struct{}, 1),
	}
	p.relay.Config = relay.Config{
		Local: func() fsm.State { return local.Raft.State() }, Log: p.State, SendTo: local.Agents.SendTo, Observer: observer{p}, Logger: local.Log,
		Signer: cfg.Signer,
	}
	p.network = &wan.Network{Certificate: cfg.Identity.Certificate, Sites: p.trustedSites, Dial: cfg.Dial}
	if cfg.Dial == nil {
		p.network.Dial = link.DialContext
	}
	return p
}

// Network returns the part of the server's port that other datacenters use.
func (p *Participant) Network() *wan.Network { return p.network }

// Relay returns the relay for this datacenter's agents.
func (p *Participant) Relay() *relay.Relay { return &p.relay }

// LocalChanged must be called after each entry of the datacenter's own log.
func (p *Participant) LocalChanged() { notify(p.localChanged) }

// Tags of the WAN gossip pool.
const (
	tagMember     = "member" // wan.Member
	tagGeneration = "generation"
	tagSeed       = "seed"
)

// record returns this datacenter's federation record.
func (p *Participant) record() fsm.Federation { return p.local.Raft.State().Federation() }

// State returns this server's copy of the federation log, which may be stale or empty.
func (p *Participant) State() fsm.State {
	if log := p.log.Load(); log != nil {
		return log.Raft.State()
	}
	return fsm.New()
}

// name returns the name of this datacenter.
func (p *Participant) name() string { return p.nameIn(p.record()) }

func (p *Participant) nameIn(record fsm.Federation) string { return cmp.Or(record.Self, p.cfg.Cluster) }

func (p *Participant) trustedSites(cluster string) (all []wan.Site) {
	for _, d := range p.record().Datacenters {
		if cmp.Or(d.Cluster, d.Name) != cluster {
			continue
		}
		if d.Name == p.name() {
			if own, err := p.cfg.Identity.TrustBundle(); err == nil {
				d.CA = own
			}
		}
		all = append(all, wan.Site{Name: d.Name, Bundle: d.CA})
	}
	return all
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// exclusively runs change while no other change of membership or transfer is running.
func (p *Participant) exclusively(ctx context.Context, change func() error) error {
	select {
	case p.changing <- struct{}{}:
		defer func() { <-p.changing }()
		return change()
	case <-ctx.Done():
		return fmt.Errorf("another change of the federation is running: %w", forestall.ErrBusy)
	}
}

// Run keeps the federation log open while the cluster is a member. A failure of that log never
// stops the server, because local groups do not depend on it.
func (p *Participant) Run(ctx context.Context, api *grpc.Server) {
	defer p.network.Close()
	for ctx.Err() == nil {
		record := p.record()
		session, end := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() {
			for err := p.runGeneration(session, record, api); err != nil && session.Err() == nil; err = p.runGeneration(session, record, api) {
				p.local.Log.Error("the federation log failed on this server; local groups are not affected", "err", err)
				backoff.Sleep(session, 5*time.Second)
			}
		})
		// While the local log is being replayed, the record may be older than the files.
		stored, _ := p.readMembership()
		mustReopen := func(now fsm.Federation) bool {
			replayCaughtUp := record.Index < stored.Index && now.Index >= stored.Index
			return generationOf(now) != generationOf(record) || replayCaughtUp
		}
		for now := record; ctx.Err() == nil && !mustReopen(now); now = p.record() {
			select {
			case <-ctx.Done():
			case <-p.localChanged:
			}
		}
		end()
		running.Wait()
	}
}

func generationOf(r fsm.Federation) string {
	return fmt.Sprintf("%s %d %s", r.ID, r.Generation, r.Seed)
}

// runGeneration serves one generation of the federation log until ctx ends.
func (p *Participant) runGeneration(ctx context.Context, record fsm.Federation, api *grpc.Server) (err error) {
	for record.ID != "" && !p.mayTakePart() {
		if !backoff.Sleep(ctx, 250*time.Millisecond) {
			return nil
		}
	}
	self, member, err := p.prepare(record)
	if err != nil || !member || ctx.Err() != nil {
		return err
	}
	defer func() {
		if errors.Is(err, consensus.ErrPossiblyCorrupt) {
			err = errors.Join(err, p.setAside())
		}
	}()
	key := sha256.Sum256([]byte(record.ID)) // memberlist requires a key; TLS protects the pool
	pool, err := gossip.Open(gossip.Config{
		Name: self.Datacenter + "." + self.Server, Cluster: sites.LogName, Bind: self.Address, Advertise: self.Address, Key: key[:],
		Tags: map[string]string{tagMember: self.String(), tagGeneration: fmt.Sprint(record.Generation), tagSeed: record.Seed},
		Log:  p.local.Log.With("log", sites.LogName), Transport: p.network.Gossip(), Snapshot: p.path(""),
	})
	if err != nil {
		return err
	}
	log, err := p.openLog(record, self, pool)
	if err != nil {
		return errors.Join(err, pool.Close())
	}
	p.log.Store(log)
	defer p.log.Store(nil)

	linkAPI := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 10 * time.Second}))
	forestallpb.RegisterFederationLinkServer(linkAPI, linkService{log: log})
	logAPI := log.newAPIServer()
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	defer linkAPI.Stop()
	defer logAPI.Stop()
	for protocol, server := range map[string]*grpc.Server{wan.API: api, wan.Log: logAPI, wan.Link: linkAPI} {
		l := p.network.Listen(protocol)
		defer l.Close()
		running.Go(func() { _ = server.Serve(l) }) // returns when l is closed
	}
	running.Go(func() { _ = pool.Run(ctx) })
	running.Go(func() { p.joinPool(ctx, pool) })
	running.Go(func() { p.confirmCopy(ctx) })
	return log.Raft.Run(ctx, log.lead)
}

// joinPool contacts the members' servers that the WAN pool does not list as alive.
func (p *Participant) joinPool(ctx context.Context, pool *gossip.Gossip) {
	for turn := 0; backoff.Sleep(ctx, 500*time.Millisecond); turn++ {
		missing := p.local.Addresses() // the record is outdated if these servers have moved
		for _, d := range p.record().Datacenters {
			if d.Name != p.name() {
				missing = append(missing, d.Servers...)
			}
		}
		for _, m := range p.alive() {
			missing = slices.DeleteFunc(missing, func(address string) bool { return address == m.Address })
		}
		if len(missing) > 0 {
			_, _ = pool.Join([]string{missing[turn%len(missing)]}) // the status shows unreachable datacenters
		}
	}
}

// pool returns the live members of the WAN pool that belong to the federation.
func (p *Participant) pool() []gossip.Member {
	log, record := p.log.Load(), p.record()
	if log == nil {
		return nil
	}
	return slices.DeleteFunc(log.pool.Members(), func(m gossip.Member) bool {
		return m.Status != gossip.Alive || !p.belongs(record, log, wan.ParseMember(m.Tags[tagMember]))
	})
}

func (p *Participant) alive() (all []wan.Member) {
	for _, m := range p.pool() {
		all = append(all, wan.ParseMember(m.Tags[tagMember]))
	}
	return all
}

func (p *Participant) reachable(datacenter string) bool {
	return datacenter == p.name() || slices.ContainsFunc(p.alive(), func(m wan.Member) bool { return m.Datacenter == datacenter })
}

// leader returns the leader of the federation log, or the zero value.
func (p *Participant) leader() wan.Member {
	var address string
	if log := p.log.Load(); log != nil {
		_, address = log.Raft.Leader()
	}
	return wan.ParseMember(address)
}

var errNoLeader = fmt.Errorf("%w: no leader of the federation log is reachable; see forestall federation status", forestall.ErrUnavailable)

// toLeader returns a connection to the leader of the federation log.
func (p *Participant) toLeader(protocol string) (*grpc.ClientConn, error) {
	m := p.leader()
	if m.Address == "" {
		return nil, errNoLeader
	}
	return p.network.Client(protocol, m.Datacenter, m.Address)
}
