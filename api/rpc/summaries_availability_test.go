package rpc

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestSummariesCountDownAndDegradedGroups(t *testing.T) {
	type members = []forestall.Resource
	active := func(health forestall.Health, reason string) forestall.Resource {
		return forestall.Resource{ID: "r", Role: forestall.RoleServing, Phase: forestall.Steady, Health: health, Reason: reason}
	}
	good, slow, crashed := active(forestall.Healthy, "recovered"), active(forestall.HealthDegraded, "slow"), active(forestall.HealthFailed, "crashed")
	replaced, off := crashed, crashed
	replaced.Role, off.Stopped = forestall.RoleNone, true
	dated := slow
	dated.HealthSince = time.Date(2026, 3, 1, 14, 5, 0, 0, time.UTC)
	pair := forestall.Group{Spec: forestall.GroupSpec{Instances: 2, WriterPolicy: forestall.Multi}}
	routed, stopped, deleting := pair, pair, pair
	routed.Route.Endpoints = []forestall.Endpoint{{Resource: "r"}}
	stopped.Spec.Libvirt = &forestall.LibvirtSpec{State: forestall.DesiredStopped}
	deleting.Deleting = true
	for name, c := range map[string]struct {
		group          forestall.Group
		members        members
		want           availability
		down, degraded int32
	}{
		"healthy":        {routed, members{replaced, good, good}, availability{2, 2, ""}, 0, 0},
		"new":            {pair, nil, availability{2, 0, ""}, 0, 0},
		"stopped":        {stopped, members{off}, availability{}, 0, 0},
		"deleting":       {deleting, members{crashed}, availability{}, 0, 0},
		"one missing":    {routed, members{good}, availability{2, 1, ""}, 0, 1},
		"not reporting":  {routed, members{good, active(forestall.Unknown, "")}, availability{2, 2, "r: health is unknown"}, 0, 1},
		"old reason":     {routed, members{good, dated}, availability{2, 2, "r: slow (as of Mar 1 14:05 UTC)"}, 0, 1},
		"worst fault":    {routed, members{crashed, slow}, availability{2, 1, "r: crashed"}, 0, 1},
		"all failed":     {routed, members{crashed, crashed}, availability{2, 0, "r: crashed"}, 1, 0},
		"no replacement": {pair, members{replaced}, availability{2, 0, "r: crashed"}, 1, 0},
		"all removed":    {routed, nil, availability{2, 0, "no instance is active"}, 1, 0},
	} {
		got, totals := availabilityOf(c.group, c.members), &forestallpb.ListGroupSummariesResponse{}
		got.count(totals)
		if got != c.want || totals.GetDown() != c.down || totals.GetDegraded() != c.degraded {
			t.Errorf("%s: got %+v and %v, want %+v, %d down and %d degraded", name, got, totals, c.want, c.down, c.degraded)
		}
	}
}
