//go:build linux

package demo

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	requestsPerSecond = 10
	requestTimeout    = 2 * time.Second
)

// tally counts requests.
type tally struct {
	Sent   int `json:"sent"`
	Failed int `json:"failed"`
}

func (t tally) String() string { return fmt.Sprintf("%d of %d", t.Failed, t.Sent) }

// outcome is one finished request.
type outcome struct {
	sent, ended time.Time
	ok          bool
}

// client sends requests without waiting for earlier ones and without retries.
type client struct {
	mu       sync.Mutex
	outcomes []outcome
}

// pace returns the time until the next request, given the time since the first.
type pace func(elapsed time.Duration) time.Duration

func steady() pace {
	return func(time.Duration) time.Duration { return time.Second / requestsPerSecond }
}

// run sends requests to url until ctx ends, and then waits for those in progress.
func (c *client) run(ctx context.Context, url string, gap pace) {
	var requests sync.WaitGroup
	defer requests.Wait()
	for began, next := time.Now(), gap(0); ; next += gap(next) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(began.Add(next))):
			requests.Go(func() {
				sent := time.Now()
				ok := get(url)
				c.mu.Lock()
				defer c.mu.Unlock()
				c.outcomes = append(c.outcomes, outcome{sent, time.Now(), ok})
			})
		}
	}
}

// web opens a connection for each request, so that a change of the route applies at once.
var web = &http.Client{Timeout: requestTimeout, Transport: &http.Transport{DisableKeepAlives: true}}

// get reports whether a request succeeds.
func get(url string) bool {
	response, err := web.Get(url)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return err == nil && response.StatusCode == http.StatusOK
}

// split counts the requests that ended before the host was lost, and the others.
func (c *client) split(lost time.Time) (p phases) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.outcomes {
		t := &p.HostLoss
		if o.ended.Before(lost) {
			t = &p.Leak
		}
		t.Sent++
		if !o.ok {
			t.Failed++
		}
	}
	return p
}

func (c *client) total() tally { return c.split(time.Time{}).HostLoss }

// firstResponse returns the time of the first response to a request that was sent after since.
func (c *client) firstResponse(since time.Time) (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.outcomes {
		if o.ok && o.sent.After(since) {
			return o.ended, true
		}
	}
	return time.Time{}, false
}

// lastResponse returns the time of the latest successful response.
func (c *client) lastResponse() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range slices.Backward(c.outcomes) {
		if o.ok {
			return o.ended
		}
	}
	return time.Time{}
}
