//go:build smoke

package cost

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

var leak = flag.Duration("leak", 5*time.Minute, "time until a leaking service dies; raise it if guests boot slowly")

const shortPolicy = "{autonomy: auto, hold_down: 3s, min_keep: 5s, drill_age: 0s, canary: {soak: 3s}, ramp: {soak: 2s, max_latency: 1000}}"

func (s site) service(id, listen, rule string) *pb.Resource {
	s.t.Helper()
	active, err := s.Apply(s.t.Context(), fmt.Sprintf(`
schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
caller_timeout: 5s
process:
  command: [%q, serve, --listen, "${address}", --data, "${data}/items", --source, "${source}"]
  limits: {memory: 256MiB}
  ready: {path: /ready, body: ready, timeout: 5s}
  drain: {method: POST, path: /drain, timeout: 10s}
probes: [{name: work, type: http, http: {path: /healthz, timeout: 5s}, timeout: 5s}]
listen: {address: %q, protocol: http, nodes: [east-1]}
standbys: [{environment: west, %s}]
policy: %s
`, id, repo(s.t, "bin/shop"), listen, rule, shortPolicy))
	check(s.t, err)
	return active
}

func (s site) inject(r *pb.Resource, fault string) {
	s.t.Helper()
	run(s.t, s.Command("shop", "inject", "--target", r.GetAddress(), "--fault", fault, "--seconds", fmt.Sprint(leak.Seconds())))
}

func TestDemo(t *testing.T) {
	began := time.Now()
	say := func(text string) { fmt.Printf("[%3.0f s] %s\n", time.Since(began).Seconds(), text) }
	say("Starting libvirt, three servers and one agent in east. The environment west has no host.")
	say("Departures from the defaults, for a short run with an emulated guest: idle_timeout 10s and " + shortPolicy)
	s, h := startVMSite(t, "10s")
	const rule, router = "optimize: true, minimum: {availability: 99.9}", "192.0.2.200:8080"
	shop, reports := s.service("shop", router, rule), s.service("reports", "192.0.2.200:8081", rule)
	say("Both groups rely on a provider that has never created a host, so a trial VM tests it.")
	s.untilHost("running")
	s.untilHost()
	h.wantGuests(t, 0)
	s.show("cost")

	say("The memory of reports starts to grow.")
	s.inject(reports, "memory-leak")
	s.untilHost("booting", "running")
	s.inject(reports, "none")
	s.show("host", "list")
	say("A VM is booting. The memory stops growing.")
	s.untilHost("running")
	h.wantGuests(t, 1)
	say("The VM's agent has joined.")
	s.untilHost()
	h.wantGuests(t, 0)
	say("The risk has passed. The VM and its disks are gone.")

	load := &local.Process{Name: "load", Log: s.Dir + "/load.log", Args: []string{repo(t, "bin/shop"), "load", "--target", router, "--rate", "5", "--timeout", "5s"}}
	check(t, load.Start())
	say("shop starts to leak memory under load. It would die in about " + leak.String() + ".")
	s.inject(shop, "memory-leak")
	s.untilHost("booting", "running")
	say("A VM is booting.")
	host := s.untilHost("running")
	say("The VM's agent has joined as " + host.GetId() + ".")
	until(t, "the predictive move", func(ctx context.Context) (bool, error) {
		r, err := s.ListOperations(ctx, &pb.ListOperationsRequest{Group: "shop"})
		return slices.ContainsFunc(r.GetOperations(), func(op *pb.Operation) bool {
			return op.GetKind() == "switchover" && op.GetState() == "succeeded" && op.GetPredictive()
		}), err
	})
	load.Stop(time.Minute)
	lines := strings.Split(strings.TrimSpace(load.Output()), "\n")
	var tally struct {
		Final              bool
		Sent, Failed, Lost int
	}
	check(t, json.Unmarshal([]byte(lines[len(lines)-1]), &tally))
	active, err := s.UntilServing(t.Context(), time.Minute, "shop")
	check(t, err)
	say(fmt.Sprintf("shop is active on %s: %d requests, %d failed, %d acknowledged writes lost.", active.GetNode(), tally.Sent, tally.Failed, tally.Lost))
	if !tally.Final || tally.Sent == 0 || tally.Failed+tally.Lost > 0 || active.GetNode() != host.GetId() {
		t.Errorf("want a move to %s without a failed request: %s", host.GetId(), lines[len(lines)-1])
	}
	h.wantGuests(t, 1)
	s.show("cost", "shop")
	s.show("cost", "reports", "--availability", "99.9997", "--spend-limit", "0.1")
}

// The tests in sim/bubble also kill the leader in the middle of each provider call.
func TestLeaderKillsLeaveNoVM(t *testing.T) {
	s, h := startVMSite(t, "1h")
	s.service("shop", "192.0.2.200:8080", "when: {always: true}")
	steps := []string{"requested", "booting", "running"}
	for i := range steps {
		t.Logf("killing the leader while the host is %s", s.untilHost(steps[i:]...).GetState())
		s.killLeader()
	}
	until(t, "a standby", func(ctx context.Context) (bool, error) {
		r, err := s.Cost.GetCost(ctx, &pb.GetCostRequest{})
		return err == nil && len(r.GetGroups()[0].GetStandbys()) == 1 && len(r.GetHosts()) == 1, err
	})
	h.wantGuests(t, 1)
	s.show("cost")
	s.show("group", "delete", "shop", "--stop", "--yes")
	s.show("host", "destroy", s.untilHost("running").GetId(), "--yes")
	s.killLeader()
	s.untilHost()
	h.wantGuests(t, 0)
}

func TestMeasuredCapacityMeetsMinimum(t *testing.T) {
	s := startSite(t, "")
	const router = "192.0.2.200:8080"
	s.service("shop", router, "minimum: {requests_per_second: 10}")
	tooSlow := func(want bool) func(context.Context) (bool, error) {
		return func(ctx context.Context) (bool, error) {
			r, err := s.Cost.GetCost(ctx, &pb.GetCostRequest{})
			return err == nil && strings.Contains(r.GetGroups()[0].GetProblem(), "10 requests per second are required") == want, err
		}
	}
	until(t, "an unknown capacity", tooSlow(true))
	load := &local.Process{Name: "load", Log: s.Dir + "/load.log", Args: []string{repo(t, "bin/shop"), "load", "--target", router, "--rate", "20", "--timeout", "5s"}}
	check(t, load.Start())
	until(t, "a measured capacity", tooSlow(false))
	s.show("cost", "shop")
}
