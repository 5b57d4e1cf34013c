package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/trust"
)

// A server whose log or vote may be corrupt never votes again under its ID (safety rule 12).
// It removes that ID from the cluster, creates a token, and joins under a new ID with the same
// configuration file (docs/adr/0145). The successor of s1 is s1.2, which keeps its files in
// DATA_DIR/s1.2. The next one is s1.3.

// current returns the configuration under the newest ID with which this server has rejoined
// the cluster, or c if it never has.
func (c Config) current() Config {
	if n := c.generation(); n > 1 {
		return c.successor(n)
	}
	return c
}

// generation returns the numeric suffix of the newest ID with which this server has rejoined,
// or 1. An ID counts once it has a certificate, which Join writes last.
func (c Config) generation() int {
	newest := 1
	entries, _ := os.ReadDir(c.DataDir) // the directory is missing before the first start
	for _, e := range entries {
		after, _ := strings.CutPrefix(e.Name(), string(c.ID)+".")
		if n, err := strconv.Atoi(after); err == nil && tlsx.HasIdentity(c.successor(n).tlsDir()) {
			newest = max(newest, n)
		}
	}
	return newest
}

func (c Config) successor(n int) Config {
	c.ID = forestall.ServerID(fmt.Sprintf("%s.%d", c.ID, n))
	c.DataDir, c.TLSDir = filepath.Join(c.DataDir, string(c.ID)), ""
	if c.BootstrapExpect == 1 { // several servers bootstrap only if none has any state, as for a restore
		c.BootstrapExpect = 0
	}
	return c
}

// linkSuccessors links the key directories that successors have in tls_dir into the data directory.
// A server with a separate tls_dir keeps its newest identity that way when it loses its data.
func (c Config) linkSuccessors() error {
	if c.TLSDir == "" {
		return nil
	}
	entries, _ := os.ReadDir(c.TLSDir) // opening the server reports a missing directory
	for _, e := range entries {
		after, _ := strings.CutPrefix(e.Name(), string(c.ID)+".")
		n, err := strconv.Atoi(after)
		if err != nil || !e.IsDir() {
			continue
		}
		keys, err := filepath.Abs(filepath.Join(c.TLSDir, e.Name()))
		if next := c.successor(n); cmp.Or(err, os.MkdirAll(next.DataDir, 0o700)) == nil {
			err = os.Symlink(keys, next.tlsDir())
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("data_dir: %w", err)
		}
	}
	return nil
}

// rejoinRetry is the back-off between attempts to rejoin.
var rejoinRetry = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// rejoiner is a server that runs only gossip while it rejoins under a new ID, to find the
// other servers.
type rejoiner struct {
	id     forestall.ServerID
	keys   *trust.Keys
	gossip *gossip.Gossip
}

// rejoin joins the cluster under a new server ID. cfg is the configuration as written, and now
// is that of the stopped server to replace. It retries until the other servers have a leader
// and admit the new ID. It also returns nil when ctx ends.
func rejoin(ctx context.Context, cfg, now Config, log *slog.Logger, parts Parts, damage error) error {
	keys, err := trust.Load(now.tlsDir(), now.ID, log)
	if err != nil {
		return errors.Join(damage, err)
	}
	s := &rejoiner{id: now.ID, keys: keys}
	if len(cfg.Join)+len(cfg.Servers) == 0 {
		return fmt.Errorf("%w; cannot rejoin under a new ID because the configuration lists no other server; see docs/guides/operations.md", damage)
	}
	lock, err := ownDataDir(now.DataDir, now.ID, s.keys.Cluster())
	if err != nil {
		return err
	}
	defer lock.Close()
	gc := gossip.Config{
		// The server's own name would make the others count it as alive.
		Name: "doubt." + string(now.ID), Cluster: s.keys.Cluster(), Bind: cfg.Gossip, Advertise: cfg.GossipAdvertise, Host: cfg.advertise(), Key: s.keys.GossipKey(),
		Join: cfg.Join, Log: log,
	}
	if parts.Gossip != nil {
		parts.Gossip(&gc)
	}
	if s.gossip, err = gossip.Open(gc); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() { done <- s.gossip.Run(ctx) }()
	defer func() { stop(); <-done }()
	for try := 0; ; try++ {
		next, err := s.replace(ctx, cfg, parts, damage)
		if err == nil {
			_ = s.gossip.Leave() // if this fails, gossip marks the member as failed
			log.Warn("rejoining as a new server, which becomes a voter once it has caught up", "node", next.ID, "reason", fmt.Sprintf("the data of %s in %s is no longer used", now.ID, now.DataDir))
			return nil
		}
		if try%10 == 3 { // after a few seconds, then every 5 minutes
			log.Error("waiting to rejoin under a new ID; if the other servers have lost quorum, see docs/guides/operations.md", "node", now.ID, "err", err)
		}
		if rejoinRetry.Wait(ctx, try) != nil {
			return nil
		}
	}
}

