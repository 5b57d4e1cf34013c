//go:build smoke

package programs

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"
)

func (s site) request(method, url string) error {
	client := &http.Client{Transport: &http.Transport{DialContext: s.net.Dial, DisableKeepAlives: true}, Timeout: time.Minute}
	request, err := http.NewRequest(method, url, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

// startClient waits until url responds, and then keeps a request open until stop is called. Any
// error fails the test. A POST shows errors that neither the client nor the router hides by a retry.
func (s site) startClient(t *testing.T, method, url string) (stop func()) {
	until(t, url+" responds", func() bool { return s.request(method, url) == nil })
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		requests, slowest := 0, time.Duration(0)
		for ticks := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-ticks {
			began := time.Now()
			if err := s.request(method, url); err != nil {
				t.Errorf("%s at %s, after %v: %v", url, began.Format(time.TimeOnly), time.Since(began), err)
			}
			requests, slowest = requests+1, max(slowest, time.Since(began))
		}
		t.Logf("%s: the slowest of %d requests took %v", url, requests, slowest.Round(time.Millisecond))
	})
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}
