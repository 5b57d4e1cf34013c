//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// TestServerOutageFailsNoRequest kills all servers. Agents must keep probing and routing, and
// the cluster must resume automatically when the servers return.
func TestServerOutageFailsNoRequest(t *testing.T) {
	outage := 15 * time.Second
	if os.Getenv("FORESTALL_SMOKE_LONG") == "1" {
		outage = time.Minute
	}
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}})
	listen := port(t)
	active := serve(t, c, listen, shop(t, "shop", listen, "e2", "autonomy: auto"))
	before := operations(t, c)
	workload := local.Workloads(c.Dir, "shop")
	finish := load(t, c.Dir, listen)
	wait(t, 3*time.Second)
	for _, s := range c.Servers {
		s.Kill()
	}
	wait(t, outage)
	for name, a := range c.Agents {
		if !a.Running() {
			t.Fatalf("agent %s exited while the servers were down", name)
		}
	}
	back := time.Now()
	for _, s := range c.Servers {
		if err := s.Start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.UntilConnected(t.Context(), 40*time.Second, len(c.Agents)); err != nil {
		t.Fatal(err)
	}
	if err := local.Until(t.Context(), 20*time.Second, "fresh score", func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "shop"})
		for _, s := range g.GetGroup().GetScores() {
			if s.GetResource() == active.GetId() {
				return s.GetAt().AsTime().After(back), fmt.Errorf("the latest is from %s", s.GetAt().AsTime())
			}
		}
		return false, err
	}); err != nil {
		t.Fatal(err)
	}
	t.Logf("resumed %.1f s after the servers were started", time.Since(back).Seconds())
	if now, err := c.UntilServing(t.Context(), 10*time.Second, "shop"); err != nil || now.GetId() != active.GetId() {
		t.Errorf("%s is active (%v), want %s", now.GetId(), err, active.GetId())
	}
	wait(t, 5*time.Second) // long enough for a planner that mistook the outage for a failure to act
	if got := finish(); got.Failed > 0 || got.Lost > 0 || got.OK < int(outage.Seconds())*150 {
		t.Errorf("of %d requests %d were answered, %d failed and %d acknowledged items are lost: %s", got.Sent, got.OK, got.Failed, got.Lost, got.Error)
	}
	if after := operations(t, c); !slices.Equal(before, after) {
		t.Errorf("operations were started: %q, before %q", after, before)
	}
	if now := local.Workloads(c.Dir, "shop"); !slices.Equal(workload, now) {
		t.Errorf("the workload is %v, was %v", now, workload)
	}
}

// TestWorkloadSurvivesAgentCrash checks that a restarted agent adopts the running workload,
// and that its router starts without any server.
func TestWorkloadSurvivesAgentCrash(t *testing.T) {
	t.Parallel()
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east"}})
	listen := port(t)
	serve(t, c, listen, shop(t, "shop", listen, "e1", "autonomy: auto"))
	before, workload := operations(t, c), local.Workloads(c.Dir, "shop")
	if len(workload) != 1 {
		t.Fatalf("the workload is %v", workload)
	}
	again := func(what string) {
		t.Helper()
		if err := c.Agents["e1"].Start(); err != nil {
			t.Fatal(err)
		}
		if err := local.Until(t.Context(), 10*time.Second, "response through the router "+what, func(ctx context.Context) (bool, error) { return shopResponds(ctx, listen) }); err != nil {
			t.Fatal(err)
		}
		if now := local.Workloads(c.Dir, "shop"); !slices.Equal(workload, now) {
			t.Errorf("%s: the workload is %v, was %v", what, now, workload)
		}
	}
	c.Agents["e1"].Kill()
	wait(t, time.Second)
	again("after the agent was killed")
	if err := c.UntilConnected(t.Context(), 20*time.Second, 1); err != nil {
		t.Fatal(err)
	}
	wait(t, 8*time.Second) // more than the grace of on_failure and the evidence's TTL
	if after := operations(t, c); !slices.Equal(before, after) {
		t.Errorf("operations were started: %q, before %q", after, before)
	}
	for _, s := range c.Servers {
		s.Kill()
	}
	c.Agents["e1"].Kill()
	again("after agent and servers were killed")
}
