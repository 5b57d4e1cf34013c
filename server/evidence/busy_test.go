package evidence

import (
	"iter"
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

type redisGroup struct{ state }

func (redisGroup) Groups() iter.Seq[forestall.Group] {
	return slices.Values([]forestall.Group{{Spec: forestall.GroupSpec{ID: "shop", Kind: forestall.Database, Driver: "redis"}}})
}

func TestUnresponsiveRedisIsBusyUnlessSuspended(t *testing.T) {
	members := state{resources: []forestall.Resource{{ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleWriter}}}
	redis, postgres, responds := newStore(t), newStore(t), &forestall.DataState{Role: forestall.RoleWriter}
	for _, c := range []struct {
		second  int
		running string
		data    *forestall.DataState
		want    bool
	}{{0, "yes", responds, false}, {1, "yes", nil, true}, {2, "yes", responds, true}, {9, "yes", responds, false}, {10, "unknown", nil, false}} {
		now := at(c.second)
		observed := []forestall.Observed{{Resource: "shop-1", Running: c.running, Data: c.data, At: now}}
		redis.Tick(redisGroup{members}, now)
		redis.Report("east-1", now, nil, observed, nil)
		if got := redis.observeAndView(redisGroup{members}, now).Seen["shop-1"].Busy; got != c.want {
			t.Errorf("after %d s: busy is %t", c.second, got)
		}
		postgres.Tick(pair{members}, now)
		postgres.Report("east-1", now, nil, observed, nil)
		if postgres.observeAndView(pair{members}, now).Seen["shop-1"].Busy {
			t.Errorf("after %d s: PostgreSQL is busy", c.second)
		}
	}
}
