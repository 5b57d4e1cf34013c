//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

// BenchmarkDrain drains a node with ten services that have the default policy and no standby, and
// compares that with the switchover of one such service to a ready standby.
func BenchmarkDrain(b *testing.B) {
	b.Run("idle", func(b *testing.B) { benchmarkDrain(b, false, "") })
	b.Run("idle with a probe", func(b *testing.B) { benchmarkDrain(b, false, "{name: health, type: http, http: {path: /healthz}}") })
	b.Run("traffic", func(b *testing.B) { benchmarkDrain(b, true, "") })
}

func benchmarkDrain(b *testing.B, traffic bool, probe string) {
	const services = 11 // the first makes the single switchover
	check := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	bin, err := filepath.Abs("../../bin")
	check(err)
	c, err := localcluster.Up(b.Context(), localcluster.Config{
		Bin: bin, Dir: testdir.New(b, "drain"), Agents: map[string]string{"e1": "east", "w1": "west"},
		More: map[string]string{"e1": "slots: 16\n", "e2": "slots: 16\n"},
	})
	b.Cleanup(c.Down)
	check(err)
	addresses, err := local.Ports(services)
	check(err)
	for i, listen := range addresses {
		_, err := c.Apply(b.Context(), fmt.Sprintf(`{schema: forestall.group/v1, id: shop%d, kind: service, driver: process, writer_policy: multi, home: east,
process: {command: [%s/shop, serve, --listen, "${address}", --data, "${data}"]}, listen: {address: %q, nodes: [w1], protocol: http}, policy: {autonomy: auto}, probes: [%s]}`, i, bin, listen, probe))
		check(err)
	}
	check(c.StartAgent(b.Context(), "e2", "east"))
	time.Sleep(15 * time.Second) // a new leader does not know yet which groups are idle

	var requests, failed atomic.Int64
	var clients sync.WaitGroup
	defer clients.Wait()
	running, stop := context.WithCancel(b.Context())
	defer stop()
	for _, listen := range addresses {
		clients.Go(func() {
			for ; traffic && running.Err() == nil; time.Sleep(100 * time.Millisecond) {
				ctx, cancel := context.WithTimeout(b.Context(), 5*time.Second)
				if ok, _ := shopResponds(ctx, listen); !ok {
					failed.Add(1)
				}
				requests.Add(1)
				cancel()
			}
		})
	}
	timed := func(args ...string) float64 {
		began := time.Now()
		out, err := c.Command("forestall", append(args, "--yes", "--reason", "benchmark")...).CombinedOutput()
		b.Logf("%s", out)
		check(err)
		return time.Since(began).Seconds()
	}
	timed("group", "standby", "add", "shop0", "--environment", "east")
	b.ReportMetric(timed("group", "switchover", "shop0"), "s/switchover")
	b.ReportMetric(timed("maintenance", "on", "node", "e1", "--drain"), "s/drain")
	b.ReportMetric(float64(requests.Load()), "requests")
	b.ReportMetric(float64(failed.Load()), "failed")
}
