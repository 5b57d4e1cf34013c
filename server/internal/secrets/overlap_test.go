package secrets

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/db/overlap"
	"github.com/forestall/forestall/server/fsm"
)

func TestRoutersGetRotationBeforeServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.apply(fsm.PutGroup{Spec: forestall.GroupSpec{
			Schema: forestall.SchemaGroup, ID: "pg", Kind: forestall.Database, Driver: "postgres", Home: "east", WriterPolicy: forestall.Single,
			Postgres: &forestall.PostgresSpec{PasswordFile: "secret:own", ClientPasswordFile: "secret:app", TLS: forestall.TLSIssued},
			Listen: &forestall.ListenSpec{
				Address: "0.0.0.0:6432", Protocol: forestall.ProtocolPostgres, TLS: forestall.TLSTerminate, Nodes: []forestall.NodeID{"n2"},
			},
		}})
		route := func(node string, has uint64) *forestallpb.PasswordSwap {
			r, err := c.SyncSecrets(t.Context(), rpc.Caller{Name: node}, &forestallpb.SyncSecretsRequest{Routed: map[string]uint64{"pg": has}})
			c.check(r, err)
			return r.GetSwaps()["pg"]
		}
		i, rotated := id{"pg", "app"}, secret{Value: "new", Previous: "old", Version: 2, Changed: time.Now()}
		c.check(nil, c.put(t.Context(), leader, i, rotated, eventRotated, "rotated"))
		swap := route("n2", 0).GetWrapped()
		if overlap.Unwrap(swap, "old") != "new" || overlap.Unwrap(swap, "other") != "other" || route("n3", 0) != nil {
			t.Error("only the group's router, and only with the previous password, must get the current one")
		}
		if !c.awaitsRouters(i, rotated) {
			t.Error("the servers get the password before the router has confirmed its swap")
		}
		if route("n2", 2); c.awaitsRouters(i, rotated) {
			t.Error("the servers wait for a router that has confirmed")
		}
		route("n2", 0)
		if time.Sleep(routersFirstFor); c.awaitsRouters(i, rotated) {
			t.Error("one router blocks the rotation")
		}

		route("n2", 2)
		c.check(c.FinishRotation(t.Context(), leader, "pg", "app"))
		finished, _ := c.read(i)
		if finished.Value != "new" || route("n2", 2) != nil || len(c.routersBehind(i, finished)) != 1 {
			t.Errorf("after the end of the rotation, the router must drop its swap and confirm that: %+v", finished)
		}
	})
}
