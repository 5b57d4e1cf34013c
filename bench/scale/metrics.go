package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

// metrics is one scrape of a server, in the text format. Parsing all of a large fleet's series
// would take CPU time from it.
type metrics string

// series returns the number and the sum of a metric's series whose labels contain a text.
func (m metrics) series(name, label string) (count int, sum float64) {
	for line := range strings.Lines(string(m)) {
		if rest, found := strings.CutPrefix(line, name); found && strings.ContainsAny(rest[:1], "{ ") && strings.Contains(rest, label) {
			value, _ := strconv.ParseFloat(strings.TrimSpace(rest[strings.LastIndexByte(rest, ' '):]), 64) // a server wrote it
			count, sum = count+1, sum+value
		}
	}
	return count, sum
}

func (m metrics) sum(name string) float64 {
	_, sum := m.series(name, "")
	return sum
}

func (f *fleet) get(ctx context.Context, server, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.metricsOf[server]+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s: %s", path, server, body)
	}
	return body, errors.Join(err, resp.Body.Close())
}

func (f *fleet) scrape(ctx context.Context, server string) (metrics, error) {
	body, err := f.get(ctx, server, "/metrics")
	return metrics(body), err
}

// leader returns the ID of the server that leads.
func (f *fleet) leader(ctx context.Context) (leader string, _ error) {
	err := local.Until(ctx, patience, "a leader", func(ctx context.Context) (bool, error) {
		for leader = range f.metricsOf {
			if m, err := f.scrape(ctx, leader); err == nil && m.sum("forestall_raft_leader") == 1 {
				return true, nil
			}
		}
		return false, nil
	})
	return leader, err
}

// untilMetrics waits until the leader's metrics meet a condition.
func (f *fleet) untilMetrics(ctx context.Context, what string, ok func(metrics) bool) error {
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		for server := range f.metricsOf { // only the leader has connected agents
			if m, err := f.scrape(ctx, server); err == nil && m.sum("forestall_agents_connected") > 0 && ok(m) {
				return nil
			}
		}
		// Scraping a large fleet takes CPU time from it.
		if err := sleep(ctx, max(250, time.Duration(f.size))*time.Millisecond); err != nil {
			return err
		}
	}
	return fmt.Errorf("timed out waiting for %s", what)
}