// replace removes this server from the cluster, which frees its address, and joins as its
// successor. The leader refuses the removal if too few servers would remain.
func (s *rejoiner) replace(ctx context.Context, cfg Config, parts Parts, damage error) (next Config, err error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	servers := slices.Clone(cfg.Servers)
	for _, m := range membership.AliveServers(s.gossip) {
		servers = append(servers, m.Address)
	}
	servers = slices.DeleteFunc(servers, func(a string) bool { return a == cfg.advertise() })
	if len(servers) == 0 {
		return next, errors.New("no other server is known yet")
	}
	options := []grpc.DialOption{grpc.WithNoProxy()}
	if parts.Dial != nil {
		options = append(options, grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) { return parts.Dial(ctx, "tcp", a) }))
	}
	api, err := client.Dial(client.Config{Addresses: servers, TLS: s.keys.Identity.ClientConfig("h2"), Options: options})
	if err != nil {
		return next, err
	}
	defer func() { err = errors.Join(err, api.Close()) }()
	members, err := api.ListServers(ctx, &forestallpb.ListServersRequest{})
	if errors.Is(err, forestall.ErrPermissionDenied) {
		return next, fmt.Errorf("%s was removed from the cluster: stop it", s.id)
	}
	if err != nil {
		return next, err
	}
	member := func(id forestall.ServerID) bool {
		return slices.ContainsFunc(members.GetServers(), func(m *forestallpb.Server) bool { return m.GetId() == string(id) })
	}
	n := cfg.generation() + 1
	for member(cfg.successor(n).ID) {
		n++
	}
	next = cfg.successor(n)
	if !member(s.id) {
		if _, err := os.Stat(next.DataDir); err != nil { // this server did not remove itself before a crash
			return next, fmt.Errorf("%s was removed from the cluster: stop it", s.id)
		}
	} else {
		if err := os.MkdirAll(next.DataDir, 0o700); err != nil {
			return next, err
		}
		reason := fmt.Sprintf("replaced by %s: %.300s", next.ID, strings.Join(strings.Fields(damage.Error()), " "))
		if _, err := api.RemoveServer(ctx, &forestallpb.RemoveServerRequest{Id: string(s.id), Reason: reason}); err != nil && !errors.Is(err, forestall.ErrUnknown) {
			return next, err
		}
	}
	if cfg.TLSDir != "" && os.MkdirAll(filepath.Join(cfg.TLSDir, string(next.ID)), 0o700) == nil { // otherwise the keys stay in the data directory
		if err := cfg.linkSuccessors(); err != nil {
			return next, err
		}
	}
	token, err := api.CreateToken(ctx, &forestallpb.CreateTokenRequest{Role: tlsx.RoleServer, Ttl: durationpb.New(time.Minute)})
	if err != nil {
		return next, err
	}
	next.JoinToken, next.Servers = token.GetSecret(), servers
	return next, Join(ctx, next, options...)
}

// withSeeds fills an empty join list with the other servers in gossip's member cache.
// The server that bootstrapped a cluster has no join list, but needs one to rejoin
// under a new ID.
func (c Config) withSeeds() Config {
	if len(c.Join) > 0 {
		return c
	}
	for _, generation := range []Config{c, c.current()} {
		for _, m := range gossip.Cached(filepath.Join(generation.DataDir, "serf")) {
			if strings.HasPrefix(m.Name, peers.ServerName("")) && m.Name != peers.ServerName(generation.ID) && !slices.Contains(c.Join, m.Address) {
				c.Join = append(c.Join, m.Address)
			}
		}
	}
	return c
}
