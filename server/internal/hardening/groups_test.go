package hardening

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

func TestRoutersRequireTLSOnceNoClientHasConnectedWithoutIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := forestall.Group{Spec: forestall.GroupSpec{ID: "db", Listen: &forestall.ListenSpec{Address: "0.0.0.0:6432", Protocol: forestall.ProtocolPostgres}}}
		var lastClient time.Time
		connected, stored := true, record{}
		l := &Leader{Ask: func(_ context.Context, _ fsm.State, nodes []forestall.Node, _ discovered.Query) (hosts []discovered.Host) {
			for _, n := range nodes {
				h := discovered.Host{Node: n}
				if connected {
					h.Reviewed = &discovered.Reviewed{Unencrypted: map[forestall.GroupID]discovered.Sighting{
						"db": {Client: "the nightly job", Ago: forestall.Duration(time.Since(lastClient))},
					}}
				}
				hosts = append(hosts, h)
			}
			return hosts
		}}
		state := statetest.Build(t, statetest.Base()...)
		const day = 24 * time.Hour
		for i, step := range []struct {
			after                      time.Duration
			client, offline            bool
			wantDependent, wantRequire bool
		}{
			{client: true, wantDependent: true},
			{after: 31 * day},
			{client: true, wantDependent: true}, // a monthly job
			{after: 31 * day},
			{after: 2 * day, offline: true},
			{wantRequire: true},
		} {
			if time.Sleep(step.after); step.client {
				lastClient = time.Now()
			}
			connected = !step.offline
			r := round{Leader: l, state: state, before: stored, next: record{Quiet: map[forestall.GroupID]time.Time{}}}
			next, dependent := r.requireTLS(t.Context(), g)
			if stored = r.next; (next != nil) != step.wantRequire || strings.Contains(dependent, "the nightly job") != step.wantDependent {
				t.Errorf("step %d: %+v, %q", i, next, dependent)
			}
		}
	})
}
