package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

func httpVersions(first, second bool) *http.Protocols {
	var p http.Protocols
	p.SetHTTP1(first)
	p.SetUnencryptedHTTP2(second)
	return &p
}

// httpOrigin responds to each request with 100 bytes until ctx ends.
func httpOrigin(ctx context.Context, _ *bench, args []string) error {
	if len(args) != 1 {
		return errors.New("usage: bench http-origin HOST:PORT")
	}
	body := make([]byte, 100)
	server := &http.Server{Addr: args[0], Protocols: httpVersions(true, true), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/events" {
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = io.WriteString(w, "data: 1\n\n")
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
			return
		}
		_, _ = w.Write(body) // the client reports errors
	})}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	if err := server.ListenAndServe(); ctx.Err() == nil {
		return err
	}
	return nil
}

// requests compares the HTTP requests per CPU second of the router, HAProxy and Caddy, and measures the router's memory per stream.
func requests(ctx context.Context, b *bench, args []string) error {
	turns := b.Int("turns", 5, "number of runs per proxy")
	lasts := b.Duration("lasts", 2*time.Second, "duration of each run")
	protocol := b.String("protocol", "http2", "http or http2")
	streams := b.Int("streams", 5000, "idle event streams with which memory is measured, for protocol http")
	settings := b.String("agent", "", "comma-separated settings of the router's agent, such as 'gc_percent: 400,memory_limit: 256MiB'")
	if err := b.parse(args); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(b.dir, "forestall-bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	more := map[string]string{"e1": strings.ReplaceAll(*settings, ",", "\n") + "\n"}
	return b.with(ctx, localcluster.Config{Dir: dir, More: more, Agents: map[string]string{"e1": "east", "e2": "east", "w1": "west"}}, func(c *localcluster.Cluster) error {
		at, err := local.Ports(3)
		if err != nil {
			return err
		}
		ends, err := startFlowGroup(ctx, c, "http-origin", fmt.Sprintf("{address: %q, nodes: [e1], protocol: %s}", at[0], *protocol))
		if err != nil {
			return err
		}
		multiplexed := *protocol == "http2"
		proxy, err := httpHAProxy(dir, at[1], ends, multiplexed)
		if err != nil {
			return err
		}
		defer proxy.Stop(time.Second)
		other, err := startCaddy(dir, at[2], ends, multiplexed)
		if err != nil {
			return err
		}
		defer other.Stop(time.Second)
		ways := []*proxyPath{
			{name: "router", address: at[0], pid: c.Agents["e1"].PID()}, {name: "HAProxy", address: at[1], pid: proxy.PID()}, {name: "Caddy", address: at[2], pid: other.PID()},
		}
		for _, w := range ways {
			if err := local.Until(ctx, 30*time.Second, w.name+" to serve", func(ctx context.Context) (bool, error) {
				n, err := requestFor(ctx, w.address, multiplexed, 10*time.Millisecond)
				return n > 0, err
			}); err != nil {
				return err
			}
		}
		rates, results := map[string][]float64{}, figures{"protocol": *protocol}
		for range *turns {
			for _, w := range ways {
				before := w.cpu()
				n, err := requestFor(ctx, w.address, multiplexed, *lasts)
				if err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
				rates[w.name] = append(rates[w.name], float64(n)/(w.cpu()-before).Seconds())
				results[w.name+"_requests_per_cpu_second"] = int(median(rates[w.name]))
			}
		}
		if *streams > 0 && !multiplexed {
			if results["router_bytes_per_stream"], err = ways[0].bytesPerStream(ctx, *streams); err != nil {
				return err
			}
		}
		return b.print("requests", results)
	})
}

func httpHAProxy(dir, address string, ends []*forestallpb.Resource, multiplexed bool) (*local.Process, error) {
	config := "listen flow\n mode http\n option forwardfor\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n bind " + address + "\n"
	if multiplexed {
		config += " default-server proto h2\n"
	}
	for _, e := range ends {
		config += fmt.Sprintln(" server", e.GetId(), e.GetAddress())
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte("global\n maxconn 8000\n"+config), 0o600); err != nil {
		return nil, err
	}
	return startHAProxy(file)
}

func startCaddy(dir, address string, ends []*forestallpb.Resource, multiplexed bool) (*local.Process, error) {
	program, err := exec.LookPath("caddy")
	if err != nil {
		return nil, fmt.Errorf("%w: make bench-routing installs it", err)
	}
	scheme, upstreams := " http://", ""
	if multiplexed {
		scheme = " h2c://"
	}
	for _, e := range ends {
		upstreams += scheme + e.GetAddress()
	}
	host, port, _ := strings.Cut(address, ":")
	file := filepath.Join(dir, "Caddyfile")
	config := "{\n admin off\n auto_https off\n servers {\n  protocols h1 h2 h2c\n }\n}\n:%s {\n bind %s\n reverse_proxy%s\n}\n"
	if err := os.WriteFile(file, fmt.Appendf(nil, config, port, host, upstreams), 0o600); err != nil {
		return nil, err
	}
	p := &local.Process{Name: "caddy", Args: []string{"env", "HOME=" + dir, program, "run", "--config", file}, Log: filepath.Join(dir, "caddy.log")}
	return p, p.Start()
}

// requestFor keeps 32 requests in flight for the given time, and returns how many were served.
func requestFor(ctx context.Context, address string, multiplexed bool, lasts time.Duration) (int64, error) {
	const concurrency = 32
	transport := &http.Transport{Protocols: httpVersions(!multiplexed, multiplexed), MaxIdleConnsPerHost: concurrency}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address, nil)
	if err != nil {
		return 0, err
	}
	var served atomic.Int64
	var clients errgroup.Group
	for range concurrency {
		clients.Go(func() error {
			for until := time.Now().Add(lasts); time.Now().Before(until); served.Add(1) {
				res, err := transport.RoundTrip(req)
				if err != nil {
					return err
				}
				_, err = io.Copy(io.Discard, res.Body)
				if err = errors.Join(err, res.Body.Close()); err != nil || res.StatusCode != http.StatusOK {
					return errors.Join(fmt.Errorf("status %d", res.StatusCode), err)
				}
			}
			return nil
		})
	}
	err = clients.Wait()
	return served.Load(), err
}
