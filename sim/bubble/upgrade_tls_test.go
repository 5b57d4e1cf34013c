package bubble

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
)

// insecureDefault returns the summary of the firing alert about a subject, or "".
func insecureDefault(c *Cluster, subject string) string {
	for _, a := range c.State().Alerts() {
		if a.Name == "InsecureDefault" && a.Subject == subject && a.Ended.IsZero() {
			return a.Summary
		}
	}
	return ""
}

func TestNewDatabaseRequiresTLSAndKeepsThatWhenItsFileIsAppliedAgain(t *testing.T) {
	withPair(t, layout{}, func(z *threeZones) {
		z.spec.ID, z.spec.Listen = "orders", &forestall.ListenSpec{Address: "0.0.0.0:6432", Protocol: forestall.ProtocolPostgres}
		for range 2 {
			z.Apply(z.spec)
			if got := z.Group("orders").Spec; got.Listen.TLS != forestall.TLSTerminate || !strings.HasPrefix(strings.Join(got.Postgres.HBA, ""), "hostssl ") {
				z.t.Errorf("listen.tls is %q, and postgres.hba %q", got.Listen.TLS, got.Postgres.HBA)
			}
		}
		if time.Sleep(2 * time.Minute); insecureDefault(z.Cluster, "group orders") != "" {
			z.t.Error(insecureDefault(z.Cluster, "group orders"))
		}
	})
}

func TestUpgradeEncryptsAStoredGroup(t *testing.T) {
	withPair(t, layout{}, func(z *threeZones) {
		z.spec.Listen = &forestall.ListenSpec{Address: "0.0.0.0:6432", Protocol: forestall.ProtocolPostgres}
		z.Apply(z.spec)
		upgradeFrom(z.Cluster, 7, func(s *forestall.GroupSpec) { s.Postgres = new(*z.spec.Postgres) })
		epoch := z.Group("db").Epoch
		if z.writeFor(2 * time.Minute); z.Group("db").Spec.Postgres.TLS != "" {
			z.t.Fatal("the spec changed while a downgrade was possible")
		}
		Call(z.Cluster, z.API.RaiseFeatureVersion, &pb.RaiseFeatureVersionRequest{})
		z.writeFor(3 * time.Minute)
		g := z.Group("db")
		if g.Spec.Postgres.TLS != forestall.TLSIssued || g.Route.Listen.TLS != forestall.TLSOffer || len(g.Spec.Postgres.HBA) > 0 || g.Epoch != epoch {
			z.t.Errorf("after the raise: %+v, %+v", g.Spec.Postgres, g.Route)
		}
		if summary := insecureDefault(z.Cluster, "group db"); !strings.Contains(summary, "set postgres.hba") {
			z.t.Errorf("the alert: %q", summary)
		}
		z.spec.Postgres.HBA = []string{"host all all all scram-sha-256"}
		z.Apply(z.spec)
		z.Until(time.Minute, "the end of the alert", func() bool { return insecureDefault(z.Cluster, "group db") == "" })
	})
}

// stuckReloader cannot load its files while stuck is set.
type stuckReloader struct {
	drivers.Driver
	stuck *atomic.Bool
}

func (d stuckReloader) Reload(context.Context, drivers.Ref) ([]forestall.PendingChange, error) {
	if d.stuck.Load() {
		return nil, errors.New("the server does not respond")
	}
	return nil, nil
}

func TestCARotationWaitsUntilTheDatabasesHaveLoadedIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var stuck atomic.Bool
		c := Up(t, Config{AgentParts: func(a *Agent, p *agent.Parts) { p.Drivers["postgres"] = stuckReloader{a.Driver, &stuck} }})
		spec := database("db")
		spec.Driver, spec.Process, spec.Probes = "postgres", nil, nil
		spec.Postgres = &forestall.PostgresSpec{PasswordFile: missingFile, TLS: forestall.TLSIssued}
		id := placed(c, spec)
		primary, _ := c.State().Resource(id)
		stuck.Store(true)
		Call(c, c.API.Security.RotateKeys, &pb.RotateKeysRequest{Ca: true})
		time.Sleep(time.Minute)
		if s := securityStatus(c); !strings.Contains(s.String(), "agents on "+string(primary.Node)) {
			t.Fatalf("the rotation does not wait: %v", s)
		}
		stuck.Store(false)
		c.Until(time.Minute, "the rotation", func() bool { return securityStatus(c).GetRotation() == "" })
	})
}

func TestRouterCannotTakeTheTLSPortOfRedis(t *testing.T) {
	withPair(t, layout{}, func(z *threeZones) {
		cache := z.spec
		cache.ID, cache.Driver, cache.Postgres, cache.Redis = "cache", "redis", nil, &forestall.RedisSpec{PasswordFile: missingFile, Port: 6379}
		cache.Listen = &forestall.ListenSpec{Address: "127.0.0.1:6380"}
		z.Apply(cache)
		z.spec.Listen = &forestall.ListenSpec{Address: "0.0.0.0:16379"}
		spec, err := convert.Message(z.spec, &pb.GroupSpec{})
		z.must(err)
		if _, err := z.API.ApplyGroup(z.t.Context(), &pb.ApplyGroupRequest{Spec: spec}); err == nil || !strings.Contains(err.Error(), "the TLS port of cache") {
			z.t.Errorf("got %v", err)
		}
	})
}

func TestUpgradeEncryptsTheMigrationsOfAStoredVM(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startVMs(t, 1, func(int, *forestall.GroupSpec) {})
		encrypts := func() bool { return f.Group("vm00").Spec.Libvirt.Migration.Encrypts() }
		if !encrypts() {
			t.Fatal("a new group does not encrypt its migrations")
		}
		upgradeFrom(f.Cluster, 7, func(s *forestall.GroupSpec) { s.Libvirt = f.groups[0].Libvirt })
		if time.Sleep(2 * time.Minute); encrypts() {
			t.Fatal("the spec changed while a downgrade was possible")
		}
		Call(f.Cluster, f.API.RaiseFeatureVersion, &pb.RaiseFeatureVersionRequest{})
		f.Until(5*time.Minute, "encrypted migrations", encrypts)
	})
}
