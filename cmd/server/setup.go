package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/server"
)

// installation is a server that the bootstrap or join subcommand sets up.
type installation struct {
	setup.Host
	cfg     server.Config
	cluster string
	port    int
	login   setup.Files // root's contexts before bootstrap
}

func (in *installation) flags(command string) *flag.FlagSet {
	flags := in.Flags(command, "id", setup.ServerDataDir)
	flags.IntVar(&in.port, "port", setup.APIPort, "port for Raft and the API")
	flags.Func("failure-domain", "location of this server, from largest to smallest: `REGION,SITE`", func(s string) error {
		in.cfg.FailureDomain = strings.Split(s, ",")
		return nil
	})
	if command == "bootstrap" {
		flags.StringVar(&in.cluster, "cluster", "", "name of the new cluster (default: forestall and a random suffix)")
	}
	return flags
}

// install implements the bootstrap and join subcommands.
func install(ctx context.Context, command string, args []string) (err error) {
	in := &installation{Host: setup.Host{Role: "server", Out: os.Stdout}, cfg: server.DefaultConfig()}
	if err := in.Parse(ctx, in.flags(command), args); err != nil {
		return usageError{err}
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	switch {
	case in.Configured():
		err = in.load()
	case command == "bootstrap":
		err = in.create(ctx, in.bootstrap)
	default:
		err = in.create(ctx, in.join)
	}
	if err != nil {
		return err
	}
	if started, err := in.Start(ctx); !started {
		return err
	}
	fmt.Println("waiting for the cluster")
	status, err := in.awaitCluster(ctx, in.cfg.Listen)
	if err != nil {
		return fmt.Errorf("%w; check that the servers can reach each other's API and gossip ports, and see journalctl -u forestall-server", err)
	}
	fmt.Printf("server %s is a member of cluster %s (servers: %d)\n", status.GetServer(), status.GetCluster(), len(status.GetServers()))
	if command == "bootstrap" {
		fmt.Printf("to add a server, run this here:   forestall token create --role server\nand then this on the new host:    forestall-server join -servers %s -token TOKEN\n", cmp.Or(in.cfg.Advertise, in.cfg.Listen))
	}
	return nil
}

// load reads an existing configuration, and rejects the token of another cluster.
func (in *installation) load() (err error) {
	if in.cfg, err = read(in.Config); err != nil {
		return usageError{err}
	}
	in.cfg.TLSDir = cmp.Or(in.cfg.TLSDir, filepath.Join(in.cfg.DataDir, "tls"))
	ca, err := os.ReadFile(filepath.Join(in.cfg.TLSDir, "ca.crt"))
	if err != nil {
		return fmt.Errorf("%w; to set up a new server, move %s away first", err, in.Config)
	}
	if token, err := tlsx.ParseToken(in.Token); err == nil && !slices.Contains(tlsx.Fingerprints(ca), token.CAHash) {
		return fmt.Errorf("the token is for another cluster or an earlier CA; to discard this server, stop it and move %s, %s and %s away", in.Config, in.cfg.TLSDir, in.cfg.DataDir)
	}
	return nil
}

// create sets up a new server. obtain provides its certificates. The configuration file
// is written last, so its presence marks a complete setup. After a failure, it removes what it has created.
func (in *installation) create(ctx context.Context, obtain func(context.Context) error) (err error) {
	c := &in.cfg
	c.ID, c.DataDir, c.TLSDir = forestall.ServerID(in.Name), in.DataDir, filepath.Join(filepath.Dir(in.Config), "tls")
	c.Listen, c.Advertise, c.Gossip, c.Servers = in.Bind(in.port), setup.HostPort(in.Address, in.port), in.Gossip(), in.Servers
	c.GossipAdvertise = in.GossipAdvertise()
	if err := c.Check(); err != nil {
		return usageError{err}
	}
	if err := in.Prepare(c.Listen, c.Gossip); err != nil {
		return err
	}
	for _, dir := range []string{c.DataDir, c.TLSDir} {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "lost+found" }) {
			return fmt.Errorf("%s is not empty; restore %s to keep an earlier server, or move the directory away", dir, in.Config)
		}
	}
	before := setup.NoteFiles(c.DataDir, c.TLSDir, in.Config)
	defer func() {
		if err != nil {
			err = errors.Join(err, in.login.Restore(), before.Restore())
		}
	}()
	if err := errors.Join(os.MkdirAll(c.DataDir, 0o700), os.MkdirAll(c.TLSDir, 0o700)); err != nil {
		return err
	}
	chown := func() error { return nil }
	if in.SystemWide() {
		owner, err := setup.EnsureUser(ctx, setup.ServerUser, c.DataDir)
		if err != nil {
			return err
		}
		chown = func() error { return setup.Chown(owner, c.TLSDir, c.DataDir, in.Config) }
	}
	if err := obtain(ctx); err != nil {
		return err
	}
	if err := in.WriteConfig(c, "schema", "id", "data_dir", "tls_dir", "listen", "advertise", "gossip", "gossip_advertise", "join", "servers", "failure_domain"); err != nil {
		return err
	}
	return chown()
}

