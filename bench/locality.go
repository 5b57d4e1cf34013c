package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/localcluster"
)

// frontPort is the port on which both routers serve the group, each on its own host.
const frontPort = "7605"

// privateHostsFile is a host whose own /etc/hosts resolves front.test to its address.
type privateHostsFile struct {
	host
	hosts string // path of the file that is mounted on /etc/hosts
}

func (f privateHostsFile) Command(args []string) []string {
	return append([]string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, f.hosts}, args...)
}

// near measures locality-aware routing. It runs clients and an endpoint in each of two
// environments, and counts the requests that are served locally. It needs root to give each
// agent its own /etc/hosts.
func near(ctx context.Context, b *bench, args []string) error {
	lasts := b.Duration("lasts", time.Minute, "duration of each measurement, and of the warm-up before it")
	if err := b.parse(args); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(b.dir, "forestall-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	for name, address := range hosts {
		if err := os.WriteFile(filepath.Join(dir, name+".hosts"), []byte(address+" front.test\n"), 0o600); err != nil {
			return err
		}
	}
	return b.with(ctx, localcluster.Config{
		Dir: dir, Agents: map[string]string{"e1": "east", "e2": "east", "w1": "west"},
		On: func(name string) localcluster.Host {
			return privateHostsFile{host(hosts[name]), filepath.Join(dir, name+".hosts")}
		},
	}, func(c *localcluster.Cluster) error {
		if _, err := startFlowGroup(ctx, c, "origin", fmt.Sprintf("{address: %q, nodes: [e1, w1], prefer: near}", "front.test:"+frontPort)); err != nil {
			return err
		}
		if err := move(ctx, c); err != nil { // move one of the two instances to west
			return err
		}
		var faults []error
		for _, rates := range []map[string]int{{"e1": 100, "w1": 100}, {"e1": 300, "w1": 100}} {
			if _, err := countByEnvironment(ctx, rates, *lasts); err != nil {
				return err
			}
			all, err := countByEnvironment(ctx, rates, *lasts)
			if err != nil {
				return err
			}
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "flow"})
			if err != nil {
				return err
			}
			fig := figures{"callers_per_s": rates, "told": r.GetGroup().GetNear()}
			sum := all["e1"]["east"] + all["e1"]["west"] + all["w1"]["east"] + all["w1"]["west"]
			fig["east_near_percent"] = percentOf(all["e1"]["east"], all["e1"]["east"]+all["e1"]["west"])
			fig["west_near_percent"] = percentOf(all["w1"]["west"], all["w1"]["east"]+all["w1"]["west"])
			load := percentOf(2*(all["e1"]["east"]+all["w1"]["east"]), sum) // relative to its weighted share, which is half
			fig["east_load_percent"], fig["west_load_percent"] = load, 200-load
			if load > 108 || load < 92 {
				faults = append(faults, fmt.Errorf("near: the endpoint in east gets %.0f %% of its weighted share", load))
			}
			faults = append(faults, b.print("near", fig))
		}
		return errors.Join(faults...)
	})
}

func percentOf(part, all int) float64 { return 100 * float64(part) / float64(max(all, 1)) }

// countByEnvironment sends the given request rate to each node's router, and counts the
// responses by node and serving environment.
func countByEnvironment(ctx context.Context, rates map[string]int, lasts time.Duration) (map[string]map[string]int, error) {
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	var mu sync.Mutex // guards faults and out
	var faults []error
	out := map[string]map[string]int{}
	var all sync.WaitGroup
	for node, rate := range rates {
		got := map[string]int{}
		out[node] = got
		all.Go(func() {
			const callers = 10
			err := runConcurrently(ctx, callers, func(ctx context.Context, _ int) error {
				tick := time.NewTicker(time.Second * callers / time.Duration(rate))
				defer tick.Stop()
				for ctx.Err() == nil {
					<-tick.C
					server, err := requestOnce(net.JoinHostPort(hosts[node], frontPort))
					if err != nil {
						return err
					}
					mu.Lock()
					if strings.HasPrefix(server, hosts["w1"]) {
						got["west"]++
					} else {
						got["east"]++
					}
					mu.Unlock()
				}
				return nil
			})
			mu.Lock()
			defer mu.Unlock()
			faults = append(faults, err)
		})
	}
	all.Wait()
	return out, errors.Join(faults...)
}
