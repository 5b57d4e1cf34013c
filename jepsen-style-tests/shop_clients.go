package main

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/history"
)

// shopClients measures the shop's availability during one round, with one client for each router.
type shopClients struct {
	began time.Time

	mu       sync.Mutex      // guards requests
	requests []history.Write // in the order in which they ended
}

func (c *shopClients) all() []history.Write {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clip(c.requests)
}

// start runs the clients until ctx ends. Each request uses a new connection. It does not wait for the
// previous one, whose timeout would count as downtime after a repair.
func (c *shopClients) start(ctx context.Context, w *world, running *sync.WaitGroup) {
	client := &http.Client{Timeout: apiTimeout, Transport: &http.Transport{DialContext: w.hosts[localcluster.Operator].Dial, DisableKeepAlives: true}}
	for id, router := range w.scenario.routers() {
		url := "http://" + net.JoinHostPort(w.hosts[router].Address(), shopPort) + "/healthz"
		running.Go(func() {
			for sleep(ctx, quiet/6) == nil {
				running.Go(func() { c.request(client, id, url) })
			}
		})
	}
}

func (c *shopClients) request(client *http.Client, id int, url string) {
	r := history.Write{ID: history.ID{Client: id}, Invoked: time.Since(c.began), Outcome: history.Fail}
	if response, err := client.Get(url); err == nil {
		if response.Body.Close(); response.StatusCode == http.StatusOK {
			r.Outcome = history.OK
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	r.Ended = time.Since(c.began)
	c.requests = append(c.requests, r)
}