// join obtains the certificates and the addresses of the other servers.
func (in *installation) join(ctx context.Context) error {
	noteSeeds := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if enrolled, ok := reply.(*forestallpb.EnrollResponse); ok {
			in.cfg.Join = enrolled.GetGossip()
		}
		return err
	}
	in.cfg.JoinToken = in.Token
	if err := server.Join(ctx, in.cfg, grpc.WithChainUnaryInterceptor(noteSeeds)); err != nil {
		return err
	}
	// A server with an empty log must not vote under a member's ID (safety rule 12).
	status, err := in.awaitCluster(ctx, in.Servers...)
	if slices.ContainsFunc(status.GetServers(), func(s *forestallpb.Server) bool { return s.GetId() == in.Name }) {
		err = fmt.Errorf("the cluster already has a server %s; choose another -id, and use a new token", in.Name)
	}
	return err
}

// bootstrap creates the CA and the Raft log. It runs the server once for that, so that
// the configuration needs no bootstrap_expect: a server that loses its data must not
// start a second cluster.
func (in *installation) bootstrap(ctx context.Context) error {
	in.cluster = cmp.Or(in.cluster, setup.NewClusterName())
	if err := forestall.CheckName("-cluster", in.cluster); err != nil {
		return usageError{err}
	}
	contexts := cmp.Or(client.ContextFile(os.Getenv), setup.RootContexts)
	credentials := filepath.Join(filepath.Dir(contexts), in.cluster)
	if setup.Exists(credentials) {
		return fmt.Errorf("%s holds credentials for another cluster of this name; move it away, or choose another -cluster", credentials)
	}
	in.login = setup.NoteFiles(contexts, credentials)
	if err := in.createTrust(); err != nil {
		return err
	}
	first := in.cfg
	first.BootstrapExpect = 1
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error, 1)
	go func() {
		defer stop()
		stopped <- server.Run(running, first, slog.New(slog.DiscardHandler), server.Parts{})
	}()
	_, err := in.awaitCluster(running, in.cfg.Listen)
	stop()
	if err = cmp.Or(<-stopped, err); err == nil {
		err = in.saveAdmin(contexts)
	}
	if err != nil {
		return err
	}
	fmt.Printf("created cluster %s; the admin credentials are in %s\n", in.cluster, filepath.Dir(contexts))
	return nil
}

func (in *installation) createTrust() (err error) {
	all := in.cfg.TLSDir + ".new"
	if err := server.InitTrust(all, in.cluster, []string{in.Name}); err != nil {
		return err
	}
	if err = os.Remove(in.cfg.TLSDir); err == nil {
		err = os.Rename(filepath.Join(all, in.Name), in.cfg.TLSDir)
	}
	return errors.Join(err, os.RemoveAll(all))
}

// logInAsAdmin gives the user of a configured server's host a login, as after a restore on a new host.
func logInAsAdmin(config string) error {
	in := &installation{Host: setup.Host{Config: config}}
	if err := in.load(); err != nil {
		return err
	}
	keys, err := tlsx.Load(in.cfg.TLSDir, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	in.cluster, in.cfg.Advertise = keys.Identity().Cluster, cmp.Or(in.cfg.Advertise, in.cfg.Listen)
	contexts := cmp.Or(client.ContextFile(os.Getenv), setup.RootContexts)
	if credentials := filepath.Join(filepath.Dir(contexts), in.cluster); setup.Exists(credentials) {
		return fmt.Errorf("%s already holds a login for a cluster of this name; move it away first", credentials)
	}
	if err := in.saveAdmin(contexts); err != nil {
		return err
	}
	fmt.Printf("logged in to cluster %s as the admin; the credentials are in %s\n", in.cluster, filepath.Dir(contexts))
	return nil
}

// saveAdmin makes the cluster's admin the CLI's current context.
func (in *installation) saveAdmin(path string) error {
	var file client.Contexts
	if setup.Exists(path) {
		if err := conf.ReadFile(path, &file); err != nil {
			return err
		}
	}
	if err := server.IssueAdmin(in.cfg, filepath.Join(filepath.Dir(path), in.cluster)); err != nil {
		return err
	}
	if file.Contexts == nil {
		file.Contexts = map[string]client.Context{}
	}
	file.Current, file.Contexts[in.cluster] = in.cluster, client.Context{
		Addresses: []string{in.cfg.Advertise}, CACert: in.cluster + "/ca.crt", Cert: in.cluster + "/node.crt", Key: in.cluster + "/node.key",
	}
	data, err := conf.Marshal(file)
	if err != nil {
		return err
	}
	return durable.WriteFile(path, data, 0o600)
}

// awaitCluster waits until one of servers has a leader and the cluster's state.
func (in *installation) awaitCluster(ctx context.Context, servers ...string) (_ *forestallpb.GetStatusResponse, err error) {
	identity, err := tlsx.Load(in.cfg.TLSDir, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	api, err := client.Dial(client.Config{Addresses: servers, TLS: identity.ClientConfig("h2"), Attempts: 1})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, api.Close()) }()
	for poll := (backoff.Policy{Min: 200 * time.Millisecond, Max: 200 * time.Millisecond}); ; {
		status, err := api.GetStatus(ctx, &forestallpb.GetStatusRequest{Consistency: "stale"})
		if status.GetLeader() != "" && status.GetCluster() != "" {
			return status, nil
		}
		if poll.Wait(ctx, 0) != nil {
			return nil, fmt.Errorf("the server is not ready: %w", cmp.Or(err, forestall.ErrNoLeader))
		}
	}
}
