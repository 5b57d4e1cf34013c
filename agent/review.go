package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/routing"
)

// meetWithin is how long hosts wait for each other to listen, and for a handshake.
const meetWithin = 2 * time.Second

// clientWatcher is a router that sees whether its clients use TLS.
type clientWatcher interface {
	Unencrypted() map[forestall.GroupID]routing.Unencrypted
}

// review reports what depends on the defaults of earlier releases.
func (a *Agent) review(ctx context.Context, r discovered.Review) (*discovered.Reviewed, error) {
	defaults := a.cfg.Defaults
	if r.Enforce && defaults != nil {
		if err := defaults.enforce(); err != nil {
			return nil, err
		}
		a.log.Info("no group depends on the former defaults of workload_user and the allow lists, so the current ones now apply")
	}
	out := &discovered.Reviewed{FormerDefaults: defaults != nil && !defaults.Enforced(), Unencrypted: map[forestall.GroupID]discovered.Sighting{}}
	routers := []routing.Sink{a.reads.Router()}
	for _, router := range a.router {
		routers = append(routers, router)
	}
	for _, router := range routers {
		if w, ok := router.(clientWatcher); ok {
			for group, u := range w.Unencrypted() {
				if old, seen := out.Unencrypted[group]; !seen || time.Since(u.At) < old.Ago.D() {
					out.Unencrypted[group] = discovered.Sighting{Client: u.Client, Ago: forestall.Duration(time.Since(u.At))}
				}
			}
		}
	}
	if err := a.firstObstacle(ctx, r); err != nil {
		out.Obstacle = err.Error()
	}
	return out, nil
}

func (a *Agent) firstObstacle(ctx context.Context, r discovered.Review) error {
	for i, spec := range slices.Concat(r.Hosted, r.Watched) {
		if err := a.cfg.allowPolicy().Dependency(a.cfg.safePolicy(), spec, i < len(r.Hosted)); err != nil {
			return fmt.Errorf("group %s: %w", spec.ID, err)
		}
	}
	for _, address := range r.Verify {
		if err := a.verifyIssued(ctx, address); err != nil {
			return fmt.Errorf("no verified TLS to %s: %w", address, err)
		}
	}
	return a.meet(ctx, r.Meet)
}

func (a *Agent) verifyIssued(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, meetWithin)
	defer cancel()
	bundle, err := os.ReadFile(tlsx.WorkloadIn(a.dir.Root()).CAFile())
	if err != nil {
		return err
	}
	conn, err := netallow.Dial(ctx, net.Dialer{}, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // nothing was sent
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.ServerName, _, _ = net.SplitHostPort(address)
	config.RootCAs.AppendCertsFromPEM(bundle)
	return tls.Client(conn, config).HandshakeContext(ctx)
}

// meet shows that no firewall is between the hosts at ports that are not in use yet.
func (a *Agent) meet(ctx context.Context, addresses []string) error {
	if len(addresses) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, meetWithin)
	defer cancel()
	for _, as := range a.assignments.Current().Own() {
		if address := forestall.RedisTLSAddress(as.Resource.Address); slices.Contains(addresses, address) {
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
			if err != nil {
				return err
			}
			defer l.Close() //nolint:errcheck // it has accepted nothing
		}
	}
	for _, address := range addresses {
		conn, err := netallow.Dial(ctx, net.Dialer{}, "tcp", address)
		for err != nil && backoff.Sleep(ctx, meetWithin/20) {
			conn, err = netallow.Dial(ctx, net.Dialer{}, "tcp", address)
		}
		if err != nil {
			return fmt.Errorf("%s is not reachable; open that port between the nodes: %w", address, err)
		}
		_ = conn.Close()
	}
	<-ctx.Done() // the others may not have connected yet
	return nil
}
